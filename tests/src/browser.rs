//! Controls Chromium through its DevTools protocol, over pipes: opens pages, runs scripts in them, and
//! takes screenshots. The browser reaches only loopback addresses.

use std::{path::Path, process::Stdio};

use base64::{Engine, prelude::BASE64_STANDARD};
use rustix::{
    fs::{CWD, Mode, mkfifoat},
    process::geteuid,
};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::unix::pipe::{OpenOptions, Receiver, Sender},
    process::{Child, Command},
    time::timeout,
};

use crate::harness::timeouts;
use crate::harness::until;

/// Names of the executable.
const BROWSERS: [&str; 4] =
    ["chromium", "chromium-browser", "google-chrome", "google-chrome-stable"];

/// A page that is shown in the given size and colours.
#[derive(Debug, Clone, Copy)]
pub struct Screen {
    /// In pixels.
    pub width: u32,
    pub height: u32,
    pub is_dark: bool,
}

impl Screen {
    pub const DESKTOP: Self = Self { width: 1280, height: 900, is_dark: false };
    pub const PHONE: Self = Self { width: 390, height: 900, is_dark: false };

    pub fn dark(self) -> Self {
        Self { is_dark: true, ..self }
    }
}

/// A browser with one page.
pub struct Browser {
    commands: Sender,
    answers: BufReader<Receiver>,
    session: String,
    last_id: u64,
    _child: Child,
    /// Profile and pipes. Removed after the browser has ended.
    _dir: TempDir,
}

impl Browser {
    /// Starts a browser. Returns `None` if there is none, so that the test is skipped.
    ///
    /// # Panics
    ///
    /// If there is none in CI.
    pub async fn start() -> Option<Self> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let Some(child) = BROWSERS.iter().find_map(|name| spawn(name, dir.path())) else {
            crate::harness::skip("Chromium is not installed (Debian package: chromium)");
            return None;
        };
        let mut open = OpenOptions::new();
        let open = open.read_write(true);
        let mut browser = Self {
            commands: open.open_sender(dir.path().join("commands")).expect("a pipe"),
            answers: BufReader::new(
                open.open_receiver(dir.path().join("answers")).expect("a pipe"),
            ),
            session: String::new(),
            last_id: 0,
            _child: child,
            _dir: dir,
        };
        let target = browser.call("Target.createTarget", json!({ "url": "about:blank" })).await;
        let target = json!({ "targetId": target["targetId"], "flatten": true });
        let session = browser.call("Target.attachToTarget", target).await;
        browser.session = session["sessionId"].as_str().expect("a session").to_owned();
        Some(browser)
    }

    /// Sends a command of the protocol and returns its result.
    async fn call(&mut self, method: &str, params: Value) -> Value {
        let answer = self.try_call(method, params).await;
        answer.unwrap_or_else(|error| panic!("{method}: {error}"))
    }

    /// Sends a command of the protocol and returns its result, or the error of the browser.
    async fn try_call(&mut self, method: &str, params: Value) -> Result<Value, Value> {
        self.last_id += 1;
        let mut command = json!({ "id": self.last_id, "method": method, "params": params });
        if !self.session.is_empty() {
            command["sessionId"] = self.session.as_str().into();
        }
        let message = format!("{command}\0");
        self.commands.write_all(message.as_bytes()).await.expect("the browser runs");
        let answer = timeout(timeouts::RECOVERY, self.answer()).await;
        let answer = answer.unwrap_or_else(|_| panic!("no answer to {method}"));
        let error = &answer["error"];
        if error.is_null() { Ok(answer["result"].clone()) } else { Err(error.clone()) }
    }

    /// Skips events until the answer to the last command.
    async fn answer(&mut self) -> Value {
        loop {
            let mut message = Vec::new();
            self.answers.read_until(0, &mut message).await.expect("the browser runs");
            message.pop();
            let message: Value = serde_json::from_slice(&message).expect("JSON");
            if message["id"] == self.last_id {
                return message;
            }
        }
    }

    pub async fn show_on(&mut self, screen: Screen) {
        let Screen { width, height, is_dark } = screen;
        let size =
            json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.call("Emulation.setDeviceMetricsOverride", size).await;
        let scheme = if is_dark { "dark" } else { "light" };
        let media = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
        self.call("Emulation.setEmulatedMedia", media).await;
    }

    /// Turns JavaScript of pages on or off.
    pub async fn enable_scripts(&mut self, enabled: bool) {
        self.call("Emulation.setScriptExecutionDisabled", json!({ "value": !enabled })).await;
    }

    /// Opens a page and waits until it is complete.
    pub async fn open(&mut self, url: &str) {
        // Otherwise the previous page could pass for the new one.
        self.call("Page.navigate", json!({ "url": "about:blank" })).await;
        self.wait_for("location.href == 'about:blank' && document.readyState == 'complete'").await;
        let opened = self.call("Page.navigate", json!({ "url": url })).await;
        assert!(opened["errorText"].is_null(), "{url}: {opened}");
        self.wait_for("location.href != 'about:blank' && document.readyState == 'complete'").await;
    }

    /// Returns the value of an expression in the page.
    pub async fn evaluate(&mut self, expression: &str) -> Value {
        let value = self.try_evaluate(expression).await;
        value.unwrap_or_else(|error| panic!("{expression}: {error}"))
    }

    /// Fails if the page is replaced in the meantime.
    async fn try_evaluate(&mut self, expression: &str) -> Result<Value, Value> {
        let params =
            json!({ "expression": expression, "returnByValue": true, "awaitPromise": true });
        let evaluated = self.try_call("Runtime.evaluate", params).await?;
        assert!(evaluated["exceptionDetails"].is_null(), "{expression}: {evaluated}");
        Ok(evaluated["result"]["value"].clone())
    }

    /// Waits until an expression is true. A page that is being replaced counts as not ready.
    pub async fn wait_for(&mut self, condition: &str) {
        let wrapped = format!(
            "(() => {{ try {{ return Boolean({condition}) }} catch {{ return false }} }})()"
        );
        let text = "document.body && document.body.innerText.slice(0, 2000)";
        until(timeouts::CHANGE, condition, async || match self.try_evaluate(&wrapped).await {
            Ok(Value::Bool(true)) => Ok(()),
            Ok(_) => Err(format!("{:?}", self.try_evaluate(text).await)),
            Err(error) => Err(error.to_string()),
        })
        .await;
    }

    /// Clicks the first element that a selector matches, and waits for the next page.
    pub async fn follow(&mut self, selector: &str) {
        let selector = json!(selector);
        self.evaluate("window.isLeft = true").await;
        self.evaluate(&format!("document.querySelector({selector}).click()")).await;
        self.wait_for("!window.isLeft && document.readyState == 'complete'").await;
    }

    /// Types into the focused element, key by key. `\r` is Enter.
    pub async fn type_keys(&mut self, text: &str) {
        for letter in text.chars() {
            let key = if letter == '\r' { "Enter".to_owned() } else { letter.to_string() };
            for kind in ["keyDown", "keyUp"] {
                let event = json!({ "type": kind, "key": key, "text": letter });
                self.call("Input.dispatchKeyEvent", event).await;
            }
        }
    }

    /// Returns an image of the page in PNG format; of its complete height if requested.
    pub async fn screenshot(&mut self, complete: bool) -> Vec<u8> {
        let params = json!({ "format": "png", "captureBeyondViewport": complete });
        let image = self.call("Page.captureScreenshot", params).await;
        BASE64_STANDARD.decode(image["data"].as_str().expect("an image")).expect("base64")
    }
}

/// Starts an executable with pipes in a directory; `None` if it does not exist.
fn spawn(name: &str, dir: &Path) -> Option<Child> {
    let find = std::process::Command::new("sh").args(["-c", "command -v \"$0\"", name]).output();
    if !find.expect("a shell").status.success() {
        return None;
    }
    for pipe in ["commands", "answers"] {
        mkfifoat(CWD, dir.join(pipe), Mode::RUSR | Mode::WUSR).expect("a pipe");
    }
    let mut command = Command::new("sh");
    // Opened for reading and writing, so that nobody waits for the other side.
    command.args(["-c", "exec \"$@\" 3<>commands 4<>answers", "sh", name]).current_dir(dir);
    command.args(["--headless", "--remote-debugging-pipe", "--disable-gpu", "--no-first-run"]);
    command.args(["--disable-background-networking", "--disable-component-update"]);
    // A closed port. Loopback addresses need no proxy.
    command.args(["--disable-sync", "--hide-scrollbars", "--proxy-server=127.0.0.1:9"]);
    // The sandbox does not work as root, which CI uses. The pages are trusted.
    if geteuid().is_root() {
        command.arg("--no-sandbox");
    }
    command.arg(format!("--user-data-dir={}", dir.join("profile").display()));
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
    Some(command.spawn().expect("the browser starts"))
}
