//! The companion: this program in a container of its own, which shares the network of a user's container.
//!
//! It sends requests from there, and impairs the packets that leave there ([`shaper`]). So the user's image needs no
//! tools, and the host no route to the container. The drill talks to it in lines of JSON, through `docker run -i`
//! ([`connection`]).
//!
//! It exits when its input ends, for whatever reason. The kernel then removes its device and the routes to it, so a
//! fault in links never outlasts the drill.

pub(crate) mod connection;
pub(crate) mod image;
mod netlink;
pub(crate) mod shaper;

use std::{
    io::{self, Write},
    thread,
    time::Duration,
};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::mpsc;

use self::shaper::{ImpairedRoute, Shaper};
use super::request::NetworkRequest;

/// Orders that have been read, but not begun.
const QUEUE_LEN: usize = 64;

#[derive(Debug, Serialize, Deserialize)]
enum Order {
    /// Only answers.
    Ping,
    Send(NetworkRequest, Duration),
    /// Replaces all impairments. Even an empty list fails if the kernel cannot impair packets.
    Impair(Vec<ImpairedRoute>),
    /// Returns the packets that were dropped or delayed since the last such order.
    TakeCounts,
}

/// The type of the value depends on the order.
type OrderResult = Result<Value, String>;

/// Follows the orders on standard input until it ends.
pub async fn serve() -> io::Result<()> {
    let (sender, mut lines) = mpsc::channel(QUEUE_LEN);
    thread::spawn(move || io::stdin().lines().try_for_each(|line| sender.blocking_send(line).ok()));
    let mut shaper: Option<Shaper> = None;
    loop {
        let forward = async {
            match &mut shaper {
                Some(shaper) => shaper.forward().await,
                None => std::future::pending().await,
            }
        };
        let line = tokio::select! {
            biased;
            line = lines.recv() => line,
            error = forward => return Err(error),
        };
        let Some(line) = line else { return Ok(()) };
        let (id, order): (u64, Order) = serde_json::from_str(&line?)?;
        match order {
            Order::Ping => answer(id, &Ok(())),
            Order::Send(request, within) => {
                tokio::spawn(async move { answer(id, &request.send(within).await) });
            }
            Order::Impair(routes) => {
                answer(id, &impair(&mut shaper, &routes).map_err(|error| error.to_string()));
            }
            Order::TakeCounts => {
                answer(id, &Ok(shaper.as_mut().map(Shaper::take_counts).unwrap_or_default()));
            }
        }
    }
}

fn impair(shaper: &mut Option<Shaper>, routes: &[ImpairedRoute]) -> io::Result<()> {
    match shaper {
        Some(shaper) => shaper.set(routes),
        None => shaper.insert(Shaper::open()?).set(routes),
    }
}

fn answer(id: u64, result: &Result<impl Serialize, String>) {
    let line = serde_json::json!([id, result]).to_string();
    // If the drill is gone, the input ends, too.
    let _ = writeln!(io::stdout().lock(), "{line}");
}
