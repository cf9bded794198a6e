//! Opens an S3 bucket, and retries requests after transient failures.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use http::StatusCode;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as S3Setting, Checksum};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use object_store::prefix::PrefixStore;
use object_store::{Certificate, ClientOptions, ObjectStore, RetryConfig};
use tokio::time::{Instant, sleep};

use super::locks::LockClient;
use starling_admin::errors::{WrongUsage, in_one_line};
use starling_admin::note;
use starling_admin::progress::Progress;

/// For how long a request is repeated. It is less than the 15 minutes for which a node keeps an unread checkpoint.
const LONGEST_TROUBLE: Duration = Duration::from_mins(10);

/// The first and the longest pause before a request is repeated.
const PAUSES: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(10));

/// A request times out after this long without progress. The timeout doubles after each such attempt.
const PATIENCE: Duration = Duration::from_secs(30);

/// A request has made no progress within its timeout.
#[derive(Debug, thiserror::Error)]
#[error("the server has not responded in time")]
pub(crate) struct Hanging;

/// An error response for which the library has no type. It would have the status only in a text.
#[derive(Debug, thiserror::Error)]
#[error("the server responds with {status}: {body}")]
pub(crate) struct S3Refusal {
    pub status: StatusCode,
    pub body: String,
}

/// A server that speaks S3.
pub struct S3Server {
    /// Sends checksums with uploads, as Object Lock requires.
    full: Arc<dyn ObjectStore>,
    /// A client without checksums, which some servers reject.
    plain: Arc<dyn ObjectStore>,
    /// Whether uploads need the `plain` client.
    needs_plain: AtomicBool,
    pub locks: Option<LockClient>,
    /// Whether the server has ever responded. Until it has, a failed connection is not retried, because the address or
    /// certificate is probably wrong.
    is_reached: AtomicBool,
    has_warned: AtomicBool,
    progress: Progress,
}

/// The kinds of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum S3Call {
    Upload,
    Other,
}

impl S3Server {
    /// Opens `BUCKET/PREFIX` with the settings of the environment. Sends no request.
    pub fn open(
        place: &str,
        uses_instance_role: bool,
        progress: &Progress,
    ) -> anyhow::Result<Self> {
        let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
        let prefix = object_store::path::Path::parse(prefix).ok().filter(|_| !bucket.is_empty());
        let wrong = || WrongUsage(format!("\"s3://{place}\" must be s3://BUCKET/PREFIX"));
        let prefix = prefix.ok_or_else(wrong)?;
        // A bulk delete would report throttling within a response with status 200.
        let s3 = configured(uses_instance_role)?.with_disable_bulk_delete(true);
        let connector = Connector { authorities: authorities()? };
        let options = client_options(&s3)?;
        let s3 = s3.with_bucket_name(bucket).with_client_options(options.clone());
        let s3 = s3.with_http_connector(connector.clone());
        // The S3 client uses the process-wide crypto provider. Installing one fails only if there is one already.
        drop(Arc::unwrap_or_clone(starling_tls::provider()).install_default());
        let full = match s3.get_config_value(&S3Setting::Checksum) {
            Some(_) => s3.clone(),
            None => s3.clone().with_checksum_algorithm(Checksum::SHA256),
        };
        let failed = || format!("can't open s3://{place}");
        let full = full.build().with_context(failed)?;
        let plain = s3.build().with_context(failed)?;
        let below_prefix = |s3| Arc::new(PrefixStore::new(s3, prefix.clone()));
        let server =
            Self::of(below_prefix(full.clone()), below_prefix(plain), Arc::clone(progress));
        let locks = LockClient { signer: full, http: connector.connect(&options)?, prefix };
        Ok(Self { locks: Some(locks), ..server })
    }

    pub fn of(full: Arc<dyn ObjectStore>, plain: Arc<dyn ObjectStore>, progress: Progress) -> Self {
        Self {
            full,
            plain,
            needs_plain: AtomicBool::new(false),
            locks: None,
            is_reached: AtomicBool::new(false),
            has_warned: AtomicBool::new(false),
            progress,
        }
    }

    /// Runs `request` with retries. The closure gets a timeout, after which it must fail with [`Hanging`].
    pub async fn call<T>(
        &self,
        kind: S3Call,
        request: impl AsyncFn(&dyn ObjectStore, Duration) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        if kind == S3Call::Other {
            return self.repeat(&*self.full, &request).await;
        }
        if self.needs_plain.load(Ordering::Relaxed) {
            return self.repeat(&*self.plain, &request).await;
        }
        match self.repeat(&*self.full, &request).await {
            Err(refusal) if matches!(status_of(&refusal), Some(400 | 405 | 501)) => {
                // If both clients fail, report the first error.
                let done = self.repeat(&*self.plain, &request).await.map_err(|_| refusal)?;
                self.needs_plain.store(true, Ordering::Relaxed);
                Ok(done)
            }
            outcome => outcome,
        }
    }

    async fn repeat<T>(
        &self,
        store: &dyn ObjectStore,
        request: &impl AsyncFn(&dyn ObjectStore, Duration) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let mut until = None;
        let mut pause = PAUSES.0;
        let mut patience = PATIENCE;
        loop {
            let outcome = request(store, patience).await;
            if outcome.as_ref().err().is_none_or(|error| status_of(error).is_some()) {
                self.is_reached.store(true, Ordering::Relaxed);
            }
            let error = match outcome {
                Err(error) if self.may_pass(&error) => error,
                outcome => return outcome.map_err(with_advice),
            };
            if Instant::now() >= *until.get_or_insert_with(|| Instant::now() + LONGEST_TROUBLE) {
                return Err(error.context("S3 has failed for 10 minutes"));
            }
            if !self.has_warned.swap(true, Ordering::Relaxed) {
                note!(
                    self,
                    "S3 is busy or unreachable; retrying for up to 10 minutes: {}",
                    in_one_line(&error)
                );
            }
            patience *= if error.is::<Hanging>() { 2 } else { 1 };
            sleep(pause).await;
            pause = (2 * pause).min(PAUSES.1);
        }
    }

    /// Whether the same request may succeed later.
    fn may_pass(&self, error: &anyhow::Error) -> bool {
        if let Some(refusal) = cause_of::<S3Refusal>(error) {
            let has_code = |code| refusal.body.contains(&format!("<Code>{code}</Code>"));
            return matches!(refusal.status.as_u16(), 408 | 429 | 500 | 502..=504)
                || ["SlowDown", "InternalError", "RequestTimeout"].into_iter().any(has_code);
        }
        error.is::<Hanging>()
            || cause_of::<HttpError>(error).is_some_and(|it| {
                it.kind() != HttpErrorKind::Connect || self.is_reached.load(Ordering::Relaxed)
            })
    }
}

fn cause_of<E: std::error::Error + 'static>(error: &anyhow::Error) -> Option<&E> {
    error.chain().find_map(|cause| cause.downcast_ref())
}

/// The HTTP status of a failed request.
pub(crate) fn status_of(error: &anyhow::Error) -> Option<u16> {
    match cause_of(error) {
        Some(object_store::Error::Unauthenticated { .. }) => Some(401),
        Some(object_store::Error::PermissionDenied { .. }) => Some(403),
        Some(object_store::Error::NotFound { .. }) => Some(404),
        _ => Some(cause_of::<S3Refusal>(error)?.status.as_u16()),
    }
}

fn with_advice(error: anyhow::Error) -> anyhow::Error {
    let text = in_one_line(&error);
    let keys = "check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
    let known = [
        ("UnknownIssuer", "name the server's certificate authority in AWS_CA_BUNDLE"),
        ("NoSuchBucket", "the bucket does not exist in S3"),
        ("InvalidAccessKeyId", keys),
        ("SignatureDoesNotMatch", keys),
    ];
    match known.into_iter().find(|(cause, _)| text.contains(cause)) {
        Some((_, advice)) => error.context(advice),
        None => error,
    }
}

/// The client's settings, from the environment.
fn configured(uses_instance_role: bool) -> anyhow::Result<AmazonS3Builder> {
    // The library's retries repeat requests that can never succeed, and don't cover requests that hang.
    let retry = RetryConfig { max_retries: 1, ..RetryConfig::default() };
    let s3 = AmazonS3Builder::from_env().with_retry(retry);
    if !uses_instance_role && !has_credentials(&s3) {
        let why = "S3 needs credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or use the role of this \
                   EC2 instance with --instance-role";
        return Err(WrongUsage(why.into()).into());
    }
    Ok(s3)
}

/// The options of HTTP connections, from the environment. The builder does not give its own away.
fn client_options(s3: &AmazonS3Builder) -> anyhow::Result<ClientOptions> {
    let mut options = ClientOptions::new();
    for (name, value) in std::env::vars_os() {
        let name = name.to_string_lossy();
        if name.starts_with("AWS_")
            && let Ok(S3Setting::Client(setting)) = name.to_lowercase().parse()
        {
            options = options.with_config(setting, value.to_string_lossy());
        }
    }
    let endpoints = [S3Setting::S3Endpoint, S3Setting::Endpoint];
    let endpoint = endpoints.iter().find_map(|setting| s3.get_config_value(setting));
    if let Some(endpoint) = endpoint {
        let url = reqwest::Url::parse(&endpoint).ok();
        let url = url.filter(|url| matches!(url.scheme(), "http" | "https"));
        let why = format!("AWS_ENDPOINT_URL must begin with http:// or https://: {endpoint:?}");
        options = options.with_allow_http(url.ok_or(WrongUsage(why))?.scheme() == "http");
    }
    Ok(options)
}

/// The certificates in the file that `AWS_CA_BUNDLE` names.
fn authorities() -> anyhow::Result<Vec<Certificate>> {
    let Some(file) = std::env::var_os("AWS_CA_BUNDLE").filter(|it| !it.is_empty()) else {
        return Ok(Vec::new());
    };
    let read = || {
        let all = Certificate::from_pem_bundle(&std::fs::read(&file)?)?;
        anyhow::ensure!(!all.is_empty(), "it has no certificate in PEM");
        Ok(all)
    };
    read().with_context(|| format!("can't use {}, which AWS_CA_BUNDLE names", file.display()))
}

/// Adds certificate authorities and a timeout setting to the client options from the environment.
#[derive(Clone, Debug)]
struct Connector {
    authorities: Vec<Certificate>,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let authorities = self.authorities.iter().cloned();
        let mut options = authorities.fold(options.clone(), ClientOptions::with_root_certificate);
        // The default of 30 seconds is too short for a data file on a slow line.
        if std::env::var_os("AWS_TIMEOUT").is_none() {
            options = options.with_timeout_disabled();
        }
        Ok(HttpClient::new(TypedRefusals(ReqwestConnector::default().connect(&options)?)))
    }
}

#[derive(Debug)]
struct TypedRefusals(HttpClient);

#[async_trait::async_trait]
impl HttpService for TypedRefusals {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let response = self.0.execute(request).await?;
        let status = response.status();
        if matches!(status.as_u16(), 0..=399 | 401 | 403 | 404) {
            return Ok(response);
        }
        let body = String::from_utf8_lossy(&response.into_body().bytes().await?).into_owned();
        Err(HttpError::new(HttpErrorKind::Unknown, S3Refusal { status, body }))
    }
}

/// Whether the environment has keys, or names a source of credentials. Otherwise the client would ask the instance's
/// metadata service. Outside of EC2, that ends in a long wait and a confusing error.
fn has_credentials(s3: &AmazonS3Builder) -> bool {
    let sources: [&[S3Setting]; 4] = [
        &[S3Setting::AccessKeyId, S3Setting::SecretAccessKey],
        &[S3Setting::WebIdentityTokenFile, S3Setting::RoleArn],
        &[S3Setting::ContainerCredentialsRelativeUri],
        &[S3Setting::ContainerCredentialsFullUri, S3Setting::ContainerAuthorizationTokenFile],
    ];
    let is_set = |setting| s3.get_config_value(setting).is_some_and(|value| !value.is_empty());
    sources.iter().any(|settings| settings.iter().all(is_set))
}
