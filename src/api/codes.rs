//! Every error code of the API: its status, and what `/errors/<code>` says about it.

mod table;

use http::StatusCode;

pub use table::ABOUT;

/// A stable, machine-readable error code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Code {
    /// The bucket's name breaks the rules.
    InvalidBucket,
    /// The key is missing, too long or wrongly encoded.
    InvalidKey,
    /// A parameter is unknown, malformed, contradictory or does not fit the request.
    InvalidParameter,
    /// The context token can't be used.
    InvalidContext,
    /// The session token is not valid.
    InvalidSession,
    /// The cursor can't be used for this list.
    InvalidCursor,
    /// The change feed position is malformed, or belongs to another bucket or prefix.
    InvalidPosition,
    /// An atomic batch names a bucket that is not exact, or several buckets.
    NotExact,
    /// The body does not match its digest.
    DigestMismatch,
    /// Anything else that is wrong with a request.
    InvalidRequest,
    /// The caller is not authenticated.
    Unauthenticated,
    /// The caller lacks the right.
    Forbidden,
    /// The bucket is over its quota.
    QuotaExceeded,
    /// The invitation was already used.
    InvitationUsed,
    /// The invitation is too old.
    InvitationExpired,
    /// A web page from another origin attempts a write.
    ForeignOrigin,
    /// A request without a token names a host that is not the node's.
    ForeignHost,
    /// Nothing is stored under the key.
    NotFound,
    /// The version asked for is no longer there.
    VersionNotFound,
    /// No such path.
    NoSuchRoute,
    /// No such token.
    NoSuchToken,
    /// No such hold, checkpoint or checkpoint file.
    NoSuchCheckpoint,
    /// The bucket has no index of this name.
    NoSuchIndex,
    /// The cluster knows no site of this name.
    NoSuchSite,
    /// The path takes other methods.
    MethodNotAllowed,
    /// Neither form of siblings is acceptable.
    NotAcceptable,
    /// The route takes JSON, and the request has another media type.
    UnsupportedMediaType,
    /// Headers or body stopped arriving.
    BodyTimeout,
    /// The write would leave too many siblings.
    TooManySiblings,
    /// The key has siblings, and the call needs one value.
    HasSiblings,
    /// A transition is under way already.
    TransitionRunning,
    /// The bucket holds something.
    BucketNotEmpty,
    /// The cluster takes writes only in declared buckets.
    BucketUndeclared,
    /// Creating or revoking the token conflicts with the existing tokens.
    TokenConflict,
    /// The request breaks a rule of sharing buckets.
    SiteConflict,
    /// The site was restored from older copies of its disks.
    SiteRolledBack,
    /// The cluster's feature level is too low, or can't rise yet.
    UpgradeUnfinished,
    /// The bucket's change feed is turned off.
    ChangesOff,
    /// The bucket takes no edits.
    DocumentsOff,
    /// An edit does not fit the stored value.
    WrongType,
    /// Another key has the same term in a unique index.
    NotUnique,
    /// The build of a unique index has found duplicates.
    IndexFailed,
    /// The cluster's epoch differs from the one that the request expects.
    EpochChanged,
    /// There is no transition to act on.
    NoTransition,
    /// A node that was declared dead still answers.
    NodeAlive,
    /// The node lacks the certificate authority's certificates or key.
    NoAuthority,
    /// A condition did not hold.
    PreconditionFailed,
    /// The range begins behind the end of the value.
    RangeNotSatisfiable,
    /// Another write came with the same `Idempotency-Key`.
    IdempotencyKeyReused,
    /// The condition of another operation of an atomic batch did not hold.
    NotApplied,
    /// The body is too large.
    ValueTooLarge,
    /// The request target is too long.
    TargetTooLong,
    /// The headers are too large.
    HeadersTooLarge,
    /// Too many requests at once.
    Overloaded,
    /// The token or the bucket has reached a rate or concurrency limit.
    RateLimited,
    /// Too many requests wait for changes.
    TooManyWatchers,
    /// This release does not implement the call.
    NotImplemented,
    /// Too few replicas are up.
    Unavailable,
    /// The node can't serve now.
    NotReady,
    /// Too few replicas have built the index.
    IndexBuilding,
    /// Another site could not be asked.
    SiteUnreachable,
    /// No reachable replica has all versions that the session has seen.
    SessionAhead,
    /// Too many connections at once.
    TooManyConnections,
    /// Too few replicas responded in time for the consistency level.
    Timeout,
    /// So many replicas have failed that the consistency level can't be reached.
    LevelNotReached,
    /// The disk is nearly full.
    DiskFull,
    /// A bug, or a failing disk.
    Internal,
}

/// The description of an error code.
#[derive(Debug)]
pub struct About {
    /// The error code.
    pub code: Code,
    /// The code's text.
    pub name: &'static str,
    /// The HTTP status.
    pub status: StatusCode,
    /// A short, human-readable summary.
    pub title: &'static str,
    /// When the error occurs.
    pub meaning: &'static str,
    /// Advice for the client.
    pub what_to_do: &'static str,
    /// `Retry-After`, in seconds.
    pub retry_after_seconds: Option<u16>,
}

impl Code {
    /// Status, title and advice.
    pub fn about(self) -> &'static About {
        &ABOUT[self as usize]
    }

    /// The code's text.
    pub fn name(self) -> &'static str {
        self.about().name
    }

    /// The code with this text.
    pub fn by_name(name: &str) -> Option<Self> {
        ABOUT.iter().find(|about| about.name == name).map(|about| about.code)
    }
}

#[cfg(test)]
mod tests;
