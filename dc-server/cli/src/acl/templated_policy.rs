//! `acl templated-policy list|read|preview`, and files with templated policies:
//!
//! ```text
//! TemplatedPolicy "builtin/service" {
//!   Name = "web"
//! }
//! ```

use anyhow::{bail, ensure};
use serde_json::{Map, Value, json};

use super::{kinds, lists, output};
use crate::{
    CliCommand, FORMAT, Invocation, JSON_INDENT,
    api_client::ApiClient,
    config_text,
    flags::Flag,
    response::{self, ReadResponse, capitalized, text},
    settings_file, usage_error,
};

const NAME: Flag = Flag::new("name=name", "Name, such as builtin/service.");

pub(super) static COMMANDS: [CliCommand; 3] = [
    CliCommand {
        name: "acl templated-policy list",
        about: "List all templated policies",
        help: "Lists the names of all templated policies.\n\n    $ % acl templated-policy list",
        flags: flags![FORMAT],
        ..CliCommand::for_datacenter(list)
    },
    CliCommand {
        name: "acl templated-policy read",
        about: "Show a templated policy and its variables",
        usage: "-name NAME [options]",
        help: "Shows the variables of a templated policy, and its rules with -meta.\n\n    \
               $ % acl templated-policy read -name builtin/service",
        flags: flags! {
            NAME,
            "meta" => "Show description, schema and rules.",
            FORMAT,
        },
        ..CliCommand::for_datacenter(read)
    },
    CliCommand {
        name: "acl templated-policy preview",
        about: "Show the policy that a template creates",
        usage: "-name NAME [-var NAME:VALUE] [options]",
        help: "Shows the policy that a templated policy creates.\n\n    \
               $ % acl templated-policy preview -name builtin/service -var name:web",
        flags: flags! {
            NAME,
            lists::VARIABLE,
            "file=path" => "HCL or JSON file with a templated policy and its variables.",
            FORMAT,
        },
        ..CliCommand::for_datacenter(preview)
    },
];

fn list(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let policies: Map<String, Value> =
        call.get_json("/v1/acl/templated-policies", &[], "Error listing templated policies")?;
    let mut names: Vec<&str> = policies.keys().map(String::as_str).collect();
    names.sort();
    if call.wants_json()? {
        call.print_indented(&policies, JSON_INDENT)
    } else {
        call.print(names.join("\n"))
    }
}

fn read(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let name = call.required_flag("name")?;
    let path = format!("/v1/acl/templated-policy/name/{name}");
    let policy: Value =
        call.get_json(&path, &[], format!("Error reading templated policy {name:?}"))?;
    if call.wants_json()? {
        return call.print_indented(&policy, JSON_INDENT);
    }
    let with_metadata = call.args.is_set("meta");
    let mut lines = vec![format!("Name:            {name}")];
    if with_metadata {
        lines.push(format!("Description:     {}", text(&policy, "Description")));
    }
    let schema = text(&policy, "Schema").trim();
    let variables = variables(schema);
    let none = if variables.is_empty() { " None" } else { "" };
    lines.push(format!("Input variables:{none}"));
    let mut example = format!("\t{} acl token create -templated-policy {name}", call.program);
    for (name, description) in variables {
        example.push_str(&format!(" -var {}:VALUE", name.to_lowercase()));
        lines.push(format!("\t{name}: {description}"));
    }
    lines.extend(["Example usage:".to_owned(), example]);
    if with_metadata {
        if !schema.is_empty() {
            lines.push(format!("Schema:\n{schema}"));
        }
        lines.push(format!("Raw Template:\n{}", text(&policy, "Template").trim()));
    }
    call.print(lines.join("\n"))
}

fn preview(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let (name, variables) = match call.args.value("file") {
        Some(_) if call.args.value("name").is_some() => {
            bail!(usage_error("-file cannot be combined with -name."));
        }
        Some(path) => match read_file(path)?.as_slice() {
            [one] => (text(one, "TemplateName").to_owned(), one["TemplateVariables"].clone()),
            _ => bail!("{path}: expected one templated policy"),
        },
        None => {
            (call.required_flag("name")?.to_owned(), json!(lists::variables(call.args, "var")?))
        }
    };
    let policy = render(&mut call.client()?, &name, &variables)?;
    output::print(call, &kinds::POLICY, &policy)
}

/// Returns the policy that a templated policy creates.
pub(super) fn render(
    client: &mut ApiClient,
    name: &str,
    variables: &Value,
) -> anyhow::Result<Value> {
    client
        .post(&format!("/v1/acl/templated-policy/preview/{name}"), variables.to_string())
        .read_json(format!("Error generating the policy of {name:?}"))
}

/// Returns names and descriptions of the variables in the JSON schema of a templated policy.
fn variables(schema: &str) -> Vec<(String, String)> {
    let schema: Value = serde_json::from_str(schema).unwrap_or_default();
    let properties = schema["properties"].as_object().into_iter().flatten();
    let variables = properties.map(|(name, property)| {
        let is_required = response::list(&schema, "required").contains(&json!(name));
        let requirement = if is_required { "Required" } else { "Optional" };
        let kind = capitalized(text(property, "type"));
        (capitalized(name), format!("{kind} - {requirement}"))
    });
    variables.collect()
}

/// Reads templated policies from an HCL or JSON file.
pub(super) fn read_file(path: &str) -> anyhow::Result<Vec<Value>> {
    let content: Value = settings_file::read(path)?;
    let blocks = &content["TemplatedPolicy"];
    ensure!(!blocks.is_null(), "{path}: expected TemplatedPolicy \"name\" {{ ... }}");
    let policies = config_text::blocks(blocks).iter().filter_map(Value::as_object).flatten();
    let policies = policies
        .map(|(name, variables)| json!({ "TemplateName": name, "TemplateVariables": variables }));
    Ok(policies.collect())
}
