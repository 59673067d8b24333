//! The first management token.
//!
//! It can be created once: by anyone, or only with the secret whose hash the servers know. If it is
//! lost, an operator proves access to the leader's disk: the rejected request names the reset index,
//! and a file in the data directory with this index permits to create another one. The file is deleted
//! before it is used, so that it can't take effect again after a backup was restored. The index 0
//! permits a first bootstrap despite a [`BootstrapObstacle`].

use std::{io, path::Path};

use api::{
    acl::Secret,
    acl_record::{
        AclDefinition, GLOBAL_MANAGEMENT_ID, Grants, Link, Timestamp, Token, fields, sha256_hex,
    },
    rpc::RpcError,
};
use primitives::text;
use rand::rngs::StdRng;
use serde_json::Value;
use state::WriteOp;
use tokio::fs;
use tracing::warn;

use super::{WriteContext, new_id, token::check_new_id};

/// Name of the file in the data directory, as in Consul.
const RESET_FILE: &str = "acl-bootstrap-reset";

/// Why a first bootstrap needs the reset file.
pub enum BootstrapObstacle {
    /// The request lacks the secret of `acl.bootstrap_sha256`.
    OtherSecret,
    /// Says why another datacenter may have tokens.
    OtherDatacenter(String),
}

/// Tells whether the request has the secret with this hash. Without a hash, every request passes.
pub fn has_secret(body: &str, sha256: Option<&str>) -> Result<bool, RpcError> {
    let fields = fields::parse(body, fields::BOOTSTRAP)?;
    let secret = fields.get("BootstrapSecret").and_then(Value::as_str);
    Ok(sha256.is_none_or(|hash| secret.is_some_and(|secret| sha256_hex(secret.as_bytes()) == hash)))
}

/// Returns the command that creates the first management token. `body` is empty or contains its
/// secret. `data_dir` is `None` for servers that store nothing.
pub async fn prepare(
    body: &str,
    cx: WriteContext<'_>,
    obstacle: Option<BootstrapObstacle>,
    data_dir: Option<&Path>,
    random: &mut StdRng,
) -> Result<WriteOp, RpcError> {
    let fields = fields::parse(body, fields::BOOTSTRAP)?;
    let secret = match fields.get("BootstrapSecret") {
        Some(Value::String(secret)) => check_new_id(secret, "BootstrapSecret", cx)?,
        _ => new_id(random).to_string().into(),
    };

    let reset_index = cx.acl.reset_index().unwrap_or(0);
    let refusal = match cx.acl.reset_index() {
        Some(index) => Some(no_longer_allowed(index)),
        None => obstacle.map(not_allowed_yet),
    };
    match (refusal, data_dir) {
        (None, _) => {}
        (Some(refusal), None) => return Err(refusal),
        (Some(refusal), Some(dir)) => {
            use_reset_file(&dir.join(RESET_FILE), reset_index, refusal).await?
        }
    }

    let description = "Bootstrap Token (Global Management)";
    let token = management_token(Secret::new(secret), description, cx.now_ms, random);
    Ok(WriteOp::bootstrap_acl(&token, reset_index))
}

/// Returns the command that creates the configured management token; `None` if it exists.
pub fn prepare_configured(
    secret: &Secret,
    cx: WriteContext<'_>,
    random: &mut StdRng,
) -> Option<WriteOp> {
    if secret.is_empty() || cx.acl.token(secret).is_some() {
        return None;
    }
    let token = management_token(secret.clone(), "Initial Management Token", cx.now_ms, random);
    Some(match cx.acl.reset_index() {
        None => WriteOp::bootstrap_acl(&token, 0),
        Some(_) => WriteOp::AclSet { definition: token, new: true },
    })
}

fn management_token(
    secret_id: Secret,
    description: &str,
    now_ms: u64,
    random: &mut StdRng,
) -> AclDefinition {
    let policies = vec![Link::to_id(&GLOBAL_MANAGEMENT_ID.into())];
    AclDefinition::token(Token {
        accessor_id: new_id(random).to_string().into(),
        secret_id,
        description: description.into(),
        grants: Grants { policies, ..Grants::default() },
        create_time: Timestamp(now_ms),
        ..Token::default()
    })
}

/// Reads and deletes the file. Fails if it does not contain the expected index, and with `refusal` if there is none.
async fn use_reset_file(path: &Path, expected: u64, refusal: RpcError) -> Result<(), RpcError> {
    let text = match fs::read(path).await.map(text::decode_lossy) {
        Ok(text) => text,
        Err(error) => {
            if error.kind() != io::ErrorKind::NotFound {
                warn!(path = %path.display(), %error, "could not read the reset index for the ACL bootstrap");
            }
            return Err(refusal);
        }
    };
    match text.trim().parse::<u64>() {
        Ok(index) if index == expected => {}
        _ => {
            return Err(RpcError::Denied(format!(
                "Permission denied: Invalid bootstrap reset index (specified {}, reset index: {expected})",
                text.trim().chars().take(20).collect::<String>()
            )));
        }
    }
    fs::remove_file(path)
        .await
        .map_err(|error| RpcError::Failed(format!("cannot delete {}: {error}", path.display())))
}

fn not_allowed_yet(obstacle: BootstrapObstacle) -> RpcError {
    let reason = match obstacle {
        BootstrapObstacle::OtherSecret => {
            "the servers only accept the secret of acl.bootstrap_sha256. \
             Run \"causeway setup tokens\", or pass that secret. If it is lost"
                .to_owned()
        }
        BootstrapObstacle::OtherDatacenter(reason) => format!(
            "{reason}. Use an existing token once it has been copied. If the other datacenters are lost for good"
        ),
    };
    RpcError::Denied(format!(
        "Permission denied: ACL bootstrap not allowed, because {reason}, write 0 to the file {RESET_FILE} in the \
         data directory of the leader"
    ))
}

fn no_longer_allowed(reset_index: u64) -> RpcError {
    RpcError::Denied(format!(
        "Permission denied: ACL bootstrap no longer allowed (reset index: {reset_index})"
    ))
}
