//! The state that all requests share, and the state of one request.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use http::Method;
use http::request::Parts;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

use super::access::Strangers;
use super::admission::{Admission, Load};
use super::catching_up::CatchingUp;
use super::checkpoints::Checkpoints;
use super::line_limit::LineLimit;
use super::probe_budget::ProbeBudget;
use super::refusals::Refusals;
use super::route::{Route, RouteKind};
use super::tenants::{Limiter, Metered};
use super::watchers::Watchers;
use crate::message::error::{Code, Failure};
use crate::message::limits::HttpLimits;
use crate::message::origin::Origins;
use crate::message::parameters::DEFAULT_TIMEOUT;
use crate::message::target;
use starling_api::log::LogView;
use starling_api::top::TopView;
use starling_node::memory::{PATIENCE, Share};
use starling_node::operation::{AuditLog, Caller, KeyUse, OperationError, Service};
use starling_tls::Credentials;
use starling_types::{AuthMode, KeyPath, Limit, RequestId};

/// The API's access to the hosting process: its metrics, its logs, and whether it is about to stop.
pub trait Observer: Send + Sync + 'static {
    /// Records a finished request. All labels have low cardinality. `outcome` is `ok` or the error code. `level` is:
    /// - the name of the requested consistency level;
    /// - `count` if the client gave a number of replicas;
    /// - `bounded` if it gave `max_staleness`;
    /// - `default` if it gave no level;
    /// - empty if this kind of request has no level.
    fn request_finished(
        &self,
        operation: &'static str,
        level: &'static str,
        outcome: &'static str,
        seconds: f64,
    );

    /// A client connected.
    fn connection_opened(&self);

    /// A client's connection ended.
    fn connection_closed(&self);

    /// A client was turned away at `max_connections`.
    fn connection_refused(&self);

    /// A caller lacked a right. The flag says whether the request was served anyway.
    fn access_refused(&self, _is_served: bool) {}

    /// A token's or a bucket's limit has rejected a request. Only one of the two names is set, and the other is empty.
    fn limit_reached(&self, _: Limit, _token: &str, _bucket: &str) {}

    /// How busy the node is; called about ten times a second.
    fn load(&self, load: Load);

    /// All metrics of the node, in Prometheus's text format.
    fn metrics_text(&self) -> String;

    /// A key was read or written, or a page of a list was read.
    fn key_used(&self, _: &KeyUse<'_>) {}

    /// Where writes are logged; `None`: nowhere.
    fn audit_log(&self) -> Option<&AuditLog> {
        None
    }

    /// The busiest buckets and keys.
    fn top(&self) -> TopView {
        TopView::default()
    }

    /// The checkpoints for backups; `None` if the node has no files.
    fn checkpoints(&self) -> Option<&dyn Checkpoints> {
        None
    }

    /// Whether the process will stop after `shutdown_delay`.
    fn is_draining(&self) -> bool {
        false
    }

    /// The current log filter.
    fn log(&self) -> LogView;

    /// Sets the log filter. `None` restores the configured one.
    ///
    /// # Errors
    /// The filter is invalid.
    fn set_log_filter(&self, filter: Option<&str>) -> Result<(), String>;
}

/// Making a list of 10,000 buckets takes over 10 MiB.
const BUCKET_LISTS_AT_ONCE: usize = 4;

/// The state that all requests of the API share.
pub struct App {
    /// The node.
    pub service: Arc<dyn Service>,
    /// Collects the metrics.
    pub observer: Arc<dyn Observer>,
    /// Limits on what clients can use.
    pub limits: HttpLimits,
    /// The port's TLS credentials, if it uses TLS.
    pub credentials: Option<Arc<Credentials>>,
    /// The web origins that may use the API.
    pub origins: Origins,
    pub(crate) admission: Arc<Admission>,
    pub(crate) watchers: Watchers,
    pub(crate) limiter: Limiter,
    pub(crate) refusals: Refusals,
    pub(crate) strangers: Strangers,
    pub(crate) slow_lines: LineLimit,
    pub(crate) probe_budget: ProbeBudget,
    pub(crate) catching_up: CatchingUp,
    pub(crate) bucket_lists: Semaphore,
    /// The port is closed: each response ends its connection.
    pub(crate) is_closing: AtomicBool,
}

/// A request in progress.
#[derive(Debug)]
pub struct Call<'a> {
    /// Method, target, headers.
    pub head: &'a Parts,
    /// The matching route, if any.
    pub route: Option<&'static Route>,
    /// Identifies the request in logs.
    pub request_id: RequestId,
    /// When the headers had arrived.
    pub started: Instant,
    /// The parameter `timeout`, once it is parsed.
    pub timeout: Duration,
    /// The requested consistency level, as a metrics label.
    pub level: &'static str,
    /// When the whole request had arrived.
    pub complete: Instant,
    /// How many requests were in flight when it was admitted.
    pub others: usize,
    /// The request waited for a change, so its latency says nothing about the node.
    pub has_waited: bool,
    /// The other end of its connection.
    pub client: Option<SocketAddr>,
    /// The caller, if authentication ran and succeeded.
    pub caller: Option<Caller>,
    /// The mode that applies to this request.
    pub(crate) auth: AuthMode,
    /// A description of the requested update, for the audit log.
    pub subject: Option<String>,
    /// Set for a batch, once its body is read.
    pub batch: Option<Box<BatchSummary>>,
    /// Whether tenant limits need checking. False if neither the caller's token nor any bucket had limits when the
    /// request arrived.
    pub(crate) may_be_limited: bool,
    pub(crate) metered: Mutex<Metered>,
}

/// A summary of a batch for the log.
#[derive(Debug)]
pub struct BatchSummary {
    pub operations: usize,
    /// The key of the first operation, if it is valid.
    pub first: Option<KeyPath>,
}

impl<'a> Call<'a> {
    /// A request whose head was complete at `started`.
    pub fn new(
        head: &'a Parts,
        route: Option<&'static Route>,
        request_id: RequestId,
        started: Instant,
    ) -> Self {
        Self {
            head,
            route,
            request_id,
            started,
            timeout: DEFAULT_TIMEOUT,
            level: "",
            complete: started,
            others: 0,
            has_waited: false,
            client: None,
            caller: None,
            auth: AuthMode::Enforce,
            subject: None,
            batch: None,
            may_be_limited: false,
            metered: Mutex::default(),
        }
    }

    /// Whether the request may change something. A POST for changes only carries a long position.
    pub fn is_write(&self) -> bool {
        !self.head.method.is_safe() && self.kind() != Some(RouteKind::Changes)
    }

    pub fn is_head(&self) -> bool {
        self.head.method == Method::HEAD
    }

    /// The path after the route's fixed prefix, not decoded.
    pub fn rest(&self) -> &'a str {
        self.route.map_or("", |route| route.rest_of(self.head.uri.path()))
    }

    /// The bucket and the key in the path.
    ///
    /// # Errors
    /// `invalid-bucket`, `invalid-key`.
    pub fn key_path(&self) -> Result<KeyPath, Failure> {
        let form = self.route.and_then(|route| route.key_form);
        target::key_path(self.rest(), form.expect("its handler belongs to a route with a key"))
    }

    /// The last `X-Forwarded-For`, if it is short. It can be trusted only if `client` is a proxy that sets it.
    pub fn forwarded_for(&self) -> Option<&'a str> {
        let last = self.head.headers.get_all("x-forwarded-for").iter().next_back()?;
        last.to_str().ok().filter(|text| text.len() <= 200)
    }

    pub(crate) fn kind(&self) -> Option<RouteKind> {
        self.route.map(|route| route.kind)
    }
}

impl App {
    /// Serves a node's API.
    pub fn new(
        service: Arc<dyn Service>,
        observer: Arc<dyn Observer>,
        limits: HttpLimits,
        origins: Origins,
    ) -> Self {
        let admission = Arc::new(Admission::new(limits.max_requests));
        Self {
            limiter: Limiter::new(&service, &observer),
            service,
            observer,
            limits,
            credentials: None,
            origins,
            admission,
            watchers: Watchers::new(limits.max_watchers),
            refusals: Refusals::default(),
            strangers: Strangers::default(),
            slow_lines: LineLimit::default(),
            probe_budget: ProbeBudget::new(),
            catching_up: CatchingUp::default(),
            bucket_lists: Semaphore::new(BUCKET_LISTS_AT_ONCE),
            is_closing: AtomicBool::new(false),
        }
    }

    /// Waits for memory for a large response, before it is made.
    pub async fn make_room(&self, bytes: usize) -> Result<Share, Failure> {
        let share = self.service.memory().clients.take(bytes, Instant::now() + PATIENCE).await;
        share.ok_or_else(|| OperationError::Overloaded.into())
    }

    /// Waits until a long list of buckets may be made.
    pub(crate) async fn turn_to_list_buckets(&self) -> Result<SemaphorePermit<'_>, Failure> {
        let turn = tokio::time::timeout(PATIENCE, self.bucket_lists.acquire()).await;
        turn.ok().and_then(Result::ok).ok_or_else(|| OperationError::Overloaded.into())
    }

    /// The error for a request beyond `limit` requests in flight.
    pub(crate) fn overloaded(limit: usize) -> Failure {
        let detail = format!(
            "this node has {limit} requests in flight, which is its current limit; retry after a \
             pause, or through another node"
        );
        Failure::new(Code::Overloaded, detail)
    }
}
