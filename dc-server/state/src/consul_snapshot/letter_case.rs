//! Finds the rules whose meaning depends on the letter case.
//!
//! Causeway ignores the case of nodes and services in policies and intentions, as the catalog does.
//! Consul does not, so a rule for `Web` has no effect on `web` there.

use api::acl_record::rules;
use serde_json::Value;

/// Lists such names with capital letters in a policy or an entry with intentions; `None` if there are none.
pub fn capitalized_names(record: &Value) -> Option<String> {
    let names = match record["Rules"].as_str() {
        Some(text) => rules::parse(text).ok()?.folded_names,
        None => {
            let named = record["Sources"].as_array()?.iter().chain([record]);
            let names = named.filter_map(|it| it["Name"].as_str());
            names.filter(|name| name.chars().any(char::is_uppercase)).map(str::to_owned).collect()
        }
    };
    (!names.is_empty()).then(|| Vec::from_iter(names).join(", "))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn capital_letters_are_reported_for_services_but_not_for_keys() {
        for rules in [
            r#"service_prefix "Web" { policy = "write" } key "App" { policy = "read" }"#,
            "# A 19\" rack.\nservice \"Web\" { policy = \"write\" }",
            r#"{"key": {"App": {"policy": "read"}}, "service": {"Web": {"policy": "write"}}}"#,
        ] {
            let policy = json!({ "ID": "1", "Name": "p", "Rules": rules });
            assert_eq!(capitalized_names(&policy).as_deref(), Some("Web"));
        }
        for (source, expected) in [("Web", Some("Web")), ("web", None)] {
            let sources = json!([{ "Name": source, "Action": "allow" }]);
            let entry = json!({ "Kind": "service-intentions", "Name": "db", "Sources": sources });
            assert_eq!(capitalized_names(&entry).as_deref(), expected);
        }
    }
}
