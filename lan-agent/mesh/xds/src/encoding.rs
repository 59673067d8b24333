//! Converts values to Envoy's messages.

use std::{net::SocketAddr, time::Duration};

use api::json_record::timeout::NO_TIMEOUT;

use crate::messages::{
    Address, AggregatedConfigSource, Any, ApiVersion, ConfigSource, Named, Pipe, ProtoDuration,
    SocketAddress, Struct, StructValue,
};

pub(crate) fn pack<M: Named>(message: &M) -> Option<Any> {
    Some(Any { type_url: M::TYPE_URL.to_owned(), value: message.encode_to_vec().into() })
}

/// In Envoy, zero turns a timeout off.
pub(crate) fn duration(time: Duration) -> ProtoDuration {
    if time == NO_TIMEOUT {
        return ProtoDuration::default();
    }
    let seconds = i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
    ProtoDuration { seconds, nanos: time.subsec_nanos().cast_signed() }
}

pub(crate) fn socket_address(addr: SocketAddr) -> Address {
    let socket = SocketAddress {
        address: addr.ip().to_string(),
        port_value: Some(addr.port().into()),
        ipv4_compat: false,
    };
    Address { socket_address: Some(socket), ..Address::default() }
}

/// Like [`socket_address`], but `[::]` includes IPv4.
pub(crate) fn dual_address(addr: SocketAddr) -> Address {
    let mut address = socket_address(addr);
    address.socket_address.get_or_insert_default().ipv4_compat =
        addr.is_ipv6() && addr.ip().is_unspecified();
    address
}

/// A Unix socket. `mode` is 0 for the default.
pub(crate) fn pipe_address(path: &str, mode: u32) -> Address {
    Address { pipe: Some(Pipe { path: path.to_owned(), mode }), ..Address::default() }
}

pub(crate) fn struct_of(key: &str, value: &str) -> Struct {
    let value = StructValue { string_value: Some(value.to_owned()), ..StructValue::default() };
    Struct { fields: [(key.to_owned(), value)].into() }
}

/// Tells Envoy to get a resource from the stream that it already has.
pub(crate) fn from_stream() -> Option<ConfigSource> {
    Some(ConfigSource {
        ads: Some(AggregatedConfigSource {}),
        resource_api_version: ApiVersion::V3.into(),
    })
}
