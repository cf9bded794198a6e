//! The names of the API's own headers. Header names are case-insensitive; these are lower-case, as
//! they are compared and written.

use http::{HeaderMap, HeaderName};

/// The prefix of all of the API's own headers.
pub(crate) const PREFIX: &str = "starling-";
/// The prefix of metadata headers, after [`PREFIX`].
pub(crate) const META_PREFIX: &str = "meta-";

/// `<got>/<required>/<n>`.
pub(crate) static ACKS: HeaderName = HeaderName::from_static("starling-acks");
/// The opaque token of what the client has seen.
pub(crate) static CONTEXT: HeaderName = HeaderName::from_static("starling-context");
/// The key has a tombstone.
pub(crate) static DELETED: HeaderName = HeaderName::from_static("starling-deleted");
/// The epoch of the cluster state that the response was made in.
pub(crate) static EPOCH: HeaderName = HeaderName::from_static("starling-epoch");
/// The code of the error.
pub(crate) static ERROR: HeaderName = HeaderName::from_static("starling-error");
/// When the key expires.
pub(crate) static EXPIRES: HeaderName = HeaderName::from_static("starling-expires");
/// Identifies a write, so that a retry has no second effect.
pub(crate) static IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
/// Names the request in logs.
pub(crate) static REQUEST_ID: HeaderName = HeaderName::from_static("starling-request-id");
/// A common name for [`REQUEST_ID`]; read, never written.
pub(crate) static X_REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
/// Whether a write with an `Idempotency-Key` had been done before.
pub(crate) static REPLAYED: HeaderName = HeaderName::from_static("starling-replayed");
/// In an exact bucket: the revision of the write.
pub(crate) static REVISION: HeaderName = HeaderName::from_static("starling-revision");
/// The token for a session's next request.
pub(crate) static SESSION: HeaderName = HeaderName::from_static("starling-session");
/// For a read with `max_staleness`: an upper bound on how stale the result is, in ms.
pub(crate) static STALENESS: HeaderName = HeaderName::from_static("starling-staleness");
/// `possible`: one member of an exact bucket was read without asking the others.
pub(crate) static STALE: HeaderName = HeaderName::from_static("starling-stale");
/// How many different versions the key holds.
pub(crate) static SIBLINGS: HeaderName = HeaderName::from_static("starling-siblings");
/// The public name of a version.
pub(crate) static VERSION: HeaderName = HeaderName::from_static("starling-version");

/// Whether a request has a header that `http` has no constant for. Comparing a request's few names is quicker than hashing
/// such a name.
pub(crate) fn has(headers: &HeaderMap, name: &HeaderName) -> bool {
    headers.keys().any(|sent| sent == name)
}
