//! Stores snapshots in Amazon S3 or compatible storage.
//!
//! A snapshot is uploaded in parts, of which one at a time is in memory. The object appears only
//! when the upload is completed. If that fails, the parts are deleted.

mod list;

use std::{net::IpAddr, path::Path, time::Duration};

use anyhow::{Context, anyhow, bail};
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use hyper::header::ETAG;
use md5::{Digest, Md5};
use rusty_s3::{Bucket, S3Action, UrlStyle};
use tokio::{fs::File, io::AsyncReadExt};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use self::list::{ListPage, NextPage};
use super::{names::StoredFile, settings::S3Settings};
use crate::aws::{
    AwsClient,
    http::{self, AwsRequest, AwsResponse},
    xml::Element,
};

/// Timeout of a request. Enough for a part of an upload at 30 KB/s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// Size of the parts of an upload. S3 requires at least 5 MiB.
const PART_LEN: u64 = 8 << 20;

/// Maximum number of parts, a limit of S3. Larger snapshots have larger parts.
const PARTS_MAX: u64 = 10_000;

/// Maximum number of requests for one list. Each returns up to 1000 objects.
const LIST_PAGES_MAX: usize = 100;

pub(super) struct S3Storage {
    settings: S3Settings,
    bucket: Bucket,
    client: AwsClient,
}

/// Header of a request. It is part of the signature.
type SignedHeader = (&'static str, String);

impl S3Storage {
    pub(super) fn new(settings: &S3Settings) -> anyhow::Result<Self> {
        let settings = settings.clone();
        let endpoint = &settings.endpoint;
        let open = |style| {
            let url = endpoint.parse();
            let url = url.with_context(|| format!("invalid S3 endpoint {endpoint:?}"))?;
            Bucket::new(url, style, settings.bucket.clone(), settings.region.clone())
                .with_context(|| format!("bucket {:?} at {endpoint}", settings.bucket))
        };
        let mut bucket = open(UrlStyle::Path)?;
        let host = bucket.base_url().host_str().unwrap_or_default();
        if !settings.path_style && can_be_in_host(&settings.bucket, host) {
            bucket = open(UrlStyle::VirtualHost)?;
        }
        let S3Settings { environment, region, credentials, .. } = settings.clone();
        if bucket.base_url().scheme() == "https" {
            // Reports an unusable CA bundle at the start.
            http::connector(&environment)?;
        }
        let client = AwsClient::new(environment, "s3", region, credentials);
        Ok(Self { settings, bucket, client })
    }

    pub(super) fn scratch_dir(&self) -> &Path {
        &self.settings.scratch_dir
    }

    pub(super) fn has_static_name(&self) -> bool {
        self.settings.static_name.is_some()
    }

    fn object(&self, name: &str) -> String {
        match &self.settings.static_name {
            Some(name) => name.clone(),
            None => self.key_prefix() + name,
        }
    }

    fn key_prefix(&self) -> String {
        match self.settings.key_prefix.trim_end_matches('/') {
            "" => String::new(),
            prefix => format!("{prefix}/"),
        }
    }

    /// Uploads a file. After an error or if `stop` is canceled, there is no object.
    pub(super) async fn upload(
        &self,
        file: &Path,
        stored: &StoredFile,
        stop: &CancellationToken,
    ) -> anyhow::Result<()> {
        let object = self.object(&stored.name);
        let create = self.bucket.create_multipart_upload(None, &object);
        let created = self.send(create, self.encryption(), Bytes::new()).await;
        let created = created.with_context(|| format!("cannot upload {object}"))?;
        let created = Element::parse(&created.body);
        let upload = created.as_ref().and_then(|created| created.text("UploadId"));
        let upload = upload.context("unexpected response to the start of an upload")?;
        let uploaded = tokio::select! {
            biased;
            () = stop.cancelled() => Err(anyhow!("interrupted")),
            uploaded = self.upload_parts(file, stored.len, &object, upload) => uploaded,
        };
        if uploaded.is_err() {
            let abort = self.bucket.abort_multipart_upload(None, &object, upload);
            if let Err(error) = self.send(abort, Vec::new(), Bytes::new()).await {
                let error = format!("{error:#}");
                warn!(object, upload, error, "could not delete the parts of a failed upload");
            }
        }
        uploaded.with_context(|| format!("cannot upload {object}"))
    }

    async fn upload_parts(
        &self,
        file: &Path,
        len: u64,
        object: &str,
        upload: &str,
    ) -> anyhow::Result<()> {
        let mut file = File::open(file).await?;
        let part_len = PART_LEN.max(len.div_ceil(PARTS_MAX));
        let mut tags = Vec::new();
        let mut left = len;
        while left > 0 {
            let mut part = vec![0; usize::try_from(left.min(part_len))?];
            file.read_exact(&mut part).await?;
            left -= part.len() as u64;
            let number = u16::try_from(tags.len() + 1)?;
            let action = self.bucket.upload_part(None, object, number, upload);
            let response = self.send(action, Vec::new(), part.into()).await?;
            let tag = response.headers.get(ETAG).and_then(|tag| tag.to_str().ok());
            tags.push(tag.context("the storage returned no ETag for a part")?.to_owned());
        }
        let tags = || tags.iter().map(String::as_str);
        let complete = self.bucket.complete_multipart_upload(None, object, upload, tags());
        let body = complete.clone().body();
        let response = self.send(complete, Vec::new(), body.into()).await?;
        // The status is sent before the result is known.
        match Element::parse(&response.body) {
            Some(result) if result.name == "CompleteMultipartUploadResult" => Ok(()),
            _ => bail!("could not complete the upload: {}", response.reason()),
        }
    }

    fn encryption(&self) -> Vec<SignedHeader> {
        let settings = &self.settings;
        let algorithm = match (settings.enable_kms, settings.server_side_encryption) {
            (true, _) => "aws:kms",
            (false, true) => "AES256",
            (false, false) => return Vec::new(),
        };
        let key = settings.kms_key.clone().filter(|_| settings.enable_kms);
        let key = key.map(|key| ("x-amz-server-side-encryption-aws-kms-key-id", key));
        [("x-amz-server-side-encryption", algorithm.to_owned())].into_iter().chain(key).collect()
    }

    /// Lists the snapshots whose names begin with `prefix`.
    pub(super) async fn list(&self, prefix: &str) -> anyhow::Result<Vec<StoredFile>> {
        let key_prefix = self.key_prefix();
        let mut files = Vec::new();
        let mut next = None;
        for _ in 0..LIST_PAGES_MAX {
            let mut action = self.bucket.list_objects_v2(None);
            action.with_prefix(format!("{key_prefix}{prefix}"));
            match next.clone() {
                Some(NextPage::Token(token)) => action.with_continuation_token(token),
                Some(NextPage::After(key)) => {
                    action.with_start_after(key.clone());
                    // The name in version 1 of this request.
                    action.query_mut().insert("marker", key);
                }
                None => {}
            }
            let response = self.send(action, Vec::new(), Bytes::new()).await;
            let response = response.context("cannot list the stored snapshots")?;
            let page = ListPage::parse(&response.body).context("unexpected list of objects")?;
            files.extend(page.objects.into_iter().filter_map(|object| {
                let name = object.name.strip_prefix(&key_prefix)?.to_owned();
                Some(StoredFile { name, ..object })
            }));
            if page.next.is_none() {
                return Ok(files);
            }
            if page.next == next {
                bail!("the storage repeats a page of the list of objects");
            }
            next = page.next;
        }
        bail!("more than {} stored snapshots: delete old ones", LIST_PAGES_MAX * 1000)
    }

    pub(super) async fn delete(&self, name: &str) -> anyhow::Result<()> {
        let object = self.object(name);
        let action = self.bucket.delete_object(None, &object);
        self.send(action, Vec::new(), Bytes::new()).await.map(drop)
    }

    /// Sends a request, and repeats it after temporary errors.
    async fn send<'a, A: S3Action<'a>>(
        &self,
        action: A,
        mut headers: Vec<SignedHeader>,
        body: Bytes,
    ) -> anyhow::Result<AwsResponse> {
        if !body.is_empty() {
            // Buckets with Object Lock require a checksum. All storage knows this one.
            headers.push(("content-md5", STANDARD.encode(Md5::digest(&body))));
        }
        // An action without credentials only builds the URL.
        let mut url = action.sign(Duration::ZERO);
        // The library sends `uploads=1`, which not all storage understands.
        let query = url.query_pairs().map(|(name, value)| {
            let value = if name == "uploads" { "".into() } else { value };
            (name, value)
        });
        let query = http::encode_query(query);
        url.set_query(Some(&query));
        let mut request = AwsRequest::new(A::METHOD.to_str(), url.as_str())?;
        request.headers.extend(headers);
        request.body = body;
        request.timeout = REQUEST_TIMEOUT;
        self.client.send(request).await
    }
}

/// Returns whether the name of a bucket can be the first part of the host name. Certificates are not
/// valid for names with dots, and names of old buckets can have capitals and underscores.
fn can_be_in_host(bucket: &str, host: &str) -> bool {
    let is_address = host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    let is_label_byte = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
    !is_address && bucket.bytes().all(is_label_byte)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_some_buckets_can_be_in_the_host_name() {
        for (bucket, host, expected) in [
            ("backups-1", "s3.eu-west-1.amazonaws.com", true),
            ("backups.example.com", "s3.eu-west-1.amazonaws.com", false),
            ("Old_Bucket", "s3.amazonaws.com", false),
            ("backups", "10.0.0.1", false),
            ("backups", "[::1]", false),
        ] {
            assert_eq!(can_be_in_host(bucket, host), expected, "{bucket} {host}");
        }
    }
}
