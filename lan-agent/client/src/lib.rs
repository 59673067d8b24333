//! The client of the HTTP API, for the command line, the proxies and the drills.
//!
//! ```text
//! connection      requests to an agent: headers, token, timeouts
//! target          where the agent is, and how to trust it
//! token           the token, which may come from a file
//! response        complete and streamed answers
//! exchange        single HTTP requests to any server, also for health checks
//! forward_proxy   HTTP_PROXY and HTTPS_PROXY, for all of these
//! ```
//!
//! Error messages match those of Consul's Go client, because scripts depend on them.

mod connection;
pub mod exchange;
pub mod forward_proxy;
pub mod response;
mod target;
pub mod token;

pub use self::{
    connection::{AgentConnection, ApiRequest, ConnectionConfig},
    target::{InProcessHandler, go_error_text},
};
