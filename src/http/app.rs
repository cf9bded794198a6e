//! The steps around every handler, including admission control and the headers that all responses share.

use std::any::Any;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::response::Response;
use futures_util::FutureExt;
use http::header::{CONNECTION, DATE, HOST};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Version};
use tokio::time::Instant;
use tower::service_fn;

use super::access::Strangers;
use super::admission::{Admission, Class, Load, Permit};
use super::answer::{self, Answer};
use super::batch::Trouble;
use super::body::RequestBody;
use super::changes::Watchers;
use super::error::{Code, ErrorContext, Failure};
use super::hints::ProbeBudget;
use super::kv::IDEMPOTENCY_KEY;
use super::limits::HttpLimits;
use super::line_limit::LineLimit;
use super::origin::Origins;
use super::parameters::DEFAULT_TIMEOUT;
use super::refusal::{Signature, refusal};
use super::router::{self, Route, RouteKind};
use super::shedding::Refusals;
use super::shown::Shown;
use super::tenants::{Limiter, Metered};
use super::{audit, headers, preconditions, slow, target, trace};
use starling_api::log::LogView;
use starling_api::top::TopView;
use starling_node::memory::{PATIENCE, SMALL_BYTES, Share};
use starling_node::operation::{AuditLog, Caller, KeyUse, OperationError, Scope, Service};
use starling_node::view::NodeRole;
use starling_tls::Credentials;
use starling_types::{Bucket, KeyPath, Limit, ReplicationFactor, RequestId};

/// The longest request target that is served.
pub const MAX_TARGET_BYTES: usize = 16 * 1024;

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
    fn checkpoints(&self) -> Option<&dyn super::Checkpoints> {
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
    pub(super) admission: Arc<Admission>,
    pub(super) watchers: Watchers,
    pub(super) limiter: Limiter,
    pub(super) refusals: Refusals,
    pub(super) strangers: Strangers,
    pub(super) slow_lines: LineLimit,
    pub(super) probe_budget: ProbeBudget,
    /// The port is closed: each response ends its connection.
    pub(super) is_closing: AtomicBool,
}

/// The state and the router, shared by all connections.
#[derive(Clone)]
pub struct Api {
    pub app: Arc<App>,
    /// Routes requests to [`App::answer`], which calls their handlers. Key requests bypass this router.
    pub router: Router,
}

impl Api {
    /// Builds the router over the state.
    pub fn new(app: App) -> Self {
        let app = Arc::new(app);
        let router = router::build(|route| {
            let app = Arc::clone(&app);
            service_fn(move |request: Request| {
                let app = Arc::clone(&app);
                let shown = request.extensions().get::<Arc<Shown>>().cloned().unwrap_or_default();
                async move { Ok(app.answer(route, request, &shown).await) }
            })
        });
        Self { app, router }
    }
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
    /// A description of the requested update, for the audit log.
    pub subject: Option<String>,
    /// Set for a batch, once its body is read.
    pub batch: Option<Box<BatchSummary>>,
    /// Whether tenant limits need checking. False if neither the caller's token nor any bucket had limits when the
    /// request arrived.
    pub(super) may_be_limited: bool,
    pub(super) metered: Mutex<Metered>,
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
        (request_id, started): (RequestId, Instant),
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
            subject: None,
            batch: None,
            may_be_limited: false,
            metered: Mutex::default(),
        }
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

    fn kind(&self) -> Option<RouteKind> {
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
            is_closing: AtomicBool::new(false),
        }
    }

    /// Returns a response even if there is no route, or if the handler panics.
    pub(super) async fn answer(
        &self,
        route: Option<&'static Route>,
        request: Request,
        shown: &Shown,
    ) -> Response {
        let started = Instant::now();
        let (head, incoming) = request.into_parts();
        let request_id = self.request_id(&head.headers);
        let mut body = RequestBody::new(incoming, &head.headers, self, started);
        let mut call =
            Call { client: shown.address, ..Call::new(&head, route, (request_id, started)) };
        let span = trace::begin(self, &call);
        let timeline = slow::timeline(self, &call);
        let scope =
            Scope::new(Some(call.request_id.clone()), span.as_ref()).timed_by(timeline.clone());
        let done = AssertUnwindSafe(scope.run(self.dispatch(&mut call, &mut body, shown)));
        let done = done.catch_unwind().await.unwrap_or_else(|panic| {
            let panic = panic_text(panic.as_ref());
            tracing::error!(request_id = %call.request_id, panic, "a handler panicked");
            // The write may have been sent before the panic.
            Err(Failure::new(Code::Internal, "a bug in the node; its log has the request id")
                .maybe_applied())
        });
        body.leave_place();
        let trouble = match &done {
            Ok(answer) => answer.extensions().get().map(|Trouble(code)| *code),
            Err(failure) => Some(failure.code()),
        };
        let outcome = trouble.map_or("ok", Code::name);
        if let (Ok(answer), Some(class)) = (&done, class_of(call.kind(), &head.method))
            // Don't feed large transfers or long polls into admission control: they are slow even without overload.
            && !answer.body().has_share()
            && !body.was_large()
            && !call.has_waited
        {
            self.admission.succeeded(class, call.others, call.complete.elapsed());
        }
        audit::note(&call, outcome);
        let mut answer = self.finish(&call, done);
        trace::end(&call, span, &answer, outcome);
        let operation = if call.has_waited { "wait" } else { operation(call.kind(), &head.method) };
        if let Some(timeline) = timeline.filter(|_| !call.has_waited) {
            slow::note(self, &call, &timeline, operation, outcome);
        }
        self.observer.request_finished(
            operation,
            call.level,
            outcome,
            started.elapsed().as_secs_f64(),
        );
        if let Some(metered) = call.metered.get_mut().ok().filter(|it| it.is_limited()) {
            Box::pin(std::mem::take(metered).finish(&mut answer, call.timeout)).await;
        }
        if !body.skip().await || self.is_closing.load(Ordering::Relaxed) {
            answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        answer::into_response(answer)
    }

    /// How many replicas the keys of a bucket have; for error messages.
    pub fn replica_count(&self, bucket: &Bucket) -> u8 {
        let bucket = self.service.bucket(bucket);
        let n = bucket.map_or(ReplicationFactor::default().get(), |bucket| bucket.n);
        let Ok(cluster) = self.service.cluster() else { return n };
        let holds = |role| matches!(role, NodeRole::Member | NodeRole::Leaving);
        let holders = cluster.nodes.iter().filter(|node| holds(node.role) && node.weight > 0.0);
        u8::try_from(holders.count()).map_or(n, |holders| n.min(holders.max(1)))
    }

    /// The client's request id if it is usable, otherwise a new one.
    fn request_id(&self, headers: &HeaderMap) -> RequestId {
        let names = [&headers::REQUEST_ID, &headers::X_REQUEST_ID];
        let texts = names.into_iter().filter_map(|name| headers.get(name)?.to_str().ok());
        let mut usable = texts.filter_map(|text| RequestId::parse(text).ok());
        usable.next().unwrap_or_else(|| self.service.new_request_id())
    }

    fn admit(&self, kind: RouteKind) -> Result<Option<Permit<'_>>, Failure> {
        let idle = self.service.memory().waiting();
        let admitted = match kind {
            // An overloaded node must still report its health and metrics, and replicate its writes to other sites.
            RouteKind::Operations | RouteKind::Replication => return Ok(None),
            _ if kind.is_for_data() => self.admission.admit(idle),
            // The node must stay manageable while requests for keys are refused.
            _ => self.admission.admit_first(idle),
        };
        admitted.map(Some).map_err(Self::overloaded)
    }

    /// Waits for memory for a large response, before it is made.
    pub async fn make_room(&self, bytes: usize) -> Result<Share, Failure> {
        let share = self.service.memory().clients.take(bytes, Instant::now() + PATIENCE).await;
        share.ok_or_else(|| OperationError::Overloaded.into())
    }

    /// The error for a request beyond `limit` requests in flight.
    pub(super) fn overloaded(limit: usize) -> Failure {
        let detail = format!(
            "this node has {limit} requests in flight, which is its current limit; retry after a \
             pause, or through another node"
        );
        Failure::new(Code::Overloaded, detail)
    }

    /// Counts a key request that was shed.
    pub(super) fn refused_key(&self, method: &Method) {
        let operation = operation(Some(RouteKind::Keys), method);
        self.observer.request_finished(operation, "", Code::Overloaded.name(), 0.0);
    }

    async fn dispatch<'a>(
        &'a self,
        call: &mut Call<'a>,
        body: &mut RequestBody<'a>,
        shown: &Shown,
    ) -> Result<Answer, Failure> {
        let head = call.head;
        check_target(head)?;
        check_host(head)?;
        if let Some(answer) = self.origins.preflight(head) {
            return Ok(answer);
        }
        let Some(route) = call.route else {
            let detail = "there is nothing at this path; see /openapi.json for the valid paths";
            return Err(Failure::new(Code::NoSuchRoute, detail));
        };
        let Some(handler) = route.handler(&head.method) else {
            let allow: Vec<&str> = route.methods().map(Method::as_str).collect();
            return Err(Failure::method_not_allowed(&allow.join(", ")));
        };
        self.origins.check(head)?;
        self.judge(call, shown, route.need(&head.method).expect("it has a handler"))?;
        let is_key_write =
            matches!(route.kind, RouteKind::Keys | RouteKind::Batch) && !head.method.is_safe();
        if !is_key_write && head.headers.contains_key(&IDEMPOTENCY_KEY) {
            let detail = "Idempotency-Key is for writes of keys; leave it out here";
            return Err(Failure::new(Code::InvalidRequest, detail));
        }
        self.limiter.admit_request(call, route.kind)?;
        let permit = self.admit(route.kind)?;
        call.others = permit.as_ref().map_or(0, |permit| permit.before);
        body.take_place(permit);
        let done = handler(self, call, body).await;
        done.map_err(|failure| preconditions::explain(failure, &head.headers))
    }

    /// Turns a handler's result into a response, and adds the common headers.
    pub(super) fn finish(&self, call: &Call<'_>, done: Result<Answer, Failure>) -> Answer {
        let is_key = call.kind().is_some_and(RouteKind::is_for_data);
        let is_write = !call.head.method.is_safe();
        let told = ErrorContext { request_id: &call.request_id, is_write };
        let mut answer = done.unwrap_or_else(|failure| {
            if failure.code() == Code::Internal {
                let detail = failure.detail();
                tracing::error!(request_id = %call.request_id, detail, "internal error");
            }
            failure.into_answer(told)
        });
        let headers = answer.headers_mut();
        if is_key {
            answer::protect(headers);
            headers
                .entry(&headers::EPOCH)
                .or_insert_with(|| HeaderValue::from(self.service.epoch().get()));
        }
        if call.head.headers.contains_key(&IDEMPOTENCY_KEY) {
            headers.entry(&headers::REPLAYED).or_insert(HeaderValue::from_static("false"));
        }
        headers.insert(headers::REQUEST_ID.clone(), answer::text(call.request_id.as_str()));
        self.origins.mark(&call.head.headers, headers);
        if call.is_head() {
            answer::strip_for_head(&mut answer);
        } else if answer.body().len() > SMALL_BYTES as u64 && !answer.body().has_share() {
            let len = answer.body().len() as usize;
            let share = self.service.memory().clients.take_anyway(len);
            answer.body_mut().keep(Arc::new(share));
        }
        answer
    }

    /// Builds the error response to a request whose headers could not be parsed. `came` is the raw bytes received. The
    /// request may have been a key write, so the response has all fields of a failed write.
    pub fn refuse(&self, code: Code, detail: &str, came: &[u8]) -> Answer {
        self.observer.request_finished("unread", "", code.name(), 0.0);
        let signature = Signature {
            request_id: &self.service.new_request_id(),
            epoch: self.service.epoch(),
            wall_ms: self.service.wall_ms(),
            origins: &self.origins,
        };
        refusal((code, detail), came, &signature)
    }

    /// Adds `Date` to a response that bypasses hyper. Hyper adds it to all others.
    pub(super) fn date(&self, answer: &mut Answer) {
        if let Some(date) = answer::http_date(self.service.wall_ms()) {
            answer.headers_mut().insert(DATE, date);
        }
    }
}

fn check_target(head: &Parts) -> Result<(), Failure> {
    let len = head.uri.path_and_query().map_or(0, |target| target.as_str().len());
    if len > MAX_TARGET_BYTES {
        return Err(target_too_long());
    }
    if head.extensions.get::<CutTarget>().is_some() {
        let detail =
            "a # in the target would begin a fragment, which no request has; write it as %23";
        return Err(Failure::new(Code::InvalidRequest, detail));
    }
    Ok(())
}

/// A request names its host exactly once (RFC 9112, section 3.2); HTTP/1.0 may leave it out.
fn check_host(head: &Parts) -> Result<(), Failure> {
    let mut hosts = head.headers.get_all(HOST).iter();
    let detail = match (hosts.next(), hosts.next()) {
        (None, _) if head.version < Version::HTTP_11 => return Ok(()),
        (None, _) => {
            "an HTTP/1.1 request needs a Host header; send the node's name or address in it"
        }
        (Some(_), Some(_)) => "the Host header came more than once; send it once",
        (Some(host), None) if is_host(host.as_bytes()) => return Ok(()),
        (Some(_), None) => "the Host header is not a name or an address, with or without a port",
    };
    Err(Failure::new(Code::InvalidRequest, detail))
}

/// Whether `host` has only the characters of `uri-host [":" port]`. An empty host is valid.
pub(super) fn is_host(host: &[u8]) -> bool {
    let is_plain = |b: &u8| {
        b.is_ascii_alphanumeric()
            || matches!(b, b'$'..=b'.' | b'!' | b':' | b';' | b'=' | b'[' | b']' | b'_' | b'~')
    };
    host.iter().all(is_plain)
}

/// Marks a request whose target had a fragment, which hyper has removed.
#[derive(Clone, Copy, Debug)]
pub struct CutTarget;

/// `target-too-long`.
fn target_too_long() -> Failure {
    Failure::new(Code::TargetTooLong, TARGET_TOO_LONG)
}

/// The detail of `target-too-long`.
pub const TARGET_TOO_LONG: &str =
    "path and query are above 16 KiB together; shorten the key or the query";

fn panic_text(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message")
}

/// Whether a request reads or writes a key.
fn class_of(kind: Option<RouteKind>, method: &Method) -> Option<Class> {
    match (kind?, method) {
        (RouteKind::Keys, &Method::PUT | &Method::POST | &Method::PATCH | &Method::DELETE) => {
            Some(Class::Write)
        }
        (RouteKind::Keys, &Method::GET | &Method::HEAD) => Some(Class::Read),
        _ => None,
    }
}

/// The operation's name in the metrics.
fn operation(kind: Option<RouteKind>, method: &Method) -> &'static str {
    match kind {
        Some(RouteKind::Keys) => match *method {
            Method::GET => "get",
            Method::HEAD => "head",
            Method::PUT => "put",
            Method::POST => "edit",
            Method::PATCH => "patch",
            Method::DELETE => "delete",
            _ => "other",
        },
        Some(RouteKind::Batch) => "batch",
        Some(RouteKind::Lists) => "list",
        Some(RouteKind::Queries) => "find",
        Some(RouteKind::Changes) => "changes",
        Some(RouteKind::Explain) => "explain",
        Some(RouteKind::Buckets) => "buckets",
        Some(RouteKind::Cluster) => "cluster",
        Some(RouteKind::Repair) => "repair",
        Some(RouteKind::Replication) => "replication",
        Some(RouteKind::Access) => "access",
        Some(RouteKind::Operations) => "operations",
        Some(RouteKind::Documents) => "documents",
        None => "other",
    }
}
