//! `login` and `logout`: exchange a token of another system for an ACL token, and delete it.

use std::{fs, io::Write, path::Path};

use answers::access::TokenSecret;
use anyhow::{Context, bail, ensure};
use host::files::{PRIVATE_FILE_MODE, new_file::NewFile};
use serde_json::json;

use super::{CliCommand, Invocation, response::ReadResponse, usage_error};
use crate::api_client::ApiClient;

pub(super) const LOGIN: CliCommand = CliCommand {
    name: "login",
    about: "Log in with an auth method",
    usage: "-method NAME -bearer-token-file PATH -token-sink-file PATH [options]",
    help: "Exchanges a token of another system, such as a service account token of Kubernetes, for\n\
           an ACL token, and writes its secret ID to a file. Delete the token with logout when it\n\
           is no longer needed.\n\n    \
           $ % login -method minikube -token-sink-file consul.token \\\n        \
           -bearer-token-file /run/secrets/kubernetes.io/serviceaccount/token\n    \
           $ % members -token-file consul.token",
    flags: flags! {
        "method=name" => "Name of the auth method.",
        "type=type" => "Type of the auth method: jwt or kubernetes. Optional.",
        "bearer-token-file=path" => "File that contains the other token.",
        "token-sink-file=path" => "File to write the secret ID to.",
        "meta=key=value" => "Metadata of the token. Can be repeated.",
    },
    ..CliCommand::for_datacenter(login)
};

pub(super) const LOGOUT: CliCommand = CliCommand {
    name: "logout",
    about: "Delete a token that was created by login",
    usage: "-token-file PATH [options]",
    help: "Deletes the token that -token-file, -token or their environment variables contain.\n\n    \
           $ % logout -token-file consul.token",
    ..CliCommand::for_datacenter(logout)
};

fn login(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let method = required_flag(call, "method")?;
    let bearer_file = required_flag(call, "bearer-token-file")?;
    let sink = call.working_dir.join(required_flag(call, "token-sink-file")?);
    if call.args.value("type") == Some("oidc") {
        bail!("Auth methods of type oidc are a feature of Consul Enterprise");
    }
    let meta = call.metadata()?;
    let bearer = client::token::read_file(bearer_file)?;
    // If the file could only be written after the login, an error would leave an unused token.
    let failed = || format!("cannot write {}", sink.display());
    let mut created = create_sink(&sink).with_context(failed)?;
    let body = json!({ "AuthMethod": method, "BearerToken": bearer, "Meta": meta });
    // The environment variables may refer to the file that this command writes.
    let token: TokenSecret = ApiClient::anonymous(call.args, call.env)?
        .post("/v1/acl/login", body.to_string())
        .read_json("Error logging in")?;
    // Replaces the final file atomically, because other programs may read it.
    created.write_all(token.secret_id.as_bytes()).with_context(failed)?;
    created.publish().with_context(failed)
}

fn logout(call: &mut Invocation<'_>) -> anyhow::Result<()> {
    let mut client = call.client()?;
    ensure!(
        client.has_token(),
        "No token to delete: use -token-file, -token or their environment variables"
    );
    client.post("/v1/acl/logout", "").read_body("Error logging out").map(drop)
}

/// Creates a private file with a new directory, if necessary.
fn create_sink(path: &Path) -> anyhow::Result<NewFile> {
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)?;
    }
    Ok(NewFile::create(path, PRIVATE_FILE_MODE)?)
}

fn required_flag<'a>(call: &Invocation<'a>, flag: &str) -> anyhow::Result<&'a str> {
    call.args.text(flag).with_context(|| usage_error(format!("Missing required -{flag} flag")))
}
