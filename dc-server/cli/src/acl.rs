//! `acl`: manage tokens, policies, roles, auth methods and binding rules.
//!
//! The commands for all kinds of records are the same functions ([`mod@commands`]). What differs is in
//! tables ([`kinds`]): the fields of a record, the flags that set them, and how they are printed.
//!
//! ```text
//! flags ──input──▶ JSON ──▶ /v1/acl/policy ──▶ JSON ──output──▶ text
//! ```
//!
//! Flags, messages and output are those of Consul.

mod agent_token;
mod bootstrap;
mod commands;
mod expanded;
mod input;
mod kinds;
mod lists;
mod lookup;
mod output;
mod record;
mod templated_policy;

use super::CliCommand;

/// All commands of the group.
pub(super) static COMMANDS: [&[CliCommand]; 7] = [
    &[bootstrap::COMMAND, agent_token::COMMAND],
    &commands::AUTH_METHOD,
    &commands::BINDING_RULE,
    &commands::POLICY,
    &commands::ROLE,
    &commands::TOKEN,
    &templated_policy::COMMANDS,
];
