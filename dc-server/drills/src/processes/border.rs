//! The applications' traffic into each datacenter, in drills with callers. Instances and mesh gateways have a WAN
//! address at which this process forwards connections to them. So it can block this traffic without root, while
//! health checks and the links between servers still work.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, SocketAddr},
};

use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpSocket, TcpStream},
    task::JoinSet,
};
use topology::Datacenter;

use super::{LocalFederation, error::ProcessesError, layout::FederationLayout, loopback};

const BACKLOG: u32 = 1024;

/// The forwarding tasks of each datacenter that is not blocked. Dropping a task closes its port and its connections.
#[derive(Debug, Default)]
pub(super) struct Borders(BTreeMap<Datacenter, JoinSet<()>>);

/// Returns the address at which other datacenters reach an instance or a mesh gateway.
pub fn outside(addr: SocketAddr) -> SocketAddr {
    match addr.ip() {
        IpAddr::V4(ip) => (loopback::alternate(ip), addr.port()).into(),
        IpAddr::V6(_) => addr,
    }
}

impl Borders {
    pub(super) fn open(layout: &FederationLayout) -> Result<Self, ProcessesError> {
        let mut borders = Self::default();
        for dc in layout.datacenters().into_iter().filter(|_| layout.plan.has_callers) {
            borders.open_one(layout, dc)?;
        }
        Ok(borders)
    }

    fn open_one(
        &mut self,
        layout: &FederationLayout,
        dc: Datacenter,
    ) -> Result<(), ProcessesError> {
        let instances = layout.instances.iter().filter(|it| it.dc == dc).map(|it| it.http());
        let proxies = layout.proxies.iter().filter(|proxy| proxy.dc == dc);
        let gateways = proxies.filter(|proxy| proxy.wan().is_some()).map(|proxy| proxy.addr());
        let mut tasks = JoinSet::new();
        for addr in instances.chain(gateways) {
            let listener =
                listen(outside(addr)).map_err(|source| ProcessesError::Relay { source })?;
            tasks.spawn(forward(listener, addr));
        }
        self.0.insert(dc, tasks);
        Ok(())
    }
}

impl LocalFederation {
    /// Refuses connections from applications in other datacenters to the datacenters of these nodes.
    pub async fn block_applications(
        &mut self,
        labels: &BTreeSet<String>,
    ) -> Result<(), ProcessesError> {
        for dc in self.datacenters_of(labels) {
            self.borders.0.remove(&dc).unwrap_or_default().shutdown().await;
        }
        Ok(())
    }

    pub fn unblock_applications(
        &mut self,
        labels: &BTreeSet<String>,
    ) -> Result<(), ProcessesError> {
        let mut blocked = self.datacenters_of(labels);
        blocked.retain(|dc| !self.borders.0.contains_key(dc));
        blocked.into_iter().try_for_each(|dc| self.borders.open_one(&self.layout, dc))
    }
}

fn listen(addr: SocketAddr) -> io::Result<TcpListener> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(addr)?;
    socket.listen(BACKLOG)
}

async fn forward(listener: TcpListener, to: SocketAddr) {
    let mut connections = JoinSet::new();
    while let Ok((mut client, _)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        connections.spawn(async move {
            let mut server = TcpStream::connect(to).await?;
            client.set_nodelay(true).and(server.set_nodelay(true))?;
            copy_bidirectional(&mut client, &mut server).await
        });
    }
}
