//! Mistakes in the entries of `retry_join`.

use super::built;

/// Returns the errors, or the warnings and what `/v1/agent/self` shows.
fn shown(entries: &[&str]) -> Result<String, String> {
    let body = format!("retry_join = {entries:?}");
    let loaded = built(&["-dev"], &[("a.hcl", &body)]).map_err(|errors| errors.to_string())?;
    Ok(format!("{:?} {}", loaded.warnings, loaded.agent.to_redacted_json()))
}

#[test]
fn unknown_key_of_aws_is_a_warning() {
    let text = shown(&["provider=aws tag_key=k tag_value=v zone=a"]).unwrap();
    assert!(text.contains("retry_join: provider=aws ignores an unknown key (zone)"), "{text}");
}

#[test]
fn wrong_separators_do_not_reveal_secrets() {
    for (entries, expected) in [
        (&["provider=aws,secret_access_key=S3CRET"][..], "separate the keys with spaces"),
        (&["provider=aws, secret_access_key=S3CRET"], "separate the keys with spaces"),
        (&["provider=aws tag_key=k tag_value=v,session_token=S3CRET"], "session_token=hidden"),
        (&["provider=aws S3CRET= S3CRET="], "is repeated"),
        (&["provider=azure tag_name=a,secret_access_key=S3CRET"], "secret_access_key=..."),
        (&["provider=azure secret_access_key= S3CRET="], "exec=discover"),
        (&["exec=discover,api_token=S3CRET"], "api_token=hidden"),
        (&["10.0.0.1", "secret_access_key=S3CRET"], "key=value is ignored"),
    ] {
        let (Ok(text) | Err(text)) = shown(entries);
        assert!(text.contains(expected) && !text.contains("S3CRET"), "{text}");
    }
}

#[test]
fn missing_quotes_on_the_command_line_do_not_reveal_secrets() {
    let words = ["-retry-join", "provider=aws", "secret_access_key=S3CRET"].map(str::to_owned);
    let parsed =
        cli::flags::parse(&crate::config::flags::all(), cli::flags::ArgumentCount::None, &words);
    let error = parsed.err().unwrap().to_string();
    assert!(error.contains("secret_access_key=hidden"), "{error}");
}
