//! Finds the rules whose meaning depends on the letter case.
//!
//! Causeway ignores the case of nodes and services in policies and intentions, as the catalog does.
//! Consul does not, so a rule for `Web` has no effect on `web` there.

use std::collections::BTreeSet;

use super::record::{Record, RecordContent, RecordKind, Unsupported};

const IGNORING_CASE: [&str; 4] = ["agent", "node", "service", "session"];
const WITH_CASE: [&str; 3] = ["event", "key", "query"];

/// Describes a policy or an intention that has such names with capital letters.
pub(super) fn check(kind: RecordKind, record: &Record) -> Option<Unsupported> {
    let RecordContent::Json(body) = &record.content else { return None };
    let mut names = match kind {
        RecordKind::Policy => names_in_rules(body["Rules"].as_str()?),
        RecordKind::Intention => {
            let named = body["Sources"].as_array()?.iter().chain([body]);
            named.filter_map(|it| it["Name"].as_str()).collect()
        }
        _ => return None,
    };
    names.retain(|name| name.chars().any(char::is_uppercase));
    let names = Vec::from_iter(names).join(", ");
    let reason = format!("applies to {names} in any letter case");
    (!names.is_empty()).then(|| Unsupported { name: record.name().to_owned(), reason })
}

/// Returns the quoted texts after the resources that ignore the case, in HCL or JSON. The parser of policies
/// only returns them in lower case.
fn names_in_rules(rules: &str) -> BTreeSet<&str> {
    let (mut names, mut ignores_case) = (BTreeSet::new(), false);
    for (number, part) in rules.split('"').enumerate() {
        let word = part.split_whitespace().rfind(|it| it.len() > 1).unwrap_or_default();
        match word.trim_end_matches("_prefix") {
            resource if IGNORING_CASE.contains(&resource) => ignores_case = true,
            resource if WITH_CASE.contains(&resource) => ignores_case = false,
            _ => names.extend((ignores_case && number % 2 == 1).then_some(part)),
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn reason(kind: RecordKind, body: &serde_json::Value) -> Option<String> {
        let record = Record::parse(kind, body, 0).unwrap().unwrap();
        check(kind, &record).map(|it| it.reason)
    }

    #[test]
    fn capital_letters_are_reported_for_services_but_not_for_keys() {
        let expected = Some("applies to Web in any letter case".to_owned());
        for rules in [
            r#"service_prefix "Web" { policy = "write" } key "App" { policy = "read" }"#,
            r#"{"key": {"App": {"policy": "read"}}, "service": {"Web": {"policy": "write"}}}"#,
        ] {
            let policy = json!({ "ID": "1", "Name": "p", "Rules": rules });
            assert_eq!(reason(RecordKind::Policy, &policy), expected);
        }
        for (source, expected) in [("Web", expected), ("web", None)] {
            let sources = json!([{ "Name": source, "Action": "allow" }]);
            let entry = json!({ "Kind": "service-intentions", "Name": "db", "Sources": sources });
            assert_eq!(reason(RecordKind::Intention, &entry), expected);
        }
    }
}
