//! S3's Object Lock. It counts a bucket's default retention from each upload, so the files that a backup shares with
//! earlier ones need longer locks.

use std::time::Duration;

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use chrono::{DateTime, Utc};
use futures_util::{StreamExt, TryStreamExt, stream};
use http::{HeaderMap, Method};
use md5::{Digest as _, Md5};
use object_store::aws::AmazonS3;
use object_store::client::HttpClient;
use object_store::path::Path;
use object_store::signer::{SignedUrlOptions, Signer as _};

use super::s3::{S3Call, S3Refusal, S3Server, status_of};
use super::target::{BackupTarget, TargetStorage, within};
use starling_admin::note;
use starling_types::dates;

/// How many locks are extended at once.
const AT_ONCE: usize = 16;

/// How long the signature of a request is valid.
const SIGNED_FOR: Duration = Duration::from_mins(15);

/// Sends the requests for which the S3 library has no method.
pub struct LockClient {
    pub signer: AmazonS3,
    pub http: HttpClient,
    pub prefix: Path,
}

/// The lock of an object.
#[derive(Clone)]
struct Lock {
    mode: String,
    until: DateTime<Utc>,
}

enum LockRequest {
    /// Reads a small object, for its headers.
    Get,
    Head,
    GetRetention,
    PutRetention(Bytes),
}

struct Locks<'a> {
    server: &'a S3Server,
    client: &'a LockClient,
}

impl BackupTarget {
    /// Locks `files` for at least as long as `model`, a small and new object. Does nothing if that has no lock.
    pub(super) async fn lock_like(&self, model: &Path, files: &[Path]) -> anyhow::Result<()> {
        let TargetStorage::S3(server) = &self.storage else { return Ok(()) };
        let Some(client) = server.locks.as_ref().filter(|_| !files.is_empty()) else {
            return Ok(());
        };
        let locks = Locks { server, client };
        let headers = locks.send(model, &LockRequest::Get).await?;
        let Some(wanted) = Lock::of(&headers)? else {
            if locks.may_be_hidden(model, &headers).await {
                note!(
                    self,
                    "warning: if {} uses Object Lock, allow s3:GetObjectRetention and s3:PutObjectRetention. Otherwise \
                     the files that this backup shares with earlier ones keep their shorter locks",
                    self.name
                );
            }
            return Ok(());
        };
        let extend = async |file: &Path| {
            let extended = locks.extend(file, &wanted).await;
            extended.with_context(|| format!("can't extend the lock of {}", self.shown(file)))
        };
        stream::iter(files).map(Ok).try_for_each_concurrent(AT_ONCE, extend).await
    }
}

impl Locks<'_> {
    /// Whether an object may have a lock that the credentials can't see. Only objects with versions have locks.
    async fn may_be_hidden(&self, object: &Path, headers: &HeaderMap) -> bool {
        if headers.get("x-amz-version-id").is_none_or(|version| version == "null") {
            return false;
        }
        let asked = self.send(object, &LockRequest::GetRetention).await;
        asked.is_err_and(|error| status_of(&error) == Some(403))
    }

    async fn extend(&self, file: &Path, wanted: &Lock) -> anyhow::Result<()> {
        let mut longer = wanted.clone();
        match self.of(file).await? {
            Some(present) if present.until >= wanted.until => return Ok(()),
            // S3 refuses to change the mode of a lock that has not expired.
            Some(present) if present.until > Utc::now() => longer.mode = present.mode,
            _ => {}
        }
        let Err(refusal) = self.send(file, &LockRequest::PutRetention(longer.to_xml()?)).await
        else {
            return Ok(());
        };
        // S3 refuses to shorten a lock, and a simultaneous backup may have extended it further.
        let is_locked = self.of(file).await?.is_some_and(|present| present.until >= wanted.until);
        if is_locked { Ok(()) } else { Err(refusal) }
    }

    async fn of(&self, file: &Path) -> anyhow::Result<Option<Lock>> {
        Lock::of(&self.send(file, &LockRequest::Head).await?)
    }

    async fn send(&self, object: &Path, request: &LockRequest) -> anyhow::Result<HeaderMap> {
        let send = async |_: &dyn object_store::ObjectStore, patience| {
            within(patience, self.client.send(object, request)).await?
        };
        self.server.call(S3Call::Other, send).await
    }
}

impl LockClient {
    async fn send(&self, object: &Path, request: &LockRequest) -> anyhow::Result<HeaderMap> {
        let retention = SignedUrlOptions::new().with_query([("retention", "")]);
        let (method, options, body) = match request {
            LockRequest::Get => (Method::GET, SignedUrlOptions::new(), Bytes::new()),
            LockRequest::Head => (Method::HEAD, SignedUrlOptions::new(), Bytes::new()),
            LockRequest::GetRetention => (Method::GET, retention, Bytes::new()),
            LockRequest::PutRetention(body) => (Method::PUT, retention, body.clone()),
        };
        let path = Path::from_iter(self.prefix.parts().chain(object.parts()));
        let url = self.signer.signed_url_opts(method.clone(), &path, SIGNED_FOR, &options).await?;
        let mut request = http::Request::builder().method(method).uri(url.as_str());
        if !body.is_empty() {
            request = request.header("content-md5", STANDARD.encode(Md5::digest(&body)));
        }
        let response = self.http.execute(request.body(body.into())?).await?;
        let (head, body) = response.into_parts();
        let body = String::from_utf8_lossy(&body.bytes().await?).into_owned();
        if !head.status.is_success() {
            return Err(S3Refusal { status: head.status, body }.into());
        }
        Ok(head.headers)
    }
}

impl Lock {
    fn of(headers: &HeaderMap) -> anyhow::Result<Option<Self>> {
        let Some(mode) = headers.get("x-amz-object-lock-mode") else { return Ok(None) };
        let Some(until) = headers.get("x-amz-object-lock-retain-until-date") else {
            return Ok(None);
        };
        let until = dates::parse(until.to_str()?);
        let until = until.context("the date of a lock can't be read")?;
        Ok(Some(Self { mode: mode.to_str()?.to_owned(), until }))
    }

    fn to_xml(&self) -> anyhow::Result<Bytes> {
        let xml = format!(
            "<Retention xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"><Mode>{}</Mode>\
             <RetainUntilDate>{}</RetainUntilDate></Retention>",
            self.mode,
            dates::shortest_rfc3339(self.until)
        );
        Ok(xml.into())
    }
}
