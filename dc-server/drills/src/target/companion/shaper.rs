//! Drops and delays the packets that leave a network namespace for certain addresses.
//!
//! ```text
//!   application ─▶ host route ─▶ TUN device ─▶ SimulatedLink ─▶ raw socket, bound to the real device
//! ```
//!
//! Netem would do this in the kernel, but many kernels of Docker hosts lack it, and its rules would outlast a crash. Packets
//! to other addresses never pass this process.

use std::{
    collections::BTreeMap,
    fs, io,
    net::{IpAddr, SocketAddr, UdpSocket},
    time::Duration,
};

use nix::{ifaddrs::getifaddrs, net::if_::if_nametoindex};
use serde::{Deserialize, Serialize};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::time::{Instant, sleep_until};
use tokio_tun::Tun;
use topology::link::LinkQuality;

use super::netlink::{self, HostRoute};
use crate::{
    processes::relay::link::{HEADERS_LEN, PacketFate, SimulatedLink},
    target::evidence::PacketCounts,
};

/// The socket sends packets with their IP header.
const IPPROTO_RAW: i32 = 255;

const IPPROTO_UDP: u8 = 17;

/// Modes of `rp_filter`. A strict one rejects packets from addresses whose route leads to the TUN device.
const RP_FILTER_STRICT: u32 = 1;
const RP_FILTER_LOOSE: u32 = 2;

/// What happens to the packets for one address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ImpairedRoute {
    pub(crate) to: IpAddr,
    /// For UDP, which the agents use among themselves.
    pub(crate) udp: LinkQuality,
    /// For all other packets.
    pub(crate) other: LinkQuality,
}

pub(super) struct Shaper {
    tun: Tun,
    start: Instant,
    paths: BTreeMap<IpAddr, Path>,
    /// Delayed packets by their arrival, and by their order. Each link limits its number.
    delayed: BTreeMap<(Duration, u64), Vec<u8>>,
    packets: u64,
    /// By destination.
    counts: BTreeMap<IpAddr, PacketCounts>,
    /// The devices whose filter was loosened, each with its former mode.
    filters: BTreeMap<u32, u32>,
}

struct Path {
    /// `None` after the fault, while delayed packets still arrive.
    route: Option<HostRoute>,
    socket: Socket,
    link: SimulatedLink,
    impairment: ImpairedRoute,
}

impl Shaper {
    pub(super) fn open() -> io::Result<Self> {
        let mtus = fs::read_dir("/sys/class/net")?.filter_map(|entry| {
            let dir = entry.ok()?.path();
            // Ethernet. Kernels add tunnels with a smaller MTU to every namespace.
            (number(dir.join("type")) == Some(1)).then(|| number(dir.join("mtu")))?
        });
        let mtu = mtus.min().unwrap_or(1500);
        let tun = Tun::builder().name("drill%d").mtu(mtu as i32).up().build();
        let tun =
            tun.map_err(|error| io::Error::other(format!("cannot create a TUN device: {error}")))?;
        let tun = tun.into_iter().next().ok_or(io::ErrorKind::NotFound)?;
        let (paths, delayed, counts, filters) = Default::default();
        Ok(Self { tun, start: Instant::now(), paths, delayed, packets: 0, counts, filters })
    }

    pub(super) fn take_counts(&mut self) -> BTreeMap<IpAddr, PacketCounts> {
        std::mem::take(&mut self.counts)
    }

    /// Replaces all impairments.
    pub(super) fn set(&mut self, routes: &[ImpairedRoute]) -> io::Result<()> {
        for (to, path) in &mut self.paths {
            if let Some(route) = path.route.take_if(|_| routes.iter().all(|it| it.to != *to)) {
                route.delete()?;
            }
        }
        for impairment in routes {
            match self.paths.get_mut(&impairment.to).filter(|path| path.route.is_some()) {
                Some(path) => path.impairment = *impairment,
                None => self.divert(*impairment)?,
            }
        }
        Ok(())
    }

    /// Routes the packets for an address to the TUN device, unless they cannot reach it anyway.
    fn divert(&mut self, impairment: ImpairedRoute) -> io::Result<()> {
        let to = impairment.to;
        let Some((source, device)) = usual_way(to)? else { return Ok(()) };
        let domain = Domain::for_address(SocketAddr::new(to, 0));
        let socket = Socket::new(domain, Type::RAW, Some(Protocol::from(IPPROTO_RAW)))?;
        socket.bind_device(Some(device.as_bytes()))?;
        socket.set_nonblocking(true)?;
        let mode = |name: &str| number(format!("/proc/sys/net/ipv4/conf/{name}/rp_filter"));
        if mode("all").max(mode(&device)) == Some(RP_FILTER_STRICT) {
            let index = if_nametoindex(device.as_str())?;
            self.filters.insert(index, mode(&device).unwrap_or_default());
            netlink::set_reverse_path_filter(index, RP_FILTER_LOOSE)?;
        }
        let route = HostRoute { to, source, device: if_nametoindex(self.tun.name())? };
        route.add()?;
        let seed = crc32fast::hash(format!("{source} {to}").as_bytes());
        let link =
            self.paths.remove(&to).map_or_else(|| SimulatedLink::new(seed.into()), |it| it.link);
        self.paths.insert(to, Path { route: Some(route), socket, link, impairment });
        Ok(())
    }

    /// Forwards packets until the device fails. It can be cancelled at any time.
    pub(super) async fn forward(&mut self) -> io::Error {
        let mut buffer = vec![0; u16::MAX.into()];
        loop {
            let due = self.delayed.keys().next().map(|(arrival, _)| self.start + *arrival);
            tokio::select! {
                biased;
                () = sleep_until(due.unwrap_or(self.start)), if due.is_some() => self.deliver(),
                received = self.tun.recv(&mut buffer) => match received {
                    Ok(len) => self.impair(&buffer[..len]),
                    Err(error) => return error,
                },
            }
        }
    }

    fn impair(&mut self, packet: &[u8]) {
        let Some((to, protocol)) = destination(packet) else { return };
        let Some(path) = self.paths.get_mut(&to) else { return };
        let ImpairedRoute { udp, other, .. } = path.impairment;
        path.link.set_quality(if protocol == IPPROTO_UDP { udp } else { other });
        let counts = self.counts.entry(to).or_default();
        let fate = path.link.send(self.start.elapsed(), packet.len().saturating_sub(HEADERS_LEN));
        counts.not_udp +=
            u64::from(protocol != IPPROTO_UDP && !matches!(fate, PacketFate::Immediate));
        match fate {
            PacketFate::Immediate => path.send(packet),
            PacketFate::Delayed(arrival) => {
                counts.delayed += 1;
                self.packets += 1;
                self.delayed.insert((arrival, self.packets), packet.to_vec());
            }
            PacketFate::Dropped => counts.dropped += 1,
        }
    }

    fn deliver(&mut self) {
        if let Some((_, packet)) = self.delayed.pop_first()
            && let Some(path) = destination(&packet).and_then(|(to, _)| self.paths.get_mut(&to))
        {
            path.link.mark_delivered();
            path.send(&packet);
        }
    }
}

impl Drop for Shaper {
    fn drop(&mut self) {
        for (device, mode) in &self.filters {
            // The device is gone if its container has stopped.
            let _ = netlink::set_reverse_path_filter(*device, *mode);
        }
    }
}

impl Path {
    fn send(&self, packet: &[u8]) {
        // A packet that cannot be sent is lost, as without the shaper.
        let _ = self.socket.send_to(packet, &SocketAddr::new(self.impairment.to, 0).into());
    }
}

/// Returns the source address and the device that the kernel uses for an address; `None` if it has no route.
fn usual_way(to: IpAddr) -> io::Result<Option<(IpAddr, String)>> {
    let to = SocketAddr::new(to, 9);
    let connected = Socket::new(Domain::for_address(to), Type::DGRAM, None)
        .and_then(|socket| socket.connect(&to.into()).map(|()| UdpSocket::from(socket)));
    let source = match connected {
        Ok(socket) => socket.local_addr()?.ip(),
        Err(error) => {
            use io::ErrorKind::{AddrNotAvailable, HostUnreachable, NetworkUnreachable};
            let has_no_route =
                matches!(error.kind(), NetworkUnreachable | HostUnreachable | AddrNotAvailable);
            return if has_no_route { Ok(None) } else { Err(error) };
        }
    };
    let device = getifaddrs()?.find(|interface| {
        let Some(address) = interface.address else { return false };
        let v4 = address.as_sockaddr_in().map(|it| IpAddr::V4(it.ip()));
        v4.or(address.as_sockaddr_in6().map(|it| IpAddr::V6(it.ip()))) == Some(source)
    });
    let device =
        device.ok_or_else(|| io::Error::other(format!("no device has the address {source}")))?;
    Ok(Some((source, device.interface_name)))
}

/// Returns the destination and the protocol of an IP packet (RFC 791, section 3.1; RFC 8200, section 3).
fn destination(packet: &[u8]) -> Option<(IpAddr, u8)> {
    match packet.first()? >> 4 {
        4 => Some((<[u8; 4]>::try_from(packet.get(16..20)?).ok()?.into(), packet[9])),
        6 => Some((<[u8; 16]>::try_from(packet.get(24..40)?).ok()?.into(), packet[6])),
        _ => None,
    }
}

fn number(path: impl AsRef<std::path::Path>) -> Option<u32> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}
