//! Cuts links between containers, in one direction.
//!
//! The sending container gets a neighbour entry for the target with an unused MAC address, so its
//! packets are lost like with a disconnected cable.

use std::{collections::BTreeSet, io, net::Ipv4Addr};

use tokio::process::Command;

use super::{ComposeProject, NodeContainer, engine_error, run_command, run_with_input};
use crate::processes::error::ProcessesError;

/// A locally administered address that is not used.
const UNUSED_MAC: &str = "02:00:00:00:00:00";

#[derive(Debug, PartialEq, Eq)]
struct ContainerNetwork {
    device: String,
    addr: u32,
    prefix: u32,
}

impl ComposeProject {
    /// Routes packets of containers to the relay addresses of the WAN to this machine. The route
    /// disappears with the network.
    pub(crate) async fn route_wan_to_relay(
        &self,
        wan: &str,
        relays: &str,
    ) -> Result<(), ProcessesError> {
        let mut routes = Command::new("ip");
        let routes =
            run_command(routes.args(["-4", "route", "show", wan])).await.map_err(engine_error)?;
        let device = routes.split_whitespace().skip_while(|word| *word != "dev").nth(1);
        let missing = || engine_error(io::Error::other(format!("no route to {wan}")));
        let device = device.ok_or_else(missing)?;
        let mut add_route = Command::new("ip");
        add_route.args(["route", "add", "local", relays, "dev", device]);
        run_command(&mut add_route).await.map(drop).map_err(engine_error)
    }

    /// Cuts the links from one set of nodes to another, in this direction only.
    pub(in crate::processes) async fn cut(
        &self,
        from: &BTreeSet<String>,
        to: &BTreeSet<String>,
    ) -> Result<(), ProcessesError> {
        let targets: Vec<Ipv4Addr> = to.iter().flat_map(|label| self.addresses(label)).collect();
        for label in from {
            blackhole(self.container(label)?, &targets).await.map_err(engine_error)?;
        }
        Ok(())
    }

    pub(in crate::processes) async fn restore_links(&self) -> Result<(), ProcessesError> {
        for container in self.containers.values() {
            restore_neighbours(container).await.map_err(engine_error)?;
        }
        Ok(())
    }

    /// Returns the LAN and WAN address of a node or gateway.
    fn addresses(&self, label: &str) -> Vec<Ipv4Addr> {
        let nodes = self.layout.nodes.iter().map(|it| (it.label(), it.ip, it.wan));
        let gateways = self.layout.gateways.iter().map(|it| (it.label(), it.ip, it.wan));
        let found = nodes.chain(gateways).find(|(it, ..)| it == label);
        found.map_or_else(Vec::new, |(_, ip, wan)| vec![ip, wan])
    }
}

async fn blackhole(container: &NodeContainer, targets: &[Ipv4Addr]) -> io::Result<()> {
    let Some(process) = container.process().await else { return Ok(()) };
    let listed =
        run_command(&mut in_network_namespace(process, &["-4", "-oneline", "address"])).await?;
    let networks = networks(&listed);
    let lines = targets.iter().filter_map(|target| {
        let network = networks.iter().find(|network| network.contains(*target))?;
        let device = &network.device;
        Some(format!("neigh replace {target} lladdr {UNUSED_MAC} nud permanent dev {device}\n"))
    });
    let lines: String = lines.collect();
    run_with_input(&mut in_network_namespace(process, &["-batch", "-"]), &lines).await.map(drop)
}

async fn restore_neighbours(container: &NodeContainer) -> io::Result<()> {
    // A new network namespace has no neighbour entries.
    let Some(process) = container.process().await else { return Ok(()) };
    let mut flush = in_network_namespace(process, &["neigh", "flush", "nud", "permanent"]);
    run_command(&mut flush).await.map(drop)
}

/// Returns an `ip` command in the network namespace of a process.
fn in_network_namespace(process: u32, args: &[&str]) -> Command {
    let mut command = Command::new("nsenter");
    command.args(["--target", &process.to_string(), "--net", "ip"]).args(args);
    command
}

/// Parses the output of `ip -4 -oneline address`: `5: eth0    inet 10.77.1.10/24 brd ...`.
fn networks(listed: &str) -> Vec<ContainerNetwork> {
    let networks = listed.lines().filter_map(|line| {
        let mut words = line.split_whitespace().skip(1);
        let device = words.next()?.to_owned();
        let (addr, prefix) = words.find(|word| word.contains('/'))?.split_once('/')?;
        let addr = addr.parse::<Ipv4Addr>().ok()?.to_bits();
        Some(ContainerNetwork { device, addr, prefix: prefix.parse().ok()? })
    });
    networks.collect()
}

impl ContainerNetwork {
    fn contains(&self, addr: Ipv4Addr) -> bool {
        let difference = self.addr ^ addr.to_bits();
        difference.checked_shr(32 - self.prefix.min(32)).unwrap_or(0) == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_of_an_address_is_found() {
        let listed = "1: lo    inet 127.0.0.1/8 scope host lo\\       valid_lft forever\n\
                      5: eth0    inet 10.77.1.10/24 brd 10.77.1.255 scope global eth0\\       valid_lft forever\n\
                      7: eth1    inet 10.77.129.10/17 brd 10.77.255.255 scope global eth1\\       valid_lft forever\n";
        let networks = networks(listed);
        let device = |addr: &str| {
            let addr = addr.parse().unwrap();
            networks
                .iter()
                .find(|network| network.contains(addr))
                .map(|network| network.device.as_str())
        };
        assert_eq!(device("10.77.1.11"), Some("eth0"));
        assert_eq!(device("10.77.130.12"), Some("eth1"));
        assert_eq!(device("10.77.2.10"), None);
    }
}
