//! S3-compatible storage in memory: uploads in parts, lists and deletions.
//!
//! Requests without a signature, or with `x-amz-` headers that are not signed, are rejected, as are
//! incomplete uploads. Parts need a checksum, as in buckets with Object Lock.

use std::{
    collections::{BTreeMap, VecDeque},
    convert::Infallible,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{Method, Request, Response, body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::{net::TcpListener, task::JoinHandle};

/// Minimum size of all parts but the last one, as in S3.
const PART_LEN_MIN: usize = 5 << 20;

const NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";

pub struct ObjectStorage {
    pub addr: SocketAddr,
    shared: Arc<Mutex<Stored>>,
    server: JoinHandle<()>,
}

#[derive(Default)]
struct Stored {
    /// By path: `/BUCKET/KEY`.
    objects: BTreeMap<String, Bytes>,
    /// Parts of unfinished uploads by their ID.
    uploads: BTreeMap<String, BTreeMap<u16, Bytes>>,
    uploads_started: u32,
    /// Number of parts of the last complete upload.
    last_parts: usize,
    /// Statuses of the next responses to uploaded parts, instead of storing them.
    failures: VecDeque<u16>,
}

impl ObjectStorage {
    pub async fn start(host: IpAddr) -> Self {
        let listener = TcpListener::bind((host, 0)).await.expect("an address of the test");
        let addr = listener.local_addr().expect("a bound socket");
        let shared = Arc::new(Mutex::new(Stored::default()));
        let stored = shared.clone();
        let server = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let stored = stored.clone();
                let service = service_fn(move |request| answer(stored.clone(), request));
                let connection =
                    http1::Builder::new().serve_connection(TokioIo::new(stream), service);
                tokio::spawn(connection);
            }
        });
        Self { addr, shared, server }
    }

    /// Stores an object directly.
    pub fn insert(&self, path: &str, content: &'static str) {
        self.shared.lock().objects.insert(path.to_owned(), content.into());
    }

    /// Returns the objects by their paths.
    pub fn objects(&self) -> BTreeMap<String, Bytes> {
        self.shared.lock().objects.clone()
    }

    /// Rejects the next parts with these statuses.
    pub fn fail_parts(&self, statuses: &[u16]) {
        self.shared.lock().failures = statuses.iter().copied().collect();
    }

    pub fn unfinished_uploads(&self) -> usize {
        self.shared.lock().uploads.len()
    }

    /// Returns the number of parts of the last complete upload.
    pub fn last_parts(&self) -> usize {
        self.shared.lock().last_parts
    }
}

impl Drop for ObjectStorage {
    fn drop(&mut self) {
        self.server.abort();
    }
}

async fn answer(
    shared: Arc<Mutex<Stored>>,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let (head, body) = request.into_parts();
    let Ok(body) = body.collect().await else { return Ok(respond(400, "interrupted")) };
    let query: BTreeMap<String, String> = head
        .uri
        .query()
        .unwrap_or_default()
        .split('&')
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
        .map(|(name, value)| (name.to_owned(), value.replace("%2F", "/")))
        .collect();
    let authorization =
        head.headers.get("authorization").and_then(|it| it.to_str().ok()).unwrap_or_default();
    let signed = authorization
        .split(", ")
        .find_map(|it| it.strip_prefix("SignedHeaders="))
        .unwrap_or_default();
    let is_signed = |name: &str| signed.split(';').any(|signed| signed == name);
    let mut headers = head.headers.keys().map(|name| name.as_str());
    if !authorization.contains(", Signature=")
        || !is_signed("host")
        || headers.any(|name| name.starts_with("x-amz-") && !is_signed(name))
    {
        return Ok(error(403, "AccessDenied"));
    }
    if query.contains_key("partNumber") && !head.headers.contains_key("content-md5") {
        return Ok(error(400, "InvalidRequest"));
    }
    let path = head.uri.path();
    Ok(shared.lock().answer(&head.method, path, &query, body.to_bytes()))
}

impl Stored {
    fn answer(
        &mut self,
        method: &Method,
        path: &str,
        query: &BTreeMap<String, String>,
        body: Bytes,
    ) -> Response<Full<Bytes>> {
        let upload = query.get("uploadId");
        match (method, upload) {
            (&Method::POST, None) if query.contains_key("uploads") => {
                self.uploads_started += 1;
                let id = format!("upload-{}", self.uploads_started);
                self.uploads.insert(id.clone(), BTreeMap::new());
                result("InitiateMultipartUploadResult", &format!("<UploadId>{id}</UploadId>"))
            }
            (&Method::PUT, Some(id)) => {
                if let Some(status) = self.failures.pop_front() {
                    return error(status, "Injected");
                }
                let number = query.get("partNumber").and_then(|number| number.parse().ok());
                let (Some(parts), Some(number)) = (self.uploads.get_mut(id), number) else {
                    return error(404, "NoSuchUpload");
                };
                let mut response = respond(200, "");
                let tag = tag(number, &body).parse().expect("a valid header");
                response.headers_mut().insert("etag", tag);
                parts.insert(number, body);
                response
            }
            (&Method::POST, Some(id)) => self.complete(path, id, &body),
            (&Method::DELETE, Some(id)) => match self.uploads.remove(id) {
                Some(_) => respond(204, ""),
                None => error(404, "NoSuchUpload"),
            },
            (&Method::DELETE, None) => {
                self.objects.remove(path);
                respond(204, "")
            }
            (&Method::GET, None) if query.contains_key("list-type") => {
                self.list(path, query.get("prefix").map_or("", String::as_str))
            }
            _ => error(501, "NotImplemented"),
        }
    }

    /// Creates an object from its parts, if the request lists all of them.
    fn complete(&mut self, path: &str, id: &str, body: &[u8]) -> Response<Full<Bytes>> {
        let Some(parts) = self.uploads.get(id) else { return error(404, "NoSuchUpload") };
        let body = String::from_utf8_lossy(body).replace("&quot;", "\"");
        let listed = body.split("<ETag>").skip(1).filter_map(|rest| rest.split("</ETag>").next());
        if !listed.eq(parts.iter().map(|(number, part)| tag(*number, part))) {
            return error(400, "InvalidPart");
        }
        if parts.values().rev().skip(1).any(|part| part.len() < PART_LEN_MIN) {
            return error(400, "EntityTooSmall");
        }
        self.last_parts = parts.len();
        let content: Vec<u8> = parts.values().flatten().copied().collect();
        self.uploads.remove(id);
        self.objects.insert(path.to_owned(), content.into());
        result("CompleteMultipartUploadResult", "<ETag>\"complete\"</ETag>")
    }

    fn list(&self, bucket: &str, prefix: &str) -> Response<Full<Bytes>> {
        let bucket = format!("{}/", bucket.trim_end_matches('/'));
        let objects = self.objects.iter().filter_map(|(path, content)| {
            let key = path.strip_prefix(&bucket)?;
            let size = content.len();
            key.starts_with(prefix)
                .then(|| format!("<Contents><Key>{key}</Key><Size>{size}</Size></Contents>"))
        });
        let objects: String = objects.collect();
        result("ListBucketResult", &format!("<IsTruncated>false</IsTruncated>{objects}"))
    }
}

fn tag(number: u16, part: &[u8]) -> String {
    format!("\"{number}-{}\"", part.len())
}

fn result(element: &str, content: &str) -> Response<Full<Bytes>> {
    respond(200, &format!("<{element} xmlns=\"{NAMESPACE}\">{content}</{element}>"))
}

fn error(status: u16, code: &str) -> Response<Full<Bytes>> {
    respond(status, &format!("<Error><Code>{code}</Code><Message>test</Message></Error>"))
}

fn respond(status: u16, body: &str) -> Response<Full<Bytes>> {
    let body = Full::new(Bytes::from(body.to_owned()));
    Response::builder().status(status).body(body).expect("a valid response")
}
