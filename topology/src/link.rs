//! Network impairments between two datacenters: latency, jitter, loss, bandwidth and MTU. Used by
//! topology plans, drills and the relay that applies them.

use std::{fmt, time::Duration};

use primitives::duration;
use serde::{Deserialize, Serialize};

use crate::document::{DocumentError, DocumentSection};

/// Longest latency: more than a satellite link between any two places on Earth.
pub const LATENCY_MAX: Duration = Duration::from_secs(5);

/// QUIC needs packets of this length with IPv4. A link with a smaller MTU is as good as cut.
const MTU_MIN: f64 = 1228.0;

/// Keys that describe a link in a document.
pub const LINK_KEYS: [&str; 6] = ["latency", "jitter", "loss", "bandwidth", "mtu", "cut"];

/// Impairments of one direction of a link. The default is none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkQuality {
    /// Minimum latency.
    pub latency: Duration,
    /// Maximum additional latency. Packets are never reordered.
    pub jitter: Duration,
    /// Packet loss in packets per million.
    pub lost_per_million: u32,
    /// Bandwidth limit; `None` is unlimited.
    pub bits_per_second: Option<u64>,
    /// Longer IP packets are lost without a notice; `None` is unlimited.
    pub mtu: Option<u16>,
    /// Whether all packets are lost.
    pub cut: bool,
}

impl LinkQuality {
    /// A link that loses all packets.
    pub const CUT: Self = Self {
        latency: Duration::ZERO,
        jitter: Duration::ZERO,
        lost_per_million: 0,
        bits_per_second: None,
        mtu: None,
        cut: true,
    };

    pub fn is_unimpaired(&self) -> bool {
        *self == Self::default()
    }

    /// Applies the [`LINK_KEYS`] of a section; keys that are missing keep their value in `self`.
    ///
    /// `latency` and `jitter` are durations, `loss` is a percentage, `bandwidth` is a string such
    /// as `100mbit`.
    pub fn with_overrides(self, section: &DocumentSection<'_, '_>) -> Result<Self, DocumentError> {
        let times = Duration::ZERO..=LATENCY_MAX;
        let loss = section.number("loss", 0.0..=100.0)?;
        let mtu = section.number("mtu", MTU_MIN..=u16::MAX.into())?;
        let bandwidth = section.optional_text("bandwidth")?;
        let bandwidth = bandwidth.map(|text| {
            let expected = "must be a rate such as 512kbit, 100mbit or 1gbit";
            parse_rate(text).ok_or_else(|| section.error("bandwidth", expected))
        });
        Ok(Self {
            latency: section.duration("latency", times.clone())?.unwrap_or(self.latency),
            jitter: section.duration("jitter", times)?.unwrap_or(self.jitter),
            lost_per_million: loss.map_or(self.lost_per_million, |loss| (loss * 10_000.0) as u32),
            bits_per_second: bandwidth.transpose()?.or(self.bits_per_second),
            mtu: mtu.map(|mtu| mtu as u16).or(self.mtu),
            cut: if section.has("cut") { section.flag("cut")? } else { self.cut },
        })
    }
}

/// Parses a rate in bits per second.
fn parse_rate(text: &str) -> Option<u64> {
    let digits = text.find(|c: char| !c.is_ascii_digit())?;
    let (number, unit) = text.split_at(digits);
    let unit = match unit {
        "kbit" => 1_000,
        "mbit" => 1_000_000,
        "gbit" => 1_000_000_000,
        _ => return None,
    };
    number.parse::<u64>().ok()?.checked_mul(unit).filter(|rate| *rate > 0)
}

/// Formats a rate with the largest unit that gives a whole number, such as `100mbit`.
pub fn format_rate(bits: u64) -> String {
    match bits {
        bits if bits.is_multiple_of(1_000_000_000) => format!("{}gbit", bits / 1_000_000_000),
        bits if bits.is_multiple_of(1_000_000) => format!("{}mbit", bits / 1_000_000),
        bits => format!("{}kbit", bits / 1_000),
    }
}

impl fmt::Display for LinkQuality {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.cut {
            return f.write_str("cut");
        }
        let mut parts = Vec::new();
        if !self.latency.is_zero() || !self.jitter.is_zero() {
            let jitter = if self.jitter.is_zero() {
                String::new()
            } else {
                format!(" +{}", duration::format(self.jitter))
            };
            parts.push(format!("{}{jitter}", duration::format(self.latency)));
        }
        if self.lost_per_million > 0 {
            parts.push(format!("{} % loss", f64::from(self.lost_per_million) / 10_000.0));
        }
        parts.extend(self.bits_per_second.map(format_rate));
        parts.extend(self.mtu.map(|mtu| format!("MTU {mtu}")));
        f.write_str(if parts.is_empty() { "direct".to_owned() } else { parts.join(", ") }.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::document;

    fn read(text: &str) -> Result<LinkQuality, String> {
        document::read(text, |root| LinkQuality::default().with_overrides(root))
            .map_err(|it| it.to_string())
    }

    #[test]
    fn link_quality_is_displayed() {
        let text = "latency = '40ms'\njitter = '2ms'\nloss = 0.5\nbandwidth = '100mbit'";
        assert_eq!(read(text).unwrap().to_string(), "40ms +2ms, 0.5 % loss, 100mbit");
        assert_eq!(read("mtu = 1280").unwrap().to_string(), "MTU 1280");
        assert_eq!(read("").unwrap().to_string(), "direct");
        assert_eq!(read("cut = true").unwrap(), LinkQuality::CUT);
    }

    #[test]
    fn omitted_keys_keep_their_values() {
        let slow = read("latency = '1s'").unwrap();
        let both = document::read("loss = 1", |root| slow.with_overrides(root)).unwrap();
        assert_eq!(both.to_string(), "1s, 1 % loss");
    }

    #[test]
    fn rates_need_a_unit() {
        for wrong in ["100", "mbit", "0mbit", "1tbit", "99999999999gbit"] {
            let message = read(&format!("bandwidth = '{wrong}'")).unwrap_err();
            assert!(message.starts_with("line 1: bandwidth: must be a rate such as"), "{message}");
        }
    }
}
