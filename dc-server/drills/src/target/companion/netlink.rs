//! The three requests to the kernel that the shaper needs, in the format of rtnetlink(7).

use std::{
    io::{self, Read},
    net::IpAddr,
};

use socket2::{Domain, Socket, Type};

const ESRCH: i32 = 3;

const AF_NETLINK: i32 = 16;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;

const RTM_SETLINK: u16 = 19;
const RTM_NEWROUTE: u16 = 24;
const RTM_DELROUTE: u16 = 25;

const NLM_F_REQUEST_AND_ACK: u16 = 0x5;
const NLM_F_CREATE: u16 = 0x400;

const RT_TABLE_MAIN: u8 = 254;
const RTPROT_STATIC: u8 = 4;
const RT_SCOPE_LINK: u8 = 253;
const RTN_UNICAST: u8 = 1;

const RTA_DST: u16 = 1;
const RTA_OIF: u16 = 4;
const RTA_PREFSRC: u16 = 7;

const IFLA_AF_SPEC: u16 = 26;
const IFLA_INET_CONF: u16 = 1;
const IPV4_DEVCONF_RP_FILTER: u16 = 8;

/// Length of `nlmsghdr`. In an acknowledgement, the negative error number follows it.
const HEADER_LEN: usize = 16;

/// A route to one address.
#[derive(Debug, Clone, Copy)]
pub(super) struct HostRoute {
    pub(super) to: IpAddr,
    /// The address from which new connections are made.
    pub(super) source: IpAddr,
    pub(super) device: u32,
}

impl HostRoute {
    pub(super) fn add(self) -> io::Result<()> {
        request(RTM_NEWROUTE, NLM_F_CREATE, &self.message())
    }

    pub(super) fn delete(self) -> io::Result<()> {
        match request(RTM_DELROUTE, 0, &self.message()) {
            // The route has gone with its source address, because the container has stopped.
            Err(error) if error.raw_os_error() == Some(ESRCH) => Ok(()),
            result => result,
        }
    }

    /// Returns `rtmsg` and its attributes.
    fn message(self) -> Vec<u8> {
        let (family, bits) = if self.to.is_ipv4() { (AF_INET, 32) } else { (AF_INET6, 128) };
        let head = [family, bits, 0, 0, RT_TABLE_MAIN, RTPROT_STATIC, RT_SCOPE_LINK, RTN_UNICAST];
        [
            head.to_vec(),
            vec![0; 4],
            attribute(RTA_DST, &octets(self.to)),
            attribute(RTA_OIF, &self.device.to_ne_bytes()),
            attribute(RTA_PREFSRC, &octets(self.source)),
        ]
        .concat()
    }
}

/// Sets `rp_filter` of a device. In a container, `/proc/sys` cannot be written.
pub(super) fn set_reverse_path_filter(device: u32, mode: u32) -> io::Result<()> {
    let setting = attribute(IPV4_DEVCONF_RP_FILTER, &mode.to_ne_bytes());
    let settings = attribute(AF_INET.into(), &attribute(IFLA_INET_CONF, &setting));
    let head = [0, device, 0, 0].map(u32::to_ne_bytes).concat();
    request(RTM_SETLINK, 0, &[head, attribute(IFLA_AF_SPEC, &settings)].concat())
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    assert!(value.len().is_multiple_of(4), "attributes need no padding");
    [&(value.len() as u16 + 4).to_ne_bytes(), &kind.to_ne_bytes(), value].concat()
}

fn request(kind: u16, flags: u16, body: &[u8]) -> io::Result<()> {
    let mut socket = Socket::new(Domain::from(AF_NETLINK), Type::RAW, None)?;
    let len = ((HEADER_LEN + body.len()) as u32).to_ne_bytes();
    let flags = (NLM_F_REQUEST_AND_ACK | flags).to_ne_bytes();
    socket.send(&[&len[..], &kind.to_ne_bytes(), &flags, &[0; 8], body].concat())?;
    let mut answer = [0; HEADER_LEN + 4];
    socket.read_exact(&mut answer)?;
    let [.., a, b, c, d] = answer;
    match i32::from_ne_bytes([a, b, c, d]) {
        0 => Ok(()),
        negative => Err(io::Error::from_raw_os_error(-negative)),
    }
}
