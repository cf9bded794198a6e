//! The steps around every handler, including admission control and the headers that all responses share.

use std::any::Any;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::extract::Request;
use axum::response::Response;
use futures_util::FutureExt;
use http::header::{CACHE_CONTROL, CONNECTION, DATE, HOST, TRANSFER_ENCODING};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Version};
use tokio::time::Instant;
use tower::service_fn;

use super::refusal::{Signature, refusal};
use crate::message::answer::{self, Answer};
use crate::message::error::{Code, ErrorContext, Failure};
use crate::message::headers::{self, IDEMPOTENCY_KEY};
use crate::message::preconditions;
use crate::request::admission::{Class, Permit};
use crate::request::app::{App, Call};
use crate::request::body::RequestBody;
use crate::request::route::{Route, RouteKind};
use crate::request::shown::Shown;
use crate::request::{audit, slow, trace};
use crate::routes::batch::Trouble;
use crate::routes::router;
use starling_node::memory::SMALL_BYTES;
use starling_node::operation::Scope;
use starling_types::RequestId;

/// The longest request target that is served.
pub(super) const MAX_TARGET_BYTES: usize = 16 * 1024;

/// The state and the router, shared by all connections.
#[derive(Clone)]
pub(super) struct Api {
    pub app: Arc<App>,
    /// Routes requests to [`App::answer`], which calls their handlers. Key requests bypass this router.
    pub router: Router,
}

impl Api {
    /// Builds the router over the state.
    pub(super) fn new(app: App) -> Self {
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

impl App {
    /// Returns a response even if there is no route, or if the handler panics.
    pub(crate) async fn answer(
        &self,
        route: Option<&'static Route>,
        request: Request,
        shown: &Shown,
    ) -> Response {
        let started = Instant::now();
        let (head, incoming) = request.into_parts();
        let request_id = self.request_id(&head.headers);
        let mut body = RequestBody::new(incoming, &head, self, started);
        let mut call =
            Call { client: shown.address, ..Call::new(&head, route, request_id, started) };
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
        let metered = call.metered.get_mut();
        if metered.is_limited() {
            Box::pin(std::mem::take(metered).finish(&mut answer, call.timeout)).await;
        }
        if !body.skip().await
            || self.is_closing.load(Ordering::Relaxed)
            || has_long_headers(&answer)
        {
            answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        answer::into_response(answer)
    }

    /// The client's request id if it is usable, otherwise a new one.
    fn request_id(&self, headers: &HeaderMap) -> RequestId {
        let names = [&headers::REQUEST_ID, &headers::X_REQUEST_ID];
        let sent = names.into_iter().filter(|name| headers::has(headers, name));
        let texts = sent.filter_map(|name| headers.get(name)?.to_str().ok());
        let mut usable = texts.filter_map(|text| RequestId::parse(text).ok());
        usable.next().unwrap_or_else(|| self.service.new_request_id())
    }

    fn admit(&self, kind: RouteKind) -> Result<Option<Permit<'_>>, Failure> {
        let idle = self.service.memory().into();
        let admitted = match kind {
            // An overloaded node must still report its health and metrics, and replicate its writes to other sites.
            RouteKind::Operations | RouteKind::Replication => return Ok(None),
            _ if kind.is_for_data() => self.admission.admit(idle),
            // The node must stay manageable while requests for keys are refused.
            _ => self.admission.admit_first(idle),
        };
        admitted.map(Some).map_err(Self::overloaded)
    }

    /// Counts a key request that was shed.
    pub(crate) fn refused_key(&self, method: &Method) {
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
        check_transfer_coding(&head.headers)?;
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
        if call.is_write() {
            self.origins.check(head)?;
        }
        self.authorize(call, shown, route.need(&head.method).expect("it has a handler"))?;
        let is_key_write =
            matches!(route.kind, RouteKind::Keys | RouteKind::Batch) && !head.method.is_safe();
        if !is_key_write && headers::has(&head.headers, &IDEMPOTENCY_KEY) {
            let detail = "Idempotency-Key is for writes of keys; leave it out here";
            return Err(Failure::new(Code::InvalidRequest, detail));
        }
        if call.is_write() && route.kind != RouteKind::Keys {
            preconditions::refuse(&head.headers)?;
        }
        self.limiter.admit_request(call, route.kind)?;
        let permit = self.admit(route.kind)?;
        call.others = permit.as_ref().map_or(0, |permit| permit.before);
        body.take_place(permit);
        let done = handler(self, call, body).await;
        done.map_err(|failure| preconditions::explain(failure, &head.headers))
    }

    /// Turns a handler's result into a response, and adds the common headers.
    pub(crate) fn finish(&self, call: &Call<'_>, done: Result<Answer, Failure>) -> Answer {
        let is_key = call.kind().is_some_and(RouteKind::is_for_data);
        let error_context =
            ErrorContext { request_id: &call.request_id, is_write: call.is_write() };
        let mut answer = done.unwrap_or_else(|failure| {
            if failure.code() == Code::Internal {
                let detail = failure.detail();
                tracing::error!(request_id = %call.request_id, detail, "internal error");
            }
            failure.into_answer(error_context)
        });
        let headers = answer.headers_mut();
        if is_key {
            answer::protect(headers);
            headers
                .entry(&headers::EPOCH)
                .or_insert_with(|| HeaderValue::from(self.service.epoch().get()));
        } else {
            headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
        }
        if headers::has(&call.head.headers, &IDEMPOTENCY_KEY) {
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
        refusal(code, detail, came, &signature)
    }

    /// Adds `Date` to a response that bypasses hyper. Hyper adds it to all others.
    pub(crate) fn date(&self, answer: &mut Answer) {
        if let Some(date) = answer::http_date(self.service.wall_ms()) {
            answer.headers_mut().insert(DATE, date);
        }
    }
}

/// Whether a response has to end its connection. hyper never shrinks its buffer for headers, and thousands of
/// connections with such buffers would exceed the memory plan.
fn has_long_headers(answer: &Answer) -> bool {
    const LONG_BYTES: usize = 16 << 10;
    answer.headers().values().map(HeaderValue::len).sum::<usize>() > LONG_BYTES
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

/// Refuses a body that would still be encoded after hyper has removed one layer of `chunked` (RFC 9112, section 6.1).
/// hyper itself refuses a request whose last coding is not `chunked`.
fn check_transfer_coding(headers: &HeaderMap) -> Result<(), Failure> {
    let lines = headers.get_all(TRANSFER_ENCODING).into_iter();
    let codings = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    if codings.filter(|coding| !coding.trim_ascii().is_empty()).count() > 1 {
        let detail = "the only Transfer-Encoding that a node decodes is a single chunked; to store a \
                      compressed value, name its coding in Content-Encoding";
        return Err(Failure::new(Code::NotImplemented, detail));
    }
    Ok(())
}

/// Whether `host` has only the characters of `uri-host [":" port]`. An empty host is valid.
pub(crate) fn is_host(host: &[u8]) -> bool {
    static IS_PLAIN: LazyLock<[bool; 256]> = LazyLock::new(|| {
        std::array::from_fn(|byte| {
            let byte = byte as u8;
            byte.is_ascii_alphanumeric() || b"!$%&'()*+,-.:;=[]_~".contains(&byte)
        })
    });
    let is_plain = &*IS_PLAIN;
    host.iter().all(|byte| is_plain[usize::from(*byte)])
}

/// Marks a request whose target had a fragment, which hyper has removed.
#[derive(Clone, Copy, Debug)]
pub(super) struct CutTarget;

/// `target-too-long`.
fn target_too_long() -> Failure {
    Failure::new(Code::TargetTooLong, TARGET_TOO_LONG)
}

/// The detail of `target-too-long`.
pub(super) const TARGET_TOO_LONG: &str =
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
