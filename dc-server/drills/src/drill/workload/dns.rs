//! Sends a single DNS query over UDP.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use hickory_proto::{
    op::{Message, Query, ResponseCode},
    rr::{Name, RData, RecordType},
};
use tokio::net::UdpSocket;

/// Maximum response size over UDP without EDNS (RFC 1035, section 2.3.4).
const ANSWER_LEN_MAX: usize = 512;

/// Returns the IPv4 addresses of a name; none for NXDOMAIN.
pub(super) async fn addresses(
    server: SocketAddr,
    name: &str,
    within: Duration,
) -> Result<Vec<IpAddr>, String> {
    Ok(answers(server, name, within).await?.iter().filter_map(address).collect())
}

/// Returns the data of all answers to a query for the type A, which may be aliases.
pub(crate) async fn answers(
    server: SocketAddr,
    name: &str,
    within: Duration,
) -> Result<Vec<RData>, String> {
    let response = tokio::time::timeout(within, query(server, name)).await;
    response.unwrap_or_else(|_| Err(format!("no response from {server} within {within:?}")))
}

async fn query(server: SocketAddr, name: &str) -> Result<Vec<RData>, String> {
    let mut request = Message::query();
    request.metadata.recursion_desired = true;
    let name = Name::from_ascii(name).map_err(|error| error.to_string())?;
    request.add_query(Query::query(name, RecordType::A));
    let bytes = request.to_vec().map_err(|error| error.to_string())?;

    let any: IpAddr = match server {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let failed = |error: std::io::Error| format!("{server}: {error}");
    let socket = UdpSocket::bind((any, 0)).await.map_err(failed)?;
    socket.connect(server).await.map_err(failed)?;
    socket.send(&bytes).await.map_err(failed)?;
    let mut buffer = [0; ANSWER_LEN_MAX];
    loop {
        let len = socket.recv(&mut buffer).await.map_err(failed)?;
        let Ok(answer) = Message::from_vec(&buffer[..len]) else { continue };
        if answer.id != request.id {
            continue;
        }
        return match answer.response_code {
            ResponseCode::NoError => {
                Ok(answer.answers.iter().map(|record| record.data.clone()).collect())
            }
            ResponseCode::NXDomain => Ok(Vec::new()),
            code => Err(code.to_string()),
        };
    }
}

fn address(data: &RData) -> Option<IpAddr> {
    match data {
        RData::A(address) => Some(IpAddr::V4(address.0)),
        _ => None,
    }
}
