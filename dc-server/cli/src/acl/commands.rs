//! `create`, `read`, `update`, `delete` and `list` for all kinds of ACL records.

use anyhow::ensure;
use serde_json::{Map, Value, json};

use super::{
    expanded,
    input::{self, WriteCommand},
    kinds,
    lookup::{self, Selection},
    output,
    record::RecordKind,
};
use crate::{
    CliCommand, FORMAT, Invocation,
    flags::Flag,
    response::{ReadResponse, text},
};

const METADATA: Flag = Flag::new("meta", "Show indexes and hashes as well.");
const NO_MERGE: Flag =
    Flag::new("no-merge", "Reset all fields that are not given instead of keeping them.");

/// Defines the commands of a kind: its name in commands, in a sentence and in the plural, an example
/// that selects a record, and usage and help of `create` and `update`.
macro_rules! record_commands {
    (
        $kind:ident, $noun:literal, $one:literal, $many:literal, $example:literal,
        create: $create_usage:literal, $create_help:literal,
        update: $update_help:literal $(,)?
    ) => {
        [
            CliCommand {
                name: concat!("acl ", $noun, " create"),
                about: concat!("Create ", $one),
                usage: $create_usage,
                help: $create_help,
                flags: || write_flags(&kinds::$kind, WriteCommand::Create),
                ..CliCommand::for_datacenter(|call| create(call, &kinds::$kind))
            },
            CliCommand {
                name: concat!("acl ", $noun, " read"),
                about: concat!("Show ", $one),
                help: concat!("Shows ", $one, ".\n\n    $ % acl ", $noun, " read ", $example),
                flags: || read_flags(&kinds::$kind),
                ..CliCommand::for_datacenter(|call| read(call, &kinds::$kind))
            },
            CliCommand {
                name: concat!("acl ", $noun, " update"),
                about: concat!("Change ", $one),
                help: $update_help,
                flags: || write_flags(&kinds::$kind, WriteCommand::Update),
                ..CliCommand::for_datacenter(|call| update(call, &kinds::$kind))
            },
            CliCommand {
                name: concat!("acl ", $noun, " delete"),
                about: concat!("Delete ", $one),
                help: concat!("Deletes ", $one, ".\n\n    $ % acl ", $noun, " delete ", $example),
                flags: || kinds::$kind.lookup.flags().to_vec(),
                ..CliCommand::for_datacenter(|call| delete(call, &kinds::$kind))
            },
            CliCommand {
                name: concat!("acl ", $noun, " list"),
                about: concat!("List all ", $many),
                help: concat!("Lists all ", $many, ".\n\n    $ % acl ", $noun, " list"),
                flags: flags![METADATA, FORMAT],
                ..CliCommand::for_datacenter(|call| list(call, &kinds::$kind))
            },
        ]
    };
}

pub(super) static POLICY: [CliCommand; 5] = record_commands!(
    POLICY, "policy", "a policy", "policies", "-name node-read",
    create: "-name NAME [options]",
    "Creates a policy from rules in HCL or JSON.\n\n    \
     $ % acl policy create -name operators -rules 'operator = \"write\"'\n    \
     $ % acl policy create -name web -rules @web.hcl -valid-datacenter dc1",
    update: "Changes the given fields of a policy.\n\n    \
             $ % acl policy update -name web -rules @web.hcl\n\n\
             Rename a policy:\n\n    \
             $ % acl policy update -id 35b8 -name frontend",
);

pub(super) static ROLE: [CliCommand; 5] = record_commands!(
    ROLE, "role", "a role", "roles", "-name crawler",
    create: "-name NAME [options]",
    "Creates a role, which grants its policies and identities to all tokens that have it.\n\n    \
     $ % acl role create -name web -policy-name kv-read -service-identity web",
    update: "Changes the given fields of a role. Policies and identities are added to the existing\n\
             ones.\n\n    \
             $ % acl role update -name crawler -policy-name node-read\n\n\
             Replace all policies:\n\n    \
             $ % acl role update -name crawler -replace-policy-name node-read",
);

pub(super) static TOKEN: [CliCommand; 6] = {
    let [create, read, update, delete, list] = record_commands!(
        TOKEN, "token", "a token", "tokens", "-accessor-id 986193",
        create: "[options]",
        "Creates a token and prints its secret ID, which clients send to the agent.\n\n    \
         $ % acl token create -description \"web servers\" -policy-name web\n    \
         $ % acl token create -service-identity web:dc1,dc2 -expires-ttl 12h\n    \
         $ % acl token create -templated-policy builtin/service -var name:web",
        update: "Changes the given fields of a token. Policies, roles and identities replace those of\n\
                 the same kind.\n\n    \
                 $ % acl token update -accessor-id 986193 -description \"web servers\"\n\n\
                 Add a policy:\n\n    \
                 $ % acl token update -accessor-id 986193 -append-policy-name node-read",
    );
    [create, read, update, delete, list, CLONE]
};

pub(super) static AUTH_METHOD: [CliCommand; 5] = record_commands!(
    AUTH_METHOD, "auth-method", "an auth method", "auth methods", "-name minikube",
    create: "-name NAME -type TYPE [options]",
    "Creates an auth method, with which the login command exchanges tokens of another system\n\
     for ACL tokens.\n\n    \
     $ % acl auth-method create -name ci -type jwt -config @jwt.json\n    \
     $ % acl auth-method create -name minikube -type kubernetes \\\n        \
     -kubernetes-host https://192.0.2.42:8443 -kubernetes-ca-cert @ca.crt \\\n        \
     -kubernetes-service-account-jwt @reviewer.jwt",
    update: "Changes the given fields of an auth method.\n\n    \
             $ % acl auth-method update -name minikube -max-token-ttl 1h",
);

pub(super) static BINDING_RULE: [CliCommand; 5] = record_commands!(
    BINDING_RULE, "binding-rule", "a binding rule", "binding rules", "-id 0ec1bd",
    create: "-method NAME -bind-name NAME [options]",
    "Creates a binding rule, which decides what the tokens of an auth method permit.\n\n    \
     $ % acl binding-rule create -method minikube -bind-type service \\\n        \
     -bind-name 'k8s-${serviceaccount.name}' \\\n        \
     -selector 'serviceaccount.namespace==default'",
    update: "Changes the given fields of a binding rule.\n\n    \
             $ % acl binding-rule update -id 0ec1bd -selector 'serviceaccount.name!=vault'",
);

const CLONE: CliCommand = CliCommand {
    name: "acl token clone",
    about: "Create a copy of a token",
    usage: "-accessor-id ID [options]",
    help: "Creates a token with the same policies, roles and identities.\n\n    \
           $ % acl token clone -accessor-id 986193 -description \"web servers in dc2\"",
    flags: || {
        let description = Flag::new("description=text", "Description of the new token.");
        [kinds::TOKEN.lookup.flags(), &[description, METADATA, FORMAT]].concat()
    },
    ..CliCommand::for_datacenter(clone)
};

fn write_flags(kind: &RecordKind, command: WriteCommand) -> Vec<Flag> {
    let mut flags = input::flags(kind, command);
    if command == WriteCommand::Update {
        let mut selecting = kind.lookup.flags().to_vec();
        selecting.retain(|flag| flags.iter().all(|other| other.name != flag.name));
        flags.extend(selecting);
        flags.push(NO_MERGE);
    }
    flags.extend([METADATA, FORMAT]);
    flags
}

fn read_flags(kind: &RecordKind) -> Vec<Flag> {
    let own: &[Flag] = if kind.path == kinds::TOKEN.path { &expanded::FLAGS } else { &[] };
    [kind.lookup.flags(), own, &[METADATA, FORMAT]].concat()
}

fn create(call: &mut Invocation<'_>, kind: &RecordKind) -> anyhow::Result<()> {
    // An invalid format would hide the secret of a new token.
    call.wants_json()?;
    let mut client = call.client()?;
    let mut record = Map::new();
    input::apply(call, &mut client, kind, WriteCommand::Create, &mut record)?;
    let created: Value = client
        .put(kind.path, &[], json!(record).to_string())
        .read_json(format!("Error creating the {}", kind.noun()))?;
    output::print(call, kind, &created)
}

fn read(call: &mut Invocation<'_>, kind: &RecordKind) -> anyhow::Result<()> {
    let mut client = call.client()?;
    let selection = if call.args.is_set("self") {
        Selection::Id("self".to_owned())
    } else {
        lookup::select(&mut client, kind, call.args)?
    };
    if call.args.is_set("expanded") {
        let record = lookup::read(&mut client, kind, &selection, &[("expanded", "true")])?;
        return expanded::print(call, &mut client, &record);
    }
    let record = lookup::read(&mut client, kind, &selection, &[])?;
    output::print(call, kind, &record)
}

fn update(call: &mut Invocation<'_>, kind: &RecordKind) -> anyhow::Result<()> {
    call.wants_json()?;
    let mut client = call.client()?;
    let selection = lookup::select(&mut client, kind, call.args)?;
    let current = lookup::read(&mut client, kind, &selection, &[])?;
    let id = text(&current, kind.id).to_owned();
    let mut record = match (call.args.is_set("no-merge"), current) {
        (false, Value::Object(current)) => current,
        _ => Map::from_iter([(kind.id.to_owned(), json!(id))]),
    };
    input::apply(call, &mut client, kind, WriteCommand::Update, &mut record)?;
    let updated: Value = client
        .put(&format!("{}/{id}", kind.path), &[], json!(record).to_string())
        .read_json(format!("Error updating {} {id:?}", kind.noun()))?;
    output::print(call, kind, &updated)
}

fn delete(call: &mut Invocation<'_>, kind: &RecordKind) -> anyhow::Result<()> {
    let mut client = call.client()?;
    let id = match lookup::select(&mut client, kind, call.args)? {
        Selection::Id(id) => id,
        selection => {
            let record = lookup::read(&mut client, kind, &selection, &[])?;
            text(&record, kind.id).to_owned()
        }
    };
    let failed = format!("Error deleting {} {id:?}", kind.noun());
    let result = client.delete(&format!("{}/{id}", kind.path), &[]).read_body(&failed)?;
    ensure!(result.trim_ascii() != b"false", "{failed}: it was not deleted");
    call.print(format!("{} {id:?} deleted successfully", kind.title))
}

fn list(call: &mut Invocation<'_>, kind: &RecordKind) -> anyhow::Result<()> {
    let records: Value =
        call.get_json(kind.list_path, &[], format!("Error listing {}", kind.list_path))?;
    output::print_list(call, kind, &records)
}

fn clone(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    call.wants_json()?;
    let mut client = call.client()?;
    let (Selection::Id(id) | Selection::Name(id)) =
        lookup::select(&mut client, &kinds::TOKEN, call.args)?;

    let path = format!("{}/{id}/clone", kinds::TOKEN.path);
    let body = json!({ "Description": call.args.value("description").unwrap_or_default() });
    let created: Value = client
        .put(&path, &[], body.to_string())
        .read_json(format!("Error cloning token {id:?}"))?;
    output::print(call, &kinds::TOKEN, &created)
}
