//! The protocol of a service in the mesh. Routes, and intentions for requests, need one of HTTP.

use serde::{Deserialize, Serialize};

primitives::named_enum! {
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    pub enum Protocol {
        #[default]
        Tcp = "tcp",
        Http = "http",
        Http2 = "http2",
        Grpc = "grpc",
    }
}

impl Protocol {
    /// Reads a setting, in any letter case.
    pub fn parse(text: &str) -> Result<Self, String> {
        let name = text.to_ascii_lowercase();
        Self::from_name(&name).ok_or_else(|| match &*name {
            "udp" => "UDP is not supported in the service mesh".to_owned(),
            _ => format!("unknown protocol {text:?}: use tcp, http, http2 or grpc"),
        })
    }

    pub fn is_http(self) -> bool {
        self != Self::Tcp
    }

    pub fn is_http2(self) -> bool {
        matches!(self, Self::Http2 | Self::Grpc)
    }
}
