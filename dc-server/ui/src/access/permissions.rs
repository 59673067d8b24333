//! What a token permits: the combined rules of all its policies, and where they come from.

use maud::{Markup, html};
use serde_json::Value;

use super::{RecordKind, text};
use crate::document::{Context, problem, table};

pub(super) async fn of_token(cx: &Context<'_>, dc: &str, id: &str) -> Markup {
    let url = RecordKind::Token.record(id).with("expanded", "true");
    let token: Result<Option<Value>, _> = cx.api.read_latest(dc, url).await;
    html! {
        section aria-labelledby="permissions" {
            h2 #permissions { "Effective permissions" }
            (match &token {
                Ok(token) => show(cx, dc, token.as_ref().unwrap_or(&Value::Null)),
                Err(error) => problem(cx, error),
            })
        }
    }
}

/// `token` is an expanded one.
fn show(cx: &Context<'_>, dc: &str, token: &Value) -> Markup {
    let list = |field: &str| token[field].as_array().map_or(&[][..], Vec::as_slice);
    let rules = list("EffectiveRules");
    let policies = list("ExpandedPolicies");
    let default = match text(token, "AgentACLDefaultPolicy") {
        "deny" => "denied",
        _ => "allowed",
    };
    html! {
        p { "The most specific rule applies. What no rule mentions is " (default) " by the default policy." }
        @if !rules.is_empty() {
            (table(rules, &[
                ("Resource", &|rule| html! { (text(rule, "Resource")) }),
                ("Names", &|rule| html! { (names(rule)) }),
                ("Permission", &|rule| html! { (text(rule, "Rule")) }),
            ]))
        }
        @for (nth, policy) in policies.iter().enumerate() {
            details id={ "policy-" (nth) } {
                // Policies of identities are not stored, and have no readable name.
                @let is_stored = policy["ModifyIndex"] != 0;
                summary { "Rules of " (text(policy, if is_stored { "Name" } else { "Description" })) }
                pre { (text(policy, "Rules")) }
                @if is_stored {
                    p { a href=(RecordKind::Policy.page(cx, dc, text(policy, "ID"))) { "Change this policy" } }
                }
            }
        }
    }
}

fn names(rule: &Value) -> Markup {
    html! {
        @match (text(rule, "Match"), text(rule, "Name")) {
            ("exact", name) => code { (name) },
            ("prefix", prefix) if !prefix.is_empty() => { "all that begin with " code { (prefix) } },
            _ => "all",
        }
    }
}
