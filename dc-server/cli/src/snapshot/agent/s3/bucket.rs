//! The URLs of a bucket and of its objects
//! (<https://docs.aws.amazon.com/AmazonS3/latest/userguide/VirtualHosting.html>).
//!
//! ```text
//! https://BUCKET.ENDPOINT/OBJECT    virtual host, the default
//! https://ENDPOINT/BUCKET/OBJECT    path style
//! ```

use anyhow::{Context, ensure};
use url::{Host, Url};

use crate::aws::http::{encode_component, encode_query};

pub(super) struct Bucket {
    /// Its path ends with a slash.
    url: Url,
}

impl Bucket {
    /// Uses the path style if `path_style` is set, or if the name cannot be part of the host name. The path
    /// of `endpoint` begins every URL; its credentials and query are dropped.
    pub(super) fn new(endpoint: &str, name: &str, path_style: bool) -> anyhow::Result<Self> {
        let invalid = || format!("invalid S3 endpoint {endpoint:?}");
        let endpoint = Url::parse(endpoint).with_context(invalid)?;
        ensure!(
            matches!(endpoint.scheme(), "http" | "https"),
            "{}: it must begin with http:// or https://",
            invalid()
        );
        let mut url = Url::parse(&endpoint.origin().ascii_serialization()).with_context(invalid)?;
        let path = endpoint.path().strip_suffix('/').unwrap_or(endpoint.path());
        match endpoint.host() {
            Some(Host::Domain(host)) if !path_style && is_host_label(name) => {
                url.set_host(Some(&format!("{name}.{host}"))).with_context(invalid)?;
                url.set_path(&format!("{path}/"));
            }
            _ => url.set_path(&format!("{path}/{}/", encode_component(name))),
        }
        Ok(Self { url })
    }

    pub(super) fn uses_tls(&self) -> bool {
        self.url.scheme() == "https"
    }

    /// Returns the URL of an object, or of the bucket itself if `object` is empty.
    pub(super) fn url(&self, object: &str, parameters: &[(&str, &str)]) -> Url {
        let segments: Vec<String> = object.split('/').map(encode_component).collect();
        let mut url = self.url.clone();
        url.set_path(&format!("{}{}", self.url.path(), segments.join("/")));
        url.set_query(Some(&encode_query(parameters)));
        url
    }
}

/// Returns whether the name of a bucket can be the first part of the host name. Certificates are not
/// valid for names with dots, and names of old buckets can have capitals and underscores.
fn is_host_label(name: &str) -> bool {
    name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_some_buckets_are_in_the_host_name() {
        for (endpoint, name, path_style, expected) in [
            ("https://s3.example", "backups-1", false, "https://backups-1.s3.example/a?"),
            ("https://s3.example", "backups-1", true, "https://s3.example/backups-1/a?"),
            ("https://s3.example", "example.com", false, "https://s3.example/example.com/a?"),
            ("https://s3.example", "Old_Bucket", false, "https://s3.example/Old_Bucket/a?"),
            ("https://s3.example", "../a?b", false, "https://s3.example/..%2Fa%3Fb/a?"),
            ("http://10.0.0.1:9000/", "backups", false, "http://10.0.0.1:9000/backups/a?"),
            ("http://[::1]", "backups", false, "http://[::1]/backups/a?"),
            ("http://me:secret@host:81/s3?x#y", "backups", false, "http://backups.host:81/s3/a?"),
        ] {
            let bucket = Bucket::new(endpoint, name, path_style).unwrap();
            assert_eq!(bucket.url("a", &[]).as_str(), expected);
        }
    }

    #[test]
    fn names_of_objects_and_parameters_are_encoded_as_signatures_require() {
        let bucket = Bucket::new("https://s3.example", "backups", true).unwrap();
        assert_eq!(
            bucket.url("//dc 1/ä+?#~.snap", &[("uploads", ""), ("prefix", "a/b c")]).as_str(),
            "https://s3.example/backups///dc%201/%C3%A4%2B%3F%23~.snap?prefix=a%2Fb%20c&uploads="
        );
    }

    #[test]
    fn an_endpoint_needs_a_scheme_of_http() {
        let error = Bucket::new("localhost:9000", "backups", true).err().unwrap();
        assert_eq!(
            error.to_string(),
            "invalid S3 endpoint \"localhost:9000\": it must begin with http:// or https://"
        );
    }
}
