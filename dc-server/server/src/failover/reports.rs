//! What operators see of the decisions. No lookup depends on these modules.
//!
//! | module | question |
//! | --- | --- |
//! | `moves` | What has just moved? The log, the timeline and the metrics |
//! | `share_log` | How were the lookups divided during the last hour? |
//! | `forecast` | Where do lookups go now, what does their return wait for, and where would they go after a loss? |
//! | `explain` | The same for all datacenters: the request of `failover explain` and `failover status` |
//! | `affected` | Which services may have a problem? |
//! | `lookups` | What do the callers of these services get? |
//! | `unknown_targets` | Which policies name a datacenter that does not exist? |
//! | `readiness` | Can a datacenter be lost now? |

pub(crate) mod affected;
pub(crate) mod explain;
pub mod forecast;
pub(crate) mod lookups;
pub(super) mod moves;
pub mod readiness;
pub(super) mod share_log;
mod unknown_targets;
