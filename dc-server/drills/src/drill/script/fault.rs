//! Faults that a step of a drill injects.

use std::{fmt, ops::RangeInclusive, time::Duration};

use topology::{
    document::{DocumentError, DocumentSection},
    link::{self, LinkQuality},
};

use super::{NodeSelector, ScriptContext, all_names, linkable_names};
use crate::{
    processes::faults::{FaultKind, FaultScope},
    wording::join,
};

/// How many times a link fault can be repeated in one step.
const FLAP_COUNTS: RangeInclusive<u16> = 1..=100;

/// Allowed duration of each phase of a flapping link.
const FLAP_DURATIONS: RangeInclusive<Duration> =
    Duration::from_millis(100)..=Duration::from_secs(60);

/// Returns the kind of fault that a key names.
pub(super) fn parse_kind(
    section: &DocumentSection<'_, '_>,
    key: &str,
) -> Result<&'static FaultKind, DocumentError> {
    let name = section.text(key)?;
    FaultKind::named(name)
        .map_err(|all| section.error(key, format!("unknown fault {name:?}; available: {all}")))
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DrillFault {
    /// A fault in nodes.
    Nodes {
        kind: &'static FaultKind,
        /// Empty for faults that affect all nodes.
        nodes: Vec<NodeSelector>,
    },
    /// A fault in links between nodes.
    Link {
        kind: &'static FaultKind,
        from: Vec<NodeSelector>,
        to: Vec<NodeSelector>,
        /// Whether the opposite direction is affected, too.
        both: bool,
        quality: LinkQuality,
        /// `None`: the fault is permanent.
        flapping: Option<Flapping>,
    },
}

/// A repeated link fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flapping {
    pub times: u16,
    /// Duration of each fault.
    pub down: Duration,
    /// Pause between faults.
    pub up: Duration,
}

impl DrillFault {
    pub(super) fn parse(
        section: &DocumentSection<'_, '_>,
        context: ScriptContext<'_>,
    ) -> Result<Self, DocumentError> {
        let kind = parse_kind(section, "break")?;
        match kind.scope {
            FaultScope::Links => Self::parse_link(kind, section, context),
            FaultScope::Federation => {
                section.check_keys(&["break"])?;
                Ok(Self::Nodes { kind, nodes: Vec::new() })
            }
            FaultScope::Nodes | FaultScope::EachNode | FaultScope::EachOutdatedNode => {
                section.check_keys(&["break", "nodes"])?;
                let nodes = NodeSelector::parse_all(section, "nodes", context, all_names)?;
                Ok(Self::Nodes { kind, nodes })
            }
        }
    }

    fn parse_link(
        kind: &'static FaultKind,
        section: &DocumentSection<'_, '_>,
        context: ScriptContext<'_>,
    ) -> Result<Self, DocumentError> {
        let keys = ["break", "between", "and", "from", "to", "times", "down", "up"];
        section.check_keys(&keys.into_iter().chain(link::LINK_KEYS).collect::<Vec<_>>())?;
        let quality = LinkQuality::default().with_overrides(section)?;
        if quality == LinkQuality::default() {
            let reason = "has no effect: add cut = true, latency, jitter, loss, bandwidth or mtu";
            return Err(section.error("break", reason));
        }
        let both = section.has("between");
        let [from, to] = if both { ["between", "and"] } else { ["from", "to"] };
        let phase = |key| {
            let reason = "is missing: specify the duration of each repetition";
            section.duration(key, FLAP_DURATIONS)?.ok_or_else(|| section.error(key, reason))
        };
        let flapping = match section.count("times", FLAP_COUNTS)? {
            None => None,
            Some(times) => Some(Flapping { times, down: phase("down")?, up: phase("up")? }),
        };
        Ok(Self::Link {
            kind,
            from: NodeSelector::parse_all(section, from, context, linkable_names)?,
            to: NodeSelector::parse_all(section, to, context, linkable_names)?,
            both,
            quality,
            flapping,
        })
    }

    pub fn kind(&self) -> &'static FaultKind {
        match self {
            Self::Nodes { kind, .. } | Self::Link { kind, .. } => kind,
        }
    }

    /// Returns the selectors of the nodes, or of both ends of the links.
    pub fn selectors(&self) -> impl Iterator<Item = &NodeSelector> {
        let (first, second): (&[NodeSelector], &[NodeSelector]) = match self {
            Self::Nodes { nodes, .. } => (nodes, &[]),
            Self::Link { from, to, .. } => (from, to),
        };
        first.iter().chain(second)
    }

    /// Whether packets still get through the affected links.
    pub fn is_partial(&self) -> bool {
        matches!(self, Self::Link { quality, .. } if !quality.cut)
    }

    /// Whether links within a datacenter are affected.
    pub fn is_within_datacenter(&self) -> bool {
        let Self::Link { from, to, .. } = self else { return false };
        from.iter().any(|one| to.iter().any(|other| one.dc == other.dc))
    }
}

/// Describes the fault, such as `kill dc2` or `link dc1 - dc2: cut`.
impl fmt::Display for DrillFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nodes { kind, nodes } if nodes.is_empty() => write!(f, "{kind}"),
            Self::Nodes { kind, nodes } => write!(f, "{kind} {}", join(nodes, ", ")),
            Self::Link { kind, from, to, both, quality, flapping } => {
                let arrow = if *both { "-" } else { "->" };
                write!(f, "{kind} {} {arrow} {}: {quality}", join(from, ", "), join(to, ", "))?;
                match flapping {
                    Some(flapping) => write!(f, ", {} times", flapping.times),
                    None => Ok(()),
                }
            }
        }
    }
}
