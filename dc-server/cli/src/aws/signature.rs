//! Signs requests with AWS Signature Version 4, in the header `Authorization`.

use aws_lc_rs::{digest, hmac};
use data_encoding::HEXLOWER;
use time::OffsetDateTime;

use super::{credentials::Credentials, http::AwsRequest};

const ALGORITHM: &str = "AWS4-HMAC-SHA256";

/// Signs the body and all headers. `now` is in UTC.
pub(super) fn sign(
    mut request: AwsRequest,
    credentials: &Credentials,
    (region, service): (&str, &str),
    now: OffsetDateTime,
) -> AwsRequest {
    let date = format!("{:04}{:02}{:02}", now.year(), u8::from(now.month()), now.day());
    let time = format!("{date}T{:02}{:02}{:02}Z", now.hour(), now.minute(), now.second());
    let payload = sha256(&request.body);
    let AwsRequest { method, url, headers, .. } = &mut request;
    headers.extend([("x-amz-date", time.clone()), ("x-amz-content-sha256", payload.clone())]);
    headers.extend(credentials.token.clone().map(|token| ("x-amz-security-token", token)));
    headers.sort();
    let names = headers.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(";");
    let lines: String =
        headers.iter().map(|(name, value)| format!("{name}:{}\n", value.trim())).collect();
    let canonical =
        [*method, url.path(), url.query().unwrap_or_default(), &lines, &names, &payload];
    let scope = format!("{date}/{region}/{service}/aws4_request");
    let text = [ALGORITHM, &time, &scope, &sha256(canonical.join("\n").as_bytes())].join("\n");
    let key = scope
        .split('/')
        .fold(format!("AWS4{}", credentials.secret).into_bytes(), |key, part| mac(&key, part));
    let signature = HEXLOWER.encode(&mac(&key, &text));
    let id = &credentials.id;
    headers.push((
        "authorization",
        format!(
            "{ALGORITHM} Credential={id}/{scope}, SignedHeaders={names}, Signature={signature}"
        ),
    ));
    request
}

fn mac(key: &[u8], text: &str) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes()).as_ref().to_vec()
}

fn sha256(bytes: &[u8]) -> String {
    HEXLOWER.encode(digest::digest(&digest::SHA256, bytes).as_ref())
}
