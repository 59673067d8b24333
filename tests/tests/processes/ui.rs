//! Pages in a real browser. Without Chromium, these tests are skipped.

mod reports;
mod web_ui;

use serde_json::Value;
use tests::browser::Browser;

/// Checks the page: all text is inside it, unobstructed and readable, every plot shows data, and headings
/// and controls have what screen readers need.
const CHECK_SCRIPT: &str = include_str!("ui/check_page.js");

/// Fails with all problems of the open page, and returns how many plots and texts it has.
async fn check_page(browser: &mut Browser, name: &str) -> (u64, u64) {
    let checked = browser.evaluate(&format!("{CHECK_SCRIPT}; checkPage()")).await;
    let problems: Vec<&str> =
        checked["problems"].as_array().unwrap().iter().filter_map(Value::as_str).collect();
    assert!(problems.is_empty(), "{name}:\n  {}", problems.join("\n  "));
    (checked["plots"].as_u64().unwrap(), checked["texts"].as_u64().unwrap())
}
