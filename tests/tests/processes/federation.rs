//! Several datacenters: requests between them, their shared state, and the loss of one of them.

mod actions;
mod config_entries;
mod degraded_datacenter;
mod detour;
mod diagnose;
mod forwarded_answers;
mod gateways;
mod joining_tokens;
mod mirrors;
mod multi_datacenter_lookups;
mod name_conflicts;
mod primary_features;
mod promotion;
mod rebuild_evidence;
mod rebuilt_primary;
mod removal;
mod status;
mod wan_addresses;
