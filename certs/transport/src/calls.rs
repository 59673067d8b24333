//! The third layer: requests and replies on an open connection.
//!
//! - `link`: a connection together with the state of its calls.
//! - `call` sends a request, and `serve` answers the streams that the peer opens.
//! - `channel`: short calls share a long-lived stream. `channel_opener` keeps channels open, over
//!   `tcp` if possible, `channel_requests` answers their requests, and `driver` moves their frames.
//! - `long_reply`, `repetition`: keep short calls fast on a slow or lossy path.

pub(crate) mod call;
pub(crate) mod channel;
pub(crate) mod channel_requests;
pub(crate) mod link;
pub(crate) mod long_reply;
pub(crate) mod repetition;
pub(crate) mod serve;
pub(crate) mod tcp;

mod channel_opener;
mod driver;
