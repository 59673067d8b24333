//! Checks a UDP port with an empty datagram: passing if there is any response within the timeout,
//! otherwise critical, as in Consul.

use std::{io, net::SocketAddr, time::Duration};

use certs::resolver::HostResolver;
use futures::{FutureExt, TryFutureExt, future::select_ok};
use primitives::duration;
use tokio::time::timeout;

use super::{CheckResult, connect::CheckTarget};
use crate::sockets::connect_udp;

/// Sends a datagram to all addresses of the host name. One response is enough.
pub(super) async fn check(
    target: &str,
    resolver: &HostResolver,
    time_limit: Duration,
) -> CheckResult {
    let within = duration::format(time_limit);
    let resolving = async { CheckTarget::parse(target)?.addresses(resolver).await };
    let sent = match timeout(time_limit, resolving).await {
        Ok(Ok(addrs)) => timeout(time_limit, send_to_any(addrs))
            .await
            .unwrap_or_else(|_| Err(format!("no response within {within}"))),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("could not resolve the host name within {within}")),
    };

    match sent {
        Ok(()) => CheckResult::passing(format!("UDP connect {}: Success", target)),
        Err(reason) => CheckResult::critical(format!("UDP connect {}: {reason}", target)),
    }
}

async fn send_to_any(addrs: Vec<SocketAddr>) -> Result<(), String> {
    if addrs.is_empty() {
        return Err("no address".to_owned());
    }
    let sent = addrs.into_iter().map(|addr| {
        send_and_receive(addr).map_err(move |error| format!("{addr}: {error}")).boxed()
    });
    select_ok(sent).await.map(drop)
}

async fn send_and_receive(addr: SocketAddr) -> io::Result<()> {
    let socket = connect_udp(addr).await?;
    socket.send(&[]).await?;
    socket.recv(&mut [0; 1]).await.map(drop)
}

#[cfg(test)]
mod tests {
    use tokio::net::UdpSocket;

    use super::*;
    use crate::checks::tests::{SHORT_TIMEOUT, TEST_TIMEOUT};

    #[tokio::test]
    async fn reply_is_passing_and_silence_is_critical() {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let target = socket.local_addr().unwrap().to_string();
        let resolver = HostResolver::default();
        let success = CheckResult::passing(format!("UDP connect {target}: Success"));
        let silent = check(&target, &resolver, SHORT_TIMEOUT).await;
        assert_eq!(silent.health, api::catalog::CheckStatus::Critical);
        assert!(silent.output.contains("no response within"), "{}", silent.output);
        let replies = async {
            let mut sent = [0; 10];
            loop {
                let (len, from) = socket.recv_from(&mut sent).await.unwrap();
                assert_eq!(len, 0);
                let _ = socket.send_to(b"here", from).await;
            }
        };
        tokio::select! {
            result = check(&target, &resolver, Duration::from_secs(3600)) => assert_eq!(result, success),
            () = replies => {}
        }
    }

    #[tokio::test]
    async fn closed_port_is_critical() {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let addr = socket.local_addr().unwrap();
        let resolver = HostResolver::default();
        // A connected socket only accepts datagrams from its peer.
        socket.connect("127.0.0.1:9").await.unwrap();
        let result = check(&addr.to_string(), &resolver, TEST_TIMEOUT).await;
        assert_eq!(result.health, api::catalog::CheckStatus::Critical);
        assert!(result.output.contains("refused"), "{}", result.output);
        let unresolved = check("no.such.name.invalid:53", &resolver, TEST_TIMEOUT).await;
        assert!(unresolved.output.contains("cannot resolve"), "{}", unresolved.output);
    }
}
