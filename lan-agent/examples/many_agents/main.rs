//! Runs thousands of client agents of `dc1` in one process. `make bench-agents` uses it.
//!
//!     many_agents DEVELOPMENT_CA COUNT SERVER...
//!
//! Each agent has its own certificate, links, gossip engine and loopback address, a service, and a blocking
//! query for the key `watched`. It has no interfaces and runs no checks. Only every thousandth agent keeps the
//! member list ([`unlisted`]).
//!
//! The program prints `started`, `seen VALUE` when all agents have read a value of that key, and `listed` when
//! all have received the complete member list. It ends with its standard input.

mod agent;
mod link_socket;
mod shared_socket;
mod unlisted;

use std::{
    collections::HashMap,
    error::Error,
    io,
    net::{Ipv4Addr, SocketAddr},
    path::Path,
};

use certs::{identity::Identity, local, store::WallClock};
use primitives::hash::mix;
use tokio::sync::mpsc;
use topology::{Datacenter, MemberProfile, NodeId, NodeName, NodeRole};
use uuid::Uuid;

use self::{agent::AgentStart, shared_socket::SharedSocket};

const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 128, 0, 1);
const GOSSIP_PORT: u16 = 18301;

const KEEPERS_SPACING: u32 = 1000;

type Failure = Box<dyn Error + Send + Sync>;

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [authority, count, servers @ ..] = arguments.as_slice() else {
        return Err("usage: many_agents DEVELOPMENT_CA COUNT SERVER...".into());
    };
    let count: u32 = count.parse()?;
    let boot_ms = u64::try_from(WallClock::System.now().unix_timestamp() * 1000)?;
    let (events, mut reported) = mpsc::unbounded_channel();
    let prepare = |number| {
        let me = profile(number)?;
        let identity = Identity::new(me.dc.clone(), me.role, Some(me.name.clone()));
        let keys = local::keys(Path::new(authority), &identity, WallClock::System)?;
        let servers = servers.to_vec();
        let seed = mix(boot_ms << 20 | u64::from(number));
        let keeps_list = number % KEEPERS_SPACING == 0;
        let members = count as usize + servers.len();
        let events = events.clone();
        Ok(AgentStart { me, identity, keys, servers, boot_ms, seed, keeps_list, members, events })
    };
    let agents: Vec<AgentStart> = (0..count).map(prepare).collect::<Result<_, Failure>>()?;
    let gossip = SharedSocket::bind(GOSSIP_PORT)?;
    println!("started");
    for agent in agents {
        agent.start(&gossip)?;
    }
    tokio::spawn(async move {
        let mut agents: HashMap<String, u32> = HashMap::new();
        while let Some(event) = reported.recv().await {
            if *agents.entry(event.clone()).and_modify(|it| *it += 1).or_insert(1) == count {
                println!("{event}");
            }
        }
    });
    tokio::task::spawn_blocking(|| io::copy(&mut io::stdin(), &mut io::sink())).await??;
    // Closing each link takes longer than anybody wants to wait.
    std::process::exit(0)
}

fn profile(number: u32) -> Result<MemberProfile, Failure> {
    let ip = Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits() + number);
    Ok(MemberProfile {
        name: NodeName::new(format!("agent-{number}"))?,
        id: NodeId(Uuid::from_u64_pair(mix(number.into()), number.into())),
        dc: Datacenter::new("dc1")?,
        role: NodeRole::Client,
        addr: SocketAddr::new(ip.into(), GOSSIP_PORT),
        link: None,
        wan: None,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        tags: Default::default(),
    })
}
