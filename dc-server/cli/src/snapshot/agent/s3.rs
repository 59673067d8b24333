//! Stores snapshots in Amazon S3 or compatible storage.
//!
//! A snapshot is uploaded in parts, of which one at a time is in memory. The object appears only
//! when the upload is completed. If that fails, the parts are deleted.

mod bucket;
mod list;

use std::{path::Path, time::Duration};

use anyhow::{Context, anyhow, bail};
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use hyper::header::ETAG;
use md5::{Digest, Md5};
use tokio::{fs::File, io::AsyncReadExt};
use tokio_util::sync::CancellationToken;
use tracing::warn;
use url::Url;

use self::{
    bucket::Bucket,
    list::{ListPage, NextPage},
};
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
    pub(super) settings: S3Settings,
    bucket: Bucket,
    client: AwsClient,
}

/// Header of a request. It is part of the signature.
type SignedHeader = (&'static str, String);

impl S3Storage {
    pub(super) fn new(settings: &S3Settings) -> anyhow::Result<Self> {
        let settings = settings.clone();
        let bucket = Bucket::new(&settings.endpoint, &settings.bucket, settings.path_style)?;
        let S3Settings { environment, region, credentials, .. } = settings.clone();
        if bucket.uses_tls() {
            // Reports an unusable CA bundle at the start.
            http::connector(&environment)?;
        }
        let client = AwsClient::new(environment, "s3", &region, credentials);
        Ok(Self { settings, bucket, client })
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
        let create = self.bucket.url(&object, &[("uploads", "")]);
        let created = self.send("POST", create, self.encryption(), Bytes::new()).await;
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
            let abort = self.bucket.url(&object, &[("uploadId", upload)]);
            if let Err(error) = self.send("DELETE", abort, Vec::new(), Bytes::new()).await {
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
            let number = (tags.len() + 1).to_string();
            let url = self.bucket.url(object, &[("partNumber", &number), ("uploadId", upload)]);
            let response = self.send("PUT", url, Vec::new(), part.into()).await?;
            let tag = response.headers.get(ETAG).and_then(|tag| tag.to_str().ok());
            tags.push(tag.context("the storage returned no ETag for a part")?.to_owned());
        }
        let complete = self.bucket.url(object, &[("uploadId", upload)]);
        let response = self.send("POST", complete, Vec::new(), list_of_parts(&tags).into()).await?;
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
        let prefix = format!("{key_prefix}{prefix}");
        let mut files = Vec::new();
        let mut next = None;
        for _ in 0..LIST_PAGES_MAX {
            let mut parameters =
                vec![("list-type", "2"), ("encoding-type", "url"), ("prefix", &*prefix)];
            match &next {
                Some(NextPage::Token(token)) => parameters.push(("continuation-token", token)),
                // "marker" is the name in version 1 of this request.
                Some(NextPage::After(key)) => {
                    parameters.extend([("start-after", &**key), ("marker", key)])
                }
                None => {}
            }
            let url = self.bucket.url("", &parameters);
            let response = self.send("GET", url, Vec::new(), Bytes::new()).await;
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
        let url = self.bucket.url(&self.object(name), &[]);
        self.send("DELETE", url, Vec::new(), Bytes::new()).await.map(drop)
    }

    /// Sends a request, and repeats it after temporary errors.
    async fn send(
        &self,
        method: &'static str,
        url: Url,
        mut headers: Vec<SignedHeader>,
        body: Bytes,
    ) -> anyhow::Result<AwsResponse> {
        if !body.is_empty() {
            // Buckets with Object Lock require a checksum. All storage knows this one.
            headers.push(("content-md5", STANDARD.encode(Md5::digest(&body))));
        }
        let mut request = AwsRequest::new(method, url.as_str(), &headers)?;
        request.body = body;
        request.timeout = REQUEST_TIMEOUT;
        self.client.send(request).await
    }
}

/// Returns the body of the request that completes an upload, from the ETags of its parts.
fn list_of_parts(tags: &[String]) -> String {
    let part = |(number, tag): (usize, &String)| {
        let tag = tag.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
        format!("<Part><ETag>{tag}</ETag><PartNumber>{number}</PartNumber></Part>")
    };
    let parts: String = (1..).zip(tags).map(part).collect();
    format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>")
}
