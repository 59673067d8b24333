//! The finding of an agent that cannot get a report from any server.

use answers::failure::Failure;

use crate::{Finding, State, Step};

const NO_TOKENS: &str =
    "All applications that use these servers: no token can be checked, so their requests fail.";
const CACHES: &str = "Client agents answer lookups from their caches.";

pub(crate) fn find(dc: &str, failure: Failure, reason: &str) -> Finding {
    let evidence = vec![format!("{}.", reason.trim_end_matches('.'))];
    let finding = Finding { state: State::Critical, evidence, ..Finding::default() };
    match failure {
        Failure::UnreplicatedTokens => no_tokens(dc, finding),
        Failure::RebuiltWithoutTokens => rebuilt_without_tokens(dc, finding),
        Failure::Rebuilt => token_lost(dc, finding),
        _ => no_servers(dc, finding),
    }
}

fn rebuilt_without_tokens(dc: &str, mut finding: Finding) -> Finding {
    finding
        .evidence
        .push("Any datacenter with a leader can send them, usually within seconds.".to_owned());
    Finding {
        code: "rebuilt-without-tokens",
        title: format!("{dc} was rebuilt, and has no tokens yet"),
        affected: vec![NO_TOKENS.to_owned()],
        traffic: vec![CACHES.to_owned()],
        action: vec![
            Step::say(
                "Start another datacenter, or repair the WAN. The logs of these servers say why a join has failed.",
            ),
            Step::say(
                "If all other datacenters are lost for good, see “Rebuild a lost datacenter” in docs/failover/lost-datacenter.md.",
            ),
        ],
        ..finding
    }
}

fn token_lost(dc: &str, finding: Finding) -> Finding {
    Finding {
        code: "token-lost",
        title: format!("{dc} was rebuilt, and does not know this token"),
        affected: vec![
            "Applications that use the data or the tokens of the lost servers.".to_owned(),
        ],
        traffic: vec![CACHES.to_owned()],
        action: vec![
            Step::say("Restore the last backup with a global token."),
            Step::run("In a single datacenter, create one with", "causeway acl bootstrap"),
        ],
        ..finding
    }
}

/// The servers know why they cannot join, but cannot check whether the caller may read that.
fn no_tokens(dc: &str, mut finding: Finding) -> Finding {
    finding
        .evidence
        .push("The usual cause is that the servers cannot join the WAN pool.".to_owned());
    Finding {
        code: "no-tokens",
        title: format!("The servers of {dc} have no tokens from the primary datacenter"),
        affected: vec![NO_TOKENS.to_owned()],
        traffic: vec!["Lookups cannot fail over from or to these servers.".to_owned()],
        action: vec![
            Step::run(
                "For the address and the cause, search the logs of these servers for",
                "WAN join failed",
            ),
            Step::say("Check retry_join_wan, the certificates and UDP port 8302."),
            Step::say(
                "Do not promote this datacenter while the primary still runs: that would create a second primary.",
            ),
        ],
        ..finding
    }
}

fn no_servers(dc: &str, finding: Finding) -> Finding {
    let traffic = "If this agent reaches fallback servers in another datacenter, they answer its lookups, and failover \
                   policies still apply. Otherwise it answers from its cache.";
    Finding {
        code: "no-servers",
        title: format!("This agent reaches no server of {dc}"),
        affected: vec!["Applications that use this agent: their writes fail.".to_owned()],
        traffic: vec![traffic.to_owned()],
        action: vec![
            Step::say(format!(
                "Check the servers of {dc}, and the network between them and this agent (port 8300)."
            )),
            Step::say(
                "An agent in another datacenter can tell whether the whole datacenter is lost.",
            ),
        ],
        ..finding
    }
}
