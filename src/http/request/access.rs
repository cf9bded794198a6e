//! Authenticates and authorizes requests. The table of routes lists the requirement of each call.

use std::sync::Arc;

use http::header::{AUTHORIZATION, USER_AGENT};
use http::request::Parts;
use http::{HeaderMap, HeaderValue};
use tracing::field::display;

use super::app::{App, Call};
use super::line_limit::LineLimit;
use super::route::RouteKind;
use super::shown::Shown;
use crate::message::error::{Code, Failure};
use crate::message::target;
use starling_node::operation::{Caller, CallerError, Grant, Proof, Service};
use starling_protocol::bearer::BearerToken;
use starling_types::{AuthMode, Bucket, KeyPath, Right};

/// The `WWW-Authenticate` challenge for a request without credentials.
const CHALLENGE: &str = "Bearer realm=\"starling\"";

/// The access requirement of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// Anybody may call, even if authentication is enforced.
    Nothing,
    /// Any authenticated caller.
    Known,
    /// The caller needs this right. If the path names a bucket, the right must apply to that bucket.
    Right(Right),
    /// An authenticated caller with the right for each operation in the body.
    OfOperations,
    /// The caller needs the `admin` right, even if the `auth` setting does not enforce access control.
    AdminAlways,
}

impl Need {
    /// Whether the call needs `admin`. The callers of such calls are identified for the log.
    pub fn is_noted(self) -> bool {
        matches!(self, Self::Right(Right::Admin) | Self::AdminAlways)
    }
}

impl App {
    /// Rejects an unauthorized request. With `auth = "warn"`, it only logs one without a token or without a right.
    pub fn authorize(&self, call: &mut Call<'_>, shown: &Shown, need: Need) -> Result<(), Failure> {
        if need == Need::Nothing {
            return Ok(());
        }
        let headers = &call.head.headers;
        let authorization = headers.get(AUTHORIZATION);
        let auth = if need == Need::AdminAlways { AuthMode::Enforce } else { self.service.auth() };
        // Other credentials in that header are meant for a proxy.
        let needs_caller = auth == AuthMode::Enforce
            || authorization.is_some_and(|header| shown.token(header).is_some());
        call.auth = if needs_caller && auth == AuthMode::Off { AuthMode::Enforce } else { auth };
        // With TLS, the browser itself rejects a name that the certificate lacks.
        if !needs_caller && self.credentials.as_ref().is_none_or(|tls| tls.takes_plain()) {
            self.origins.hosts.check(headers)?;
        }
        // Even if no token is required, logs name the certificate that was shown.
        let is_logged = || {
            need.is_noted()
                || (self.observer.audit_log().is_some() && shown.certificate().is_some())
        };
        if call.auth == AuthMode::Off && !is_logged() {
            return Ok(());
        }
        let caller = match identify(&*self.service, authorization, shown) {
            Ok(caller) => caller,
            Err(failure) => {
                let auth = if needs_caller { AuthMode::Enforce } else { auth };
                return self.enforce(Err(failure), auth, || RefusedCall::of(call));
            }
        };
        let judged = match need {
            Need::Right(right) => {
                allow(&caller, right, || bucket_of(call)).and_then(|()| allow_path(&caller, call))
            }
            Need::Known => allow_status(&caller, call),
            Need::AdminAlways => allow(&caller, Right::Admin, || None),
            Need::Nothing | Need::OfOperations => Ok(()),
        };
        call.caller = Some(caller);
        self.enforce(judged, call.auth, || RefusedCall::of(call))
    }

    /// Logs and counts a denial, and returns it only if access control is enforced.
    fn enforce<'a>(
        &self,
        judged: Result<(), Failure>,
        auth: AuthMode,
        asked: impl FnOnce() -> RefusedCall<'a>,
    ) -> Result<(), Failure> {
        let Err(failure) = judged else { return Ok(()) };
        // Count only failures that are the caller's fault. Any other code means that this node can't check tokens yet.
        let is_of_caller = matches!(failure.code(), Code::Unauthenticated | Code::Forbidden);
        if auth != AuthMode::Off && is_of_caller {
            let is_served = auth == AuthMode::Warn;
            self.observer.access_refused(is_served);
            self.strangers.note(&asked(), &failure, is_served);
        }
        if auth == AuthMode::Enforce { Err(failure) } else { Ok(()) }
    }
}

/// Authenticates the caller.
fn identify(
    service: &dyn Service,
    authorization: Option<&HeaderValue>,
    shown: &Shown,
) -> Result<Caller, Failure> {
    let token = authorization.map(|header| shown.token(header));
    let proof = match &token {
        Some(Some(token)) => Proof::Token(token),
        Some(None) => Proof::Unreadable,
        None => shown.certificate().map_or(Proof::Nothing, Proof::Certificate),
    };
    service.identify(proof).map_err(|error| match (&error, shown.lapsed()) {
        (CallerError::Nobody, Some(name)) => {
            let detail = format!(
                "the client certificate of {name} was revoked or has expired; show another one, or send a token"
            );
            Failure::unauthenticated(CHALLENGE, detail)
        }
        _ => error.into(),
    })
}

/// The credentials of a long-running read: a streamed key listing or a change feed request. They are checked again for
/// each part of the response, because the token may be revoked meanwhile.
pub struct Reader {
    service: Arc<dyn Service>,
    authorization: Option<HeaderValue>,
    shown: Arc<Shown>,
    bucket: Bucket,
    /// The token's key prefix at the start of the request. It is checked again, because a client certificate may be
    /// reassigned to a token with a different prefix.
    prefix: String,
    /// False with `auth = "warn"`, where a token only has to stay valid.
    needs_rights: bool,
}

impl Reader {
    /// Captures the caller's credentials; `None` if anybody may read.
    pub fn of(app: &App, call: &Call<'_>, bucket: &Bucket) -> Option<Self> {
        let Parts { headers, extensions, .. } = call.head;
        let reader = || Self {
            service: Arc::clone(&app.service),
            authorization: headers.get(AUTHORIZATION).cloned(),
            shown: extensions.get::<Arc<Shown>>().cloned().unwrap_or_default(),
            bucket: bucket.clone(),
            prefix: prefix_of(call).unwrap_or_default().to_owned(),
            needs_rights: call.auth == AuthMode::Enforce,
        };
        let has_token = call.caller.as_ref().is_some_and(|caller| !caller.by_certificate);
        (call.auth == AuthMode::Enforce || has_token).then(reader)
    }

    /// Refuses a reader that may no longer read.
    pub fn check(&self) -> Result<(), Failure> {
        self.caller().map(drop)
    }

    pub(crate) fn caller(&self) -> Result<Caller, Failure> {
        let caller = identify(&*self.service, self.authorization.as_ref(), &self.shown)?;
        if self.needs_rights {
            allow(&caller, Right::Read, || Some(self.bucket.clone()))?;
            allow_keys(&caller, self.prefix.as_bytes())?;
        }
        Ok(caller)
    }
}

impl App {
    /// Refuses an operation of a batch that its caller may not do.
    pub fn authorize_operation(
        &self,
        call: &Call<'_>,
        right: Right,
        bucket: &Bucket,
    ) -> Result<(), Failure> {
        self.authorize_part(call, right, bucket, "in a batch")
    }

    /// Checks a right that a part of the body needs. `part` names that part in the log.
    pub(crate) fn authorize_part(
        &self,
        call: &Call<'_>,
        right: Right,
        bucket: &Bucket,
        part: &str,
    ) -> Result<(), Failure> {
        let auth = call.auth;
        // An unidentified caller has no rights to check for each part. `authorize` has already decided to let the request
        // through.
        let Some(caller) = call.caller.as_ref().filter(|_| auth != AuthMode::Off) else {
            return Ok(());
        };
        let asked = || RefusedCall { call, what: format!("{right} {part}") };
        self.enforce(allow(caller, right, || Some(bucket.clone())), auth, asked)
    }

    /// Rejects `begin` unless it starts with the token's key prefix. `begin` is a key, or the prefix of a list or
    /// changes request.
    pub(crate) fn authorize_keys(&self, call: &Call<'_>, begin: &[u8]) -> Result<(), Failure> {
        let Some(caller) = &call.caller else { return Ok(()) };
        self.enforce(allow_keys(caller, begin), call.auth, || RefusedCall::of(call))
    }

    /// Rejects a token that is restricted to a key prefix.
    pub(crate) fn authorize_whole_bucket(&self, call: &Call<'_>) -> Result<(), Failure> {
        let Some(caller) = call.caller.as_ref().filter(|_| prefix_of(call).is_some()) else {
            return Ok(());
        };
        let detail = format!(
            "token {caller} has a prefix, but a site reads whole buckets; use another token"
        );
        self.enforce(Err(Failure::new(Code::Forbidden, detail)), call.auth, || {
            RefusedCall::of(call)
        })
    }

    /// Returns the caller's permissions if its token is isolated, which means that responses must hide all buckets
    /// except its own.
    pub(crate) fn isolated<'c>(&self, call: &'c Call<'_>) -> Option<&'c Grant> {
        let grant = &call.caller.as_ref()?.entry.grant;
        (grant.tenancy().is_isolated && call.auth == AuthMode::Enforce).then_some(grant)
    }
}

/// The token in an `Authorization` header.
pub fn bearer(value: &HeaderValue) -> Option<BearerToken> {
    let (scheme, token) = value.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| BearerToken::parse(token.trim()))?
}

/// The key prefix to which the caller's token is restricted.
pub(crate) fn prefix_of<'c>(call: &'c Call<'_>) -> Option<&'c str> {
    call.caller.as_ref()?.entry.grant.tenancy().prefix.as_deref()
}

/// The bucket in the path. A malformed name is rejected later, by the handler.
pub(crate) fn bucket_of(call: &Call<'_>) -> Option<Bucket> {
    let names_one = |kind| {
        matches!(
            kind,
            RouteKind::Keys
                | RouteKind::Lists
                | RouteKind::Queries
                | RouteKind::Changes
                | RouteKind::Explain
                | RouteKind::Replication
        )
    };
    call.route.filter(|route| names_one(route.kind))?;
    target::bucket(call.rest().split('/').next().unwrap_or_default()).ok()
}

/// Rejects a caller that lacks `right`, either in `bucket` or altogether.
fn allow(
    caller: &Caller,
    right: Right,
    bucket: impl FnOnce() -> Option<Bucket>,
) -> Result<(), Failure> {
    let grant = &caller.entry.grant;
    let has_right = grant.has(right);
    if has_right && grant.is_for_all() {
        return Ok(());
    }
    let lacking = match bucket().filter(|bucket| !grant.is_for(bucket)) {
        Some(bucket) => format!("{right} in bucket {bucket}"),
        None if !has_right => right.to_string(),
        None => return Ok(()),
    };
    let detail = format!(
        "token {caller} lacks the right {lacking}; use another one, or ask an admin to create one"
    );
    Err(Failure::new(Code::Forbidden, detail))
}

/// Checks the key in the path against the token's prefix. A malformed key is rejected by the handler.
fn allow_path(caller: &Caller, call: &Call<'_>) -> Result<(), Failure> {
    let has_key = call.route.is_some_and(|route| route.key_form.is_some());
    if has_key
        && caller.entry.grant.tenancy().prefix.is_some()
        && let Ok(KeyPath { key, .. }) = call.key_path()
    {
        return allow_keys(caller, key.as_bytes());
    }
    Ok(())
}

fn allow_keys(caller: &Caller, begin: &[u8]) -> Result<(), Failure> {
    match &caller.entry.grant.tenancy().prefix {
        Some(prefix) if !begin.starts_with(prefix.as_bytes()) => {
            let detail = format!(
                "token {caller} is valid only for keys that begin with {prefix:?}; use a key or a prefix that begins with it"
            );
            Err(Failure::new(Code::Forbidden, detail))
        }
        _ => Ok(()),
    }
}

/// Rejects an isolated token on status routes that would reveal other buckets. Such a token may see only its own
/// buckets.
fn allow_status(caller: &Caller, call: &Call<'_>) -> Result<(), Failure> {
    let grant = &caller.entry.grant;
    let is_allowed = match call.route.map_or("", |route| route.template) {
        _ if !grant.tenancy().is_isolated => true,
        "/v1/buckets" | "/v1/cluster" => true,
        "/v1/buckets/{bucket}" => {
            target::bucket(call.rest()).ok().is_none_or(|bucket| grant.is_for(&bucket))
        }
        _ => false,
    };
    let detail =
        || format!("token {caller} is isolated, and sees only its own buckets; use another token");
    if is_allowed { Ok(()) } else { Err(Failure::new(Code::Forbidden, detail())) }
}

impl From<CallerError> for Failure {
    fn from(error: CallerError) -> Self {
        let detail = error.to_string();
        match error {
            CallerError::NoState => Self::new(Code::NotReady, detail),
            CallerError::Nobody => Self::unauthenticated(CHALLENGE, detail),
            CallerError::Unreadable
            | CallerError::Unknown(_)
            | CallerError::Expired(..)
            | CallerError::Certificate(_) => {
                let challenge = "Bearer realm=\"starling\", error=\"invalid_token\"";
                Self::unauthenticated(challenge, detail)
            }
        }
    }
}

/// A denied call, for the log.
struct RefusedCall<'a> {
    call: &'a Call<'a>,
    /// Method and route, without the key.
    what: String,
}

impl<'a> RefusedCall<'a> {
    fn of(call: &'a Call<'_>) -> Self {
        let route = call.route.map_or("", |route| route.template);
        let bucket = bucket_of(call).map(|bucket| format!(" ({bucket})"));
        Self { call, what: format!("{} {route}{}", call.head.method, bucket.unwrap_or_default()) }
    }
}

/// The `User-Agent`, if it is short.
fn agent(headers: &HeaderMap) -> Option<&HeaderValue> {
    headers.get(USER_AGENT).filter(|agent| agent.len() <= 200)
}

/// Logs denied requests, with a rate limit so that they can't fill the disk.
#[derive(Debug, Default)]
pub struct Strangers(LineLimit);

impl Strangers {
    fn note(&self, asked: &RefusedCall<'_>, failure: &Failure, is_served: bool) {
        let Some(left_out) = self.0.admit() else { return };
        let RefusedCall { call, what } = asked;
        let request_id = &call.request_id;
        let agent = agent(&call.head.headers);
        let client = call.client.map(display);
        let forwarded_for = call.forwarded_for();
        let who = call.caller.as_ref().map_or_else(|| "nobody".to_owned(), ToString::to_string);
        let why = failure.detail();
        if is_served {
            tracing::warn!(%request_id, who, client, forwarded_for, what, ?agent, why, left_out, "would be refused with auth = \"enforce\"");
        } else {
            tracing::warn!(%request_id, who, client, forwarded_for, what, ?agent, why, left_out, "a caller was refused");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bearer_tokens_are_read() {
        let token = format!("starling_00000000000000ab_{}", "07".repeat(32));
        let read = |text: &str| {
            bearer(&HeaderValue::from_bytes(text.as_bytes()).expect("a header")).is_some()
        };
        assert!(read(&format!("Bearer {token}")) && read(&format!("bearer  {token}")));
        for wrong in [token.clone(), format!("Basic {token}"), "Bearer".into(), "Bearer x".into()] {
            assert!(!read(&wrong), "{wrong}");
        }
    }
}
