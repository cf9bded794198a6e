//! The only mapping from errors to status, code, detail and headers (RFC 9457).

mod page;

use std::borrow::Cow;
use std::time::Duration;

use http::header::{ALLOW, CONNECTION, CONTENT_TYPE, ETAG, RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderValue};

use super::answer::{self, Answer, Payload};
use super::headers;
use starling_api::batch::FailedOperation;
pub use starling_api::codes::{ABOUT, About, Code};
use starling_api::problem::{Problem, ReplicaView};
use starling_node::operation::{
    Acks, EtagSet, ExactFailure, FindError, InvitationError, ListError, OperationError, Reached,
    ReadFreshness, ReplicaOutcome, ReplicaReport, SiteError, TopologyError,
};
use starling_protocol::cluster::TokenError;
use starling_protocol::document::DocumentError;
use starling_types::dates;
use starling_types::{Epoch, IndexName, RequestId};

pub use page::error_page;

/// Why a request was not done.
#[derive(Debug)]
pub struct Failure(Box<Cause>);

#[derive(Debug)]
struct Cause {
    code: Code,
    detail: String,
    maybe_applied: bool,
    retry_after_seconds: Option<u16>,
    acks: Option<Acks>,
    replicas: Option<Vec<ReplicaReport>>,
    /// The unique index that has refused a write.
    index: Option<IndexName>,
    /// The field whose condition has refused an edit.
    field: Option<String>,
    /// The failure of each operation of an atomic batch.
    results: Option<Vec<Failure>>,
    headers: HeaderMap,
}

/// The request details that an error response includes.
#[derive(Clone, Copy, Debug)]
pub struct ErrorContext<'a> {
    pub request_id: &'a RequestId,
    /// Errors of writes always include `maybe_applied`.
    pub is_write: bool,
}

impl Failure {
    /// A failure with a sentence that says what to do. Nothing was written.
    pub fn new(code: Code, detail: impl Into<String>) -> Self {
        let cause = Cause {
            code,
            detail: detail.into(),
            maybe_applied: false,
            retry_after_seconds: code.about().retry_after_seconds,
            acks: None,
            replicas: None,
            index: None,
            field: None,
            results: None,
            headers: HeaderMap::new(),
        };
        Self(Box::new(cause))
    }

    /// A method that the path does not take.
    pub fn method_not_allowed(allow: &str) -> Self {
        let detail = format!("this path takes no other method than {allow}");
        Self::new(Code::MethodNotAllowed, detail).with(ALLOW, answer::text(allow))
    }

    /// The caller is not authenticated. `challenge` is the `WWW-Authenticate` value (RFC 6750).
    pub fn unauthenticated(challenge: &'static str, detail: String) -> Self {
        let challenge = HeaderValue::from_static(challenge);
        Self::new(Code::Unauthenticated, detail).with(WWW_AUTHENTICATE, challenge)
    }

    /// Nothing is stored under the key.
    pub fn not_found(deleted: bool) -> Self {
        if !deleted {
            let detail = "nothing was ever written under this key, as far as the replicas know";
            return Self::new(Code::NotFound, detail);
        }
        let detail = "the value was deleted; a PUT writes it again";
        let yes = HeaderValue::from_static("true");
        Self::new(Code::NotFound, detail).with(headers::DELETED.clone(), yes)
    }

    /// Closes the connection after this response.
    pub fn closing(self) -> Self {
        self.with(CONNECTION, HeaderValue::from_static("close"))
    }

    /// Marks that the write may have been applied.
    pub fn maybe_applied(mut self) -> Self {
        self.0.maybe_applied = true;
        self
    }

    pub fn with_detail(mut self, detail: impl Into<String>) -> Self {
        self.0.detail = detail.into();
        self
    }

    /// Adds a context token.
    pub fn with_context(self, context: &str) -> Self {
        self.with(headers::CONTEXT.clone(), answer::text(context))
    }

    fn with_optional_context(self, context: Option<String>) -> Self {
        match context {
            Some(context) => self.with_context(&context),
            None => self,
        }
    }

    /// Adds the session token and the staleness of a read.
    pub fn with_freshness(mut self, read: &ReadFreshness) -> Self {
        self.0.headers.extend(answer::freshness(read));
        self
    }

    /// Sets `Retry-After`, in whole seconds from 1 up.
    pub fn with_retry_after(mut self, wait: Duration) -> Self {
        self.0.retry_after_seconds = Some((wait.as_secs_f64().ceil() as u16).max(1));
        self
    }

    /// Adds which replicas answered, and in which epoch.
    pub fn with_answers(self, reached: Reached, epoch: Epoch) -> Self {
        let epoch = HeaderValue::from(epoch.get());
        self.with_reached(reached).with(headers::EPOCH.clone(), epoch)
    }

    /// Adds the key's expiry, in ms since 1970.
    pub fn with_expiry(self, expires_ms: Option<u64>) -> Self {
        match expires_ms {
            Some(ms) => self.with(headers::EXPIRES.clone(), answer::text(&dates::rfc3339(ms))),
            None => self,
        }
    }

    /// Adds why each operation of an atomic batch was not done.
    pub fn with_results(mut self, results: Vec<Self>) -> Self {
        self.0.index = results.iter().find_map(|result| result.0.index.clone());
        let first = results.iter().find(|result| result.code() != Code::NotApplied);
        self.0.field = first.and_then(|result| result.0.field.clone());
        self.0.results = Some(results);
        self
    }

    pub fn with(mut self, name: http::HeaderName, value: HeaderValue) -> Self {
        self.0.headers.insert(name, value);
        self
    }

    fn with_reached(mut self, reached: Reached) -> Self {
        self.0.acks = Some(reached.acks);
        self.0.replicas = Some(reached.replicas);
        self
    }

    fn with_etag(self, set: Option<EtagSet>) -> Self {
        match set {
            Some(set) => self.with(ETAG, answer::etag(set, "")),
            None => self,
        }
    }

    pub fn code(&self) -> Code {
        self.0.code
    }

    /// The sentence that says what to do.
    pub fn detail(&self) -> &str {
        &self.0.detail
    }

    /// The field whose condition has refused an edit.
    pub fn field(&self) -> Option<&str> {
        self.0.field.as_deref()
    }

    /// Converts the failure to a response with a problem document.
    pub fn into_answer(self, error_context: ErrorContext<'_>) -> Answer {
        let about = self.code().about();
        let body =
            serde_json::to_vec(&self.problem(error_context)).expect("no maps with odd keys in it");
        let cause = *self.0;
        let mut answer = Answer::new(Payload::from(body));
        *answer.status_mut() = about.status;
        let headers = answer.headers_mut();
        *headers = cause.headers;
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        headers.insert(headers::ERROR.clone(), HeaderValue::from_static(about.name));
        if let Some(seconds) = cause.retry_after_seconds {
            headers.insert(RETRY_AFTER, HeaderValue::from(seconds));
        }
        if let Some(acks) = cause.acks {
            headers.insert(headers::ACKS.clone(), answer::acks(acks));
        }
        answer
    }

    /// The failure as the result of a batch operation.
    pub fn as_result(&self) -> FailedOperation<'_> {
        let cause = &*self.0;
        let about = cause.code.about();
        let header = |name| cause.headers.get(name).and_then(|value| value.to_str().ok());
        FailedOperation {
            status: about.status.as_u16(),
            code: about.name.into(),
            detail: (&cause.detail).into(),
            maybe_applied: cause.maybe_applied,
            retry_after: cause.retry_after_seconds,
            context: header(&headers::CONTEXT).map(Cow::from),
            session: header(&headers::SESSION).map(Cow::from),
            staleness: header(&headers::STALENESS).and_then(|ms| ms.parse().ok()),
            index: cause.index.as_ref().map(|index| index.as_str().into()),
            field: cause.field.as_ref().map(Cow::from),
            etag: header(&ETAG).map(Cow::from),
            deleted: (cause.code == Code::NotFound).then(|| header(&headers::DELETED).is_some()),
        }
    }

    /// The problem document.
    pub fn problem<'a>(&'a self, error_context: ErrorContext<'a>) -> Problem<'a> {
        let cause = &*self.0;
        let about = cause.code.about();
        let replicas = cause.replicas.as_ref().map(|replicas| replicas.iter());
        Problem {
            r#type: format!("/errors/{}", about.name).into(),
            title: about.title.into(),
            status: about.status.as_u16(),
            detail: (&cause.detail).into(),
            code: about.name.into(),
            request_id: error_context.request_id.as_str().into(),
            maybe_applied: error_context.is_write.then_some(cause.maybe_applied),
            required: cause.acks.map(|acks| acks.required),
            acknowledged: cause.acks.map(|acks| acks.got),
            replicas: replicas.map(|all| all.map(ReplicaView::from).collect()),
            index: cause.index.as_ref().map(|index| index.as_str().into()),
            field: cause.field.as_ref().map(Cow::from),
            failed: cause.results.as_ref().map(Vec::len),
            results: cause.results.as_ref().map(|all| all.iter().map(Self::as_result).collect()),
        }
    }
}

impl From<OperationError> for Failure {
    fn from(error: OperationError) -> Self {
        let failure = Self::new(code_of(&error), detail_of(&error));
        let failure = if error.maybe_applied() { failure.maybe_applied() } else { failure };
        match error {
            OperationError::VersionNotFound { context, reached, epoch, .. }
            | OperationError::TooManySiblings { context, reached, epoch, .. } => {
                failure.with_context(&context).with_answers(reached, epoch)
            }
            OperationError::PreconditionFailed { set, context, reached, epoch } => {
                failure.with_etag(set).with_context(&context).with_answers(reached, epoch)
            }
            OperationError::Unavailable(reached)
            | OperationError::SessionAhead(reached)
            | OperationError::Exact(
                ExactFailure::NoMajority(reached)
                | ExactFailure::Undecided(reached)
                | ExactFailure::TooFewCopies(reached),
            ) => failure.with_reached(reached),
            OperationError::Damaged(reached) => failure.with_reached(before_deadline(reached)),
            OperationError::Timeout { reached, context, .. } => {
                failure.with_reached(reached).with_optional_context(context)
            }
            OperationError::LevelNotReached { reached, context, .. } => {
                failure.with_reached(before_deadline(reached)).with_optional_context(context)
            }
            OperationError::Exact(ExactFailure::NotUnique(index)) => {
                Self(Box::new(Cause { index: Some(index), ..*failure.0 }))
            }
            OperationError::Exact(ExactFailure::Field(report, refusal)) => {
                let mut refused = Self::from(*refusal).with_detail(failure.0.detail);
                refused.0.field = Some(report.field);
                refused
            }
            _ => failure,
        }
    }
}

fn detail_of(error: &OperationError) -> String {
    let was_asked = |report: &&ReplicaReport| {
        !matches!(report.outcome, ReplicaOutcome::NotSent | ReplicaOutcome::Down)
    };
    match error {
        // The time ran out at the first replica, so a lower level would not help.
        OperationError::Timeout { reached, maybe_applied: false, .. }
            if reached.acks.got == 0 && reached.replicas.iter().filter(was_asked).count() <= 1 =>
        {
            "the request has waited too long, for earlier writes of its key or for a slow node; retry \
             with a longer timeout, and write a busy key less often"
                .into()
        }
        _ => error.to_string(),
    }
}

/// Corrects the report of an operation that has failed before its deadline, and so has not waited for all replicas.
fn before_deadline(mut reached: Reached) -> Reached {
    let open = reached.replicas.iter_mut().filter(|it| it.outcome == ReplicaOutcome::Timeout);
    open.for_each(|it| it.outcome = ReplicaOutcome::Pending);
    reached
}

impl From<ListError> for Failure {
    fn from(error: ListError) -> Self {
        let code = match error {
            ListError::Operation(error) => return error.into(),
            ListError::Cursor(_) => Code::InvalidCursor,
            ListError::Unsorted => Code::InvalidParameter,
        };
        Self::new(code, error.to_string())
    }
}

impl From<FindError> for Failure {
    fn from(error: FindError) -> Self {
        let detail = error.to_string();
        let code = match error {
            FindError::Operation(error) => return error.into(),
            FindError::Unavailable(reached) => {
                return Self::new(Code::Unavailable, detail).with_reached(reached);
            }
            FindError::NoSuchIndex(..) => Code::NoSuchIndex,
            FindError::Unfit(_) => Code::InvalidParameter,
            FindError::Cursor(_) => Code::InvalidCursor,
            FindError::Building(_) => Code::IndexBuilding,
            FindError::Failed(..) => Code::IndexFailed,
        };
        Self::new(code, detail)
    }
}

impl From<TopologyError> for Failure {
    fn from(error: TopologyError) -> Self {
        let code = match error {
            TopologyError::NotServing(error) => return error.into(),
            TopologyError::Running(_) => Code::TransitionRunning,
            TopologyError::Unfinished(_) | TopologyError::OldSite(_) => Code::UpgradeUnfinished,
            TopologyError::NotEmpty(_) => Code::BucketNotEmpty,
            TopologyError::Invitation(InvitationError::Used) => Code::InvitationUsed,
            TopologyError::Invitation(InvitationError::Expired) => Code::InvitationExpired,
            TopologyError::Invitation(InvitationError::TooMany) => Code::InvalidRequest,
            TopologyError::NoTransition => Code::NoTransition,
            TopologyError::EpochChanged => Code::EpochChanged,
            TopologyError::Alive(_) => Code::NodeAlive,
            TopologyError::Wrong(_) => Code::InvalidParameter,
            TopologyError::NoMajority(_)
            | TopologyError::Silent(_)
            | TopologyError::Unconfirmed(_) => Code::Unavailable,
            TopologyError::Token(TokenError::Grant(_)) => Code::InvalidRequest,
            TopologyError::Token(TokenError::Unknown(_)) => Code::NoSuchToken,
            TopologyError::Token(_) => Code::TokenConflict,
            TopologyError::Site(SiteError::Unknown(_)) => Code::NoSuchSite,
            TopologyError::Site(SiteError::Conflict(_)) => Code::SiteConflict,
            TopologyError::Site(SiteError::RolledBack) => Code::SiteRolledBack,
            TopologyError::Site(SiteError::Unreachable(_)) => Code::SiteUnreachable,
        };
        let is_open = matches!(error, TopologyError::NoMajority(_) | TopologyError::Unconfirmed(_));
        let failure = Self::new(code, error.to_string());
        if is_open { failure.maybe_applied() } else { failure }
    }
}

fn code_of(error: &OperationError) -> Code {
    match error {
        OperationError::Level(_) => Code::InvalidParameter,
        OperationError::NotImplemented(_) => Code::NotImplemented,
        OperationError::VersionNotFound { .. } => Code::VersionNotFound,
        OperationError::PreconditionFailed { .. }
        | OperationError::Exact(ExactFailure::Field(..)) => Code::PreconditionFailed,
        OperationError::TooManySiblings { .. } => Code::TooManySiblings,
        OperationError::DiskFull { .. } => Code::DiskFull,
        OperationError::NotReady(_) => Code::NotReady,
        OperationError::Unavailable(_) | OperationError::Damaged(_) => Code::Unavailable,
        OperationError::SessionAhead(_) => Code::SessionAhead,
        OperationError::Timeout { .. } => Code::Timeout,
        OperationError::LevelNotReached { .. } => Code::LevelNotReached,
        OperationError::Internal { .. } => Code::Internal,
        OperationError::Overloaded => Code::Overloaded,
        OperationError::KeyReused => Code::IdempotencyKeyReused,
        OperationError::Document(DocumentError::Invalid(_)) => Code::InvalidRequest,
        OperationError::Document(DocumentError::Off(_)) => Code::DocumentsOff,
        OperationError::Document(DocumentError::TooLarge(_)) => Code::ValueTooLarge,
        OperationError::Document(
            DocumentError::NoObject
            | DocumentError::Unreadable(_)
            | DocumentError::WrongType { .. }
            | DocumentError::Overflow(_),
        ) => Code::WrongType,
        OperationError::Undeclared(_) => Code::BucketUndeclared,
        OperationError::Exact(ExactFailure::NotExact(_)) => Code::NotExact,
        OperationError::Exact(ExactFailure::NotUnique(_)) => Code::NotUnique,
        OperationError::Exact(ExactFailure::IndexBuilding(_)) => Code::IndexBuilding,
        OperationError::Exact(ExactFailure::Unindexable(_)) => Code::WrongType,
        OperationError::Exact(ExactFailure::TooLarge | ExactFailure::TooManyTerms) => {
            Code::ValueTooLarge
        }
        OperationError::Exact(ExactFailure::NoMajority(_) | ExactFailure::TooFewCopies(_)) => {
            Code::Unavailable
        }
        OperationError::Exact(ExactFailure::ReceiptsFull | ExactFailure::AccountFull) => {
            Code::Overloaded
        }
        OperationError::Exact(ExactFailure::Undecided(_)) => Code::Timeout,
    }
}
