//! Finds the rules whose meaning depends on the letter case.
//!
//! Causeway ignores the case of nodes and services in policies and intentions, as the catalog does.
//! Consul does not, so a rule for `Web` has no effect on `web` there.

use api::acl_record::rules;

use super::record::{Record, RecordContent, RecordKind, Unsupported};

/// Describes a policy or an intention that has such names with capital letters.
pub(super) fn check(kind: RecordKind, record: &Record) -> Option<Unsupported> {
    let RecordContent::Json(body) = &record.content else { return None };
    let names = match kind {
        RecordKind::Policy => rules::parse(body["Rules"].as_str()?).ok()?.folded_names,
        RecordKind::Intention => {
            let named = body["Sources"].as_array()?.iter().chain([body]);
            let names = named.filter_map(|it| it["Name"].as_str());
            names.filter(|name| name.chars().any(char::is_uppercase)).map(str::to_owned).collect()
        }
        _ => return None,
    };
    let names = Vec::from_iter(names).join(", ");
    let reason = format!("applies to {names} in any letter case");
    (!names.is_empty()).then(|| Unsupported { name: record.name().to_owned(), reason })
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
            "# A 19\" rack.\nservice \"Web\" { policy = \"write\" }",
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
