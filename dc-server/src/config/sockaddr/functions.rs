//! Functions of go-sockaddr templates.
//!
//! Functions whose names begin with `Get` return addresses of this machine. The others filter, sort
//! and format a list of addresses, which is their last argument.

use std::{cmp::Ordering, net::IpAddr};

use ipnet::IpNet;
use lan_agent::http::network::Network;
use nix::net::if_::InterfaceFlags;
use regex::Regex;

use self::TemplateValue::{Addresses, Text};
use super::networks;
use crate::config::host::HostAddress;

#[derive(Debug, Clone, PartialEq)]
pub(super) enum TemplateValue {
    Text(String),
    Addresses(Vec<HostAddress>),
}

const FUNCTIONS: &[&str] = &[
    "GetAllInterfaces",
    "GetDefaultInterfaces",
    "GetPrivateInterfaces",
    "GetPublicInterfaces",
    "GetPrivateIP",
    "GetPrivateIPs",
    "GetPublicIP",
    "GetPublicIPs",
    "GetInterfaceIP",
    "GetInterfaceIPs",
    "include",
    "exclude",
    "sort",
    "unique",
    "limit",
    "offset",
    "math",
    "attr",
    "join",
];

pub(super) fn call(
    name: &str,
    arguments: &[TemplateValue],
    host: &[HostAddress],
) -> Result<TemplateValue, String> {
    let result = match arguments {
        [arguments @ .., Addresses(list)] => list_function(name, arguments, list)?,
        arguments => source_function(name, arguments, host)?,
    };
    result.ok_or_else(|| {
        if FUNCTIONS.contains(&name) {
            format!("{name}: wrong arguments")
        } else {
            format!("unknown function {name}: use one of {}", FUNCTIONS.join(", "))
        }
    })
}

/// Returns addresses of this machine; `None` if there is no function with such arguments.
fn source_function(
    name: &str,
    arguments: &[TemplateValue],
    host: &[HostAddress],
) -> Result<Option<TemplateValue>, String> {
    let private = || forwardable(host, networks::is_private);
    let public = || forwardable(host, |ip| !networks::is_private(ip));
    Ok(Some(match (name, arguments) {
        ("GetAllInterfaces", []) => Addresses(host.to_vec()),
        ("GetDefaultInterfaces", []) => {
            Addresses(host.iter().filter(|it| it.has_default_route).cloned().collect())
        }
        ("GetPrivateInterfaces", []) => Addresses(private()),
        ("GetPublicInterfaces", []) => Addresses(public()),
        ("GetPrivateIP", []) => Text(first_ip(&private())),
        ("GetPrivateIPs", []) => Text(join("address", " ", &private())?),
        ("GetPublicIP", []) => Text(first_ip(&public())),
        ("GetPublicIPs", []) => Text(join("address", " ", &public())?),
        ("GetInterfaceIP", [Text(name)]) => Text(first_ip(&on_interface(name, host)?)),
        ("GetInterfaceIPs", [Text(name)]) => {
            Text(join("address", " ", &on_interface(name, host)?)?)
        }
        _ => return Ok(None),
    }))
}

/// Filters, sorts or formats a list; `None` if there is no function with such arguments.
fn list_function(
    name: &str,
    arguments: &[TemplateValue],
    list: &[HostAddress],
) -> Result<Option<TemplateValue>, String> {
    Ok(Some(match (name, arguments) {
        ("include" | "exclude", [Text(selector), Text(value)]) => {
            Addresses(filter(selector, value, list, name == "include")?)
        }
        ("sort", [Text(orders)]) => Addresses(sort(orders, list)?),
        ("unique", [Text(name)]) => {
            let mut keyed = Vec::new();
            for address in list {
                keyed.push((attribute(name, address)?, address.clone()));
            }
            keyed.dedup_by(|one, other| one.0 == other.0);
            Addresses(keyed.into_iter().map(|(_, address)| address).collect())
        }
        ("limit", [Text(count)]) => {
            Addresses(list.iter().take(parse_number(count)?).cloned().collect())
        }
        ("offset", [Text(offset)]) => {
            let offset: isize = parse_number(offset)?;
            let skipped = match usize::try_from(offset) {
                Ok(offset) => offset,
                Err(_) => list.len().saturating_sub(offset.unsigned_abs()),
            };
            Addresses(list.iter().skip(skipped).cloned().collect())
        }
        ("math", [Text(operation), Text(value)]) => {
            Addresses(list.iter().map(|it| math(operation, value, it)).collect::<Result<_, _>>()?)
        }
        ("attr", [Text(name)]) => match list.first() {
            Some(address) => Text(attribute(name, address)?),
            None => Text(String::new()),
        },
        ("join", [Text(name), Text(separator)]) => Text(join(name, separator, list)?),
        _ => return Ok(None),
    }))
}

/// Returns the forwardable addresses that match, on interfaces that are up. Those of the default
/// route come first, then IPv4 addresses, then larger networks.
fn forwardable(host: &[HostAddress], matches: impl Fn(IpAddr) -> bool) -> Vec<HostAddress> {
    let found = host.iter().filter(|it| it.is_up() && networks::is_forwardable(it.ip()));
    let mut found: Vec<_> = found.filter(|it| matches(it.ip())).cloned().collect();
    found.sort_by_key(|it| (!it.has_default_route, it.ip().is_ipv6(), it.network.prefix_len()));
    found
}

/// Returns the addresses of the interfaces whose name matches. Forwardable addresses come first.
fn on_interface(name: &str, host: &[HostAddress]) -> Result<Vec<HostAddress>, String> {
    let mut found = filter("name", name, host, true)?;
    found.sort_by_key(|it| {
        (!networks::is_forwardable(it.ip()), it.ip().is_ipv6(), it.network.prefix_len())
    });
    Ok(found)
}

fn first_ip(addresses: &[HostAddress]) -> String {
    addresses.first().map(|address| address.ip().to_string()).unwrap_or_default()
}

/// Returns the addresses that a selector matches, or the other ones.
fn filter(
    selector: &str,
    value: &str,
    list: &[HostAddress],
    include: bool,
) -> Result<Vec<HostAddress>, String> {
    let matches = selection(&selector.to_lowercase(), value)?;
    Ok(list.iter().filter(|address| matches(address) == include).cloned().collect())
}

type Selection = Box<dyn Fn(&HostAddress) -> bool>;

fn selection(selector: &str, value: &str) -> Result<Selection, String> {
    let values: Vec<String> = value.split('|').map(|value| value.trim().to_lowercase()).collect();
    let regex = || Regex::new(value).map_err(|error| error.to_string());
    Ok(match selector {
        "address" => {
            let regex = regex()?;
            Box::new(move |it| regex.is_match(&network_text(it.network)))
        }
        "name" => {
            let regex = regex()?;
            Box::new(move |it| regex.is_match(&it.interface))
        }
        "network" => {
            let networks: Vec<Network> =
                values.iter().map(|value| parse_network(value)).collect::<Result<_, _>>()?;
            Box::new(move |it| networks.iter().any(|network| network.contains(it.ip())))
        }
        "rfc" | "rfcs" => {
            let unspecified = IpAddr::from([0, 0, 0, 0]);
            if let Some(rfc) =
                values.iter().find(|rfc| networks::is_in_rfc(rfc, unspecified).is_none())
            {
                return Err(format!("RFC {rfc} is not supported"));
            }
            Box::new(move |it| {
                values.iter().any(|rfc| networks::is_in_rfc(rfc, it.ip()) == Some(true))
            })
        }
        "size" => {
            let prefix_len: u8 = parse_number(value)?;
            Box::new(move |it| it.network.prefix_len() == prefix_len)
        }
        "type" => {
            if let Some(kind) =
                values.iter().find(|it| !["ip", "ipv4", "ipv6", "unix"].contains(&it.as_str()))
            {
                return Err(format!("unknown type {kind:?}: use ip, ipv4 or ipv6"));
            }
            Box::new(move |it| {
                let kind = if it.ip().is_ipv4() { "ipv4" } else { "ipv6" };
                values.iter().any(|value| value == "ip" || value == kind)
            })
        }
        "flag" | "flags" => flags(values)?,
        selector => return Err(format!("unknown selector {selector:?}")),
    })
}

/// As in go-sockaddr, an address matches if its interface has all listed flags of interfaces, or if
/// it has one of the listed properties of addresses.
fn flags(names: Vec<String>) -> Result<Selection, String> {
    let interface_flag = |name: &str| match name {
        "up" => Some(InterfaceFlags::IFF_UP),
        "broadcast" => Some(InterfaceFlags::IFF_BROADCAST),
        "loopback" => Some(InterfaceFlags::IFF_LOOPBACK),
        "point-to-point" => Some(InterfaceFlags::IFF_POINTOPOINT),
        "multicast" => Some(InterfaceFlags::IFF_MULTICAST),
        _ => None,
    };
    let required: InterfaceFlags = names.iter().filter_map(|name| interface_flag(name)).collect();
    for name in &names {
        let is_known = interface_flag(name).is_some()
            || name == "down"
            || has_property(IpAddr::from([0, 0, 0, 0]), name).is_some();
        if !is_known {
            return Err(format!("unknown flag {name:?}"));
        }
    }
    Ok(Box::new(move |it| {
        (!required.is_empty() && it.flags.contains(required))
            || names.iter().any(|name| match name.as_str() {
                "down" => !it.is_up(),
                name => has_property(it.ip(), name) == Some(true),
            })
    }))
}

/// Tells whether an address has a property; `None` if it is unknown.
fn has_property(ip: IpAddr, name: &str) -> Option<bool> {
    let is_link_local = match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    Some(match name {
        "forwardable" => networks::is_forwardable(ip),
        "global unicast" => {
            !(ip.is_unspecified() || ip.is_loopback() || ip.is_multicast() || is_link_local)
        }
        "link-local unicast" => is_link_local,
        "loopback" => ip.is_loopback(),
        "multicast" | "interface-local multicast" | "link-local multicast" => ip.is_multicast(),
        "unspecified" => ip.is_unspecified(),
        _ => return None,
    })
}

/// Sorts by comma-separated attributes. A minus sign reverses the order.
fn sort(orders: &str, list: &[HostAddress]) -> Result<Vec<HostAddress>, String> {
    let orders: Vec<&str> = orders.split(',').map(str::trim).collect();
    let known = ["address", "default", "name", "port", "private", "size", "type"];
    let name = |order: &str| order.trim_start_matches(['+', '-']).to_lowercase();
    if let Some(unknown) = orders.iter().find(|order| !known.contains(&name(order).as_str())) {
        return Err(format!("cannot sort by {unknown:?}: use one of {}", known.join(", ")));
    }
    let compare = |order: &str, one: &HostAddress, other: &HostAddress| match name(order).as_str() {
        "address" => one.ip().cmp(&other.ip()),
        "default" => other.has_default_route.cmp(&one.has_default_route),
        "name" => one.interface.cmp(&other.interface),
        "private" => networks::is_private(other.ip()).cmp(&networks::is_private(one.ip())),
        "size" => one.network.prefix_len().cmp(&other.network.prefix_len()),
        "type" => one.ip().is_ipv6().cmp(&other.ip().is_ipv6()),
        _ => Ordering::Equal,
    };
    let mut sorted = list.to_vec();
    sorted.sort_by(|one, other| {
        let results = orders.iter().map(|order| {
            let result = compare(order, one, other);
            if order.starts_with('-') { result.reverse() } else { result }
        });
        results.fold(Ordering::Equal, Ordering::then)
    });
    Ok(sorted)
}

fn join(name: &str, separator: &str, list: &[HostAddress]) -> Result<String, String> {
    let texts: Result<Vec<_>, _> = list.iter().map(|address| attribute(name, address)).collect();
    Ok(texts?.join(separator))
}

fn attribute(name: &str, address: &HostAddress) -> Result<String, String> {
    let HostAddress { network, interface, .. } = address;
    Ok(match name.to_lowercase().as_str() {
        "address" | "host" => network.addr().to_string(),
        "name" => interface.clone(),
        "string" => network_text(*network),
        "network" => network_text(network.trunc()),
        "broadcast" => network.broadcast().to_string(),
        "mask_bits" => network.prefix_len().to_string(),
        "type" => if network.addr().is_ipv4() { "IPv4" } else { "IPv6" }.to_owned(),
        _ => return Err(format!("unknown attribute {name:?}: use address, network or name")),
    })
}

/// Calculates with an address or its network.
fn math(operation: &str, value: &str, address: &HostAddress) -> Result<HostAddress, String> {
    let network = address.network;
    let with = |addr, prefix_len| {
        let network = IpNet::new(addr, prefix_len).map_err(|error| error.to_string())?;
        Ok(HostAddress { network, ..address.clone() })
    };
    let operation = operation.to_lowercase();
    if operation == "mask" {
        let mask_len = parse_number::<u8>(value)?.min(network.max_prefix_len());
        let masked = IpNet::new(network.addr(), mask_len).map_err(|error| error.to_string())?;
        return with(masked.network(), network.prefix_len().min(mask_len));
    }
    if !value.starts_with(['+', '-']) {
        return Err(format!("math: {value:?} needs a sign, such as \"+1\""));
    }
    let offset = parse_number::<i64>(value)? as u128;
    let result = match operation.as_str() {
        "address" => bits(network.addr()).wrapping_add(offset),
        "network" => bits(network.network()) | (offset & bits(network.hostmask())),
        _ => return Err(format!("math: unknown operation {operation:?}")),
    };
    let addr = match network {
        IpNet::V4(_) => IpAddr::V4((result as u32).into()),
        IpNet::V6(_) => IpAddr::V6(result.into()),
    };
    with(addr, network.prefix_len())
}

fn parse_number<T: std::str::FromStr>(text: &str) -> Result<T, String> {
    text.trim().parse().map_err(|_| format!("{text:?} is not a valid number"))
}

/// Parses a network, or a single address.
fn parse_network(text: &str) -> Result<Network, String> {
    text.parse::<IpAddr>().map(Network::from).or_else(|_| text.parse())
}

/// Omits the prefix length if the network has a single address.
fn network_text(network: IpNet) -> String {
    if network.prefix_len() == network.max_prefix_len() {
        network.addr().to_string()
    } else {
        network.to_string()
    }
}

fn bits(ip: IpAddr) -> u128 {
    match ip {
        IpAddr::V4(ip) => u128::from(ip.to_bits()),
        IpAddr::V6(ip) => ip.to_bits(),
    }
}
