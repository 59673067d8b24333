//! The companion: this program in a container of its own, which shares the network of a user's container.
//!
//! It sends requests from there, and impairs the packets that leave there ([`shaper`]). So the user's image needs no
//! tools, and the host no route to the container. The drill talks to it in lines of JSON, through `docker run -i`
//! ([`connection`]).
//!
//! It exits when its input ends, for whatever reason. The kernel then removes its device and the routes to it, so a
//! fault in links never outlasts the drill.

pub(super) mod connection;
pub(super) mod image;
mod netlink;
pub(super) mod shaper;

use std::{
    io::{self, Write},
    thread,
    time::Duration,
};

use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use self::shaper::{ImpairedRoute, Shaper};
use super::request::{NetworkRequest, Reply};

/// Orders that have been read, but not begun.
const QUEUE_LEN: usize = 64;

#[derive(Debug, Serialize, Deserialize)]
enum Order {
    /// Only answers.
    Ping,
    Send(NetworkRequest, Duration),
    /// Replaces all impairments. Even an empty list fails if the kernel cannot impair packets.
    Impair(Vec<ImpairedRoute>),
}

type OrderResult = Result<Reply, String>;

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
            Order::Ping => answer(id, &Ok(Reply::default())),
            Order::Send(request, within) => {
                tokio::spawn(async move { answer(id, &request.send(within).await) });
            }
            Order::Impair(routes) => {
                let result = impair(&mut shaper, &routes).map(|()| Reply::default());
                answer(id, &result.map_err(|error| error.to_string()));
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

fn answer(id: u64, result: &OrderResult) {
    let line = serde_json::json!([id, result]).to_string();
    // If the drill is gone, the input ends, too.
    let _ = writeln!(io::stdout().lock(), "{line}");
}
