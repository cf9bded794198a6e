//! The description of each error code.

use http::StatusCode;

use super::{About, Code};

const fn about(
    code: Code,
    name: &'static str,
    status: StatusCode,
    title: &'static str,
    texts: [&'static str; 2],
) -> About {
    let [meaning, what_to_do] = texts;
    About { code, name, status, title, meaning, what_to_do, retry_after_seconds: None }
}

const fn later(about: About, seconds: u16) -> About {
    About { retry_after_seconds: Some(seconds), ..about }
}

/// One entry for each code, in the order of [`Code`].
pub static ABOUT: [About; 67] = [
    about(
        Code::InvalidBucket,
        "invalid-bucket",
        StatusCode::BAD_REQUEST,
        "The bucket's name is not valid",
        [
            "A bucket is 1 to 128 of A-Z a-z 0-9 . _ -, the first a letter or digit. Nothing was \
             written.",
            "Correct the bucket's name in the path.",
        ],
    ),
    about(
        Code::InvalidKey,
        "invalid-key",
        StatusCode::BAD_REQUEST,
        "The key is not valid",
        [
            "A key is 1 to 2,048 bytes: the rest of the path after the bucket, percent-decoded \
             once; under /v1/kv64 the base64url of it. Nothing was written.",
            "Name a key, percent-encode its bytes (%00 to %FF), or use /v1/kv64.",
        ],
    ),
    about(
        Code::InvalidParameter,
        "invalid-parameter",
        StatusCode::BAD_REQUEST,
        "A parameter is not valid",
        [
            "A parameter is unknown, malformed, given twice with different values, or does not \
             fit the request or the key's replica set. Nothing was written.",
            "Read the detail: it names the parameter and what would be right.",
        ],
    ),
    about(
        Code::InvalidContext,
        "invalid-context",
        StatusCode::BAD_REQUEST,
        "The context token can't be used",
        [
            "The token can't be decoded, was not made by this cluster, or belongs to another key. \
             Nothing was written.",
            "Read the key and send the Starling-Context of that response, unchanged.",
        ],
    ),
    about(
        Code::InvalidSession,
        "invalid-session",
        StatusCode::BAD_REQUEST,
        "The session token is not valid",
        [
            "The token in Starling-Session is damaged, or belongs to another key or cluster.",
            "Send the token from the last response for this key unchanged, or begin again with new.",
        ],
    ),
    about(
        Code::InvalidCursor,
        "invalid-cursor",
        StatusCode::BAD_REQUEST,
        "The cursor can't be used for this list",
        [
            "The cursor is older than 24 hours, or was made for another bucket, prefix, start, end or reverse.",
            "Send `next` of the previous page, unchanged, with the same selection; or begin again without a cursor.",
        ],
    ),
    about(
        Code::InvalidPosition,
        "invalid-position",
        StatusCode::BAD_REQUEST,
        "The position can't be used for these changes",
        [
            "The position in `since` or Last-Event-ID can't be read, or belongs to another bucket or prefix.",
            "Send `next` of the last page, unchanged, with the same bucket and prefix; or begin again with \
             since=beginning.",
        ],
    ),
    about(
        Code::NotExact,
        "not-exact",
        StatusCode::BAD_REQUEST,
        "An atomic batch needs one exact bucket",
        [
            "The operations of an atomic batch are in several buckets, or in one that is not exact. Nothing was written.",
            "Keep the keys that change together in one bucket, and make it exact while it is empty.",
        ],
    ),
    about(
        Code::DigestMismatch,
        "digest-mismatch",
        StatusCode::BAD_REQUEST,
        "The body does not match its digest",
        [
            "The body that has arrived does not have the digest in Content-Digest, Repr-Digest or Content-MD5. \
             Nothing was written.",
            "Send the request again. If that fails too, compute the digest from the bytes as they are sent, after any \
             compression.",
        ],
    ),
    about(
        Code::InvalidRequest,
        "invalid-request",
        StatusCode::BAD_REQUEST,
        "The request is not valid",
        [
            "The request breaks the rules of HTTP/1.1 (such as one Host header) or of this API. Nothing was \
             written.",
            "Read the detail and correct the request.",
        ],
    ),
    about(
        Code::Unauthenticated,
        "unauthenticated",
        StatusCode::UNAUTHORIZED,
        "Authentication required",
        [
            "This node serves only callers that it knows (auth = \"enforce\"), or the call needs the right admin. The \
             request brought no token and no client certificate, or one that is unknown, revoked or expired.",
            "Send `Authorization: Bearer <token>`. `starling token create` makes one; the first is in the file admin-token \
             in each node's data directory.",
        ],
    ),
    about(
        Code::Forbidden,
        "forbidden",
        StatusCode::FORBIDDEN,
        "Permission denied",
        [
            "The caller is known, but lacks the right that this call needs, at least in this bucket.",
            "Read the detail: it names the right. Use another token, or have somebody with admin make one.",
        ],
    ),
    about(
        Code::QuotaExceeded,
        "quota-exceeded",
        StatusCode::FORBIDDEN,
        "The bucket is over its quota",
        [
            "The bucket stores more than its limit stored_bytes. Nothing was written. Reads, DELETE and PATCH work.",
            "Delete keys, or have the limit raised. Deletions count within 20 s.",
        ],
    ),
    about(
        Code::InvitationUsed,
        "invitation-used",
        StatusCode::FORBIDDEN,
        "The invitation was used already",
        [
            "Each invitation brings in one node, once.",
            "Make a new one with `starling cluster invite NODE`. If you have not used this one, find out who has, and \
             revoke that certificate.",
        ],
    ),
    about(
        Code::InvitationExpired,
        "invitation-expired",
        StatusCode::FORBIDDEN,
        "The invitation has expired",
        [
            "The invitation is unknown or has expired. Invitations are valid for an hour.",
            "Make a new one with `starling cluster invite NODE`.",
        ],
    ),
    about(
        Code::ForeignOrigin,
        "foreign-origin",
        StatusCode::FORBIDDEN,
        "A page of another origin may change nothing",
        [
            "A browser sent this for a page that did not come from this node, and such pages may change something \
             only where cors.origins names their origin. Nothing was written.",
            "Add the page's origin, such as https://shop.example, to cors.origins in the settings of all nodes.",
        ],
    ),
    about(
        Code::ForeignHost,
        "foreign-host",
        StatusCode::FORBIDDEN,
        "The node does not serve this name without a token",
        [
            "Any website could point a name of its own at this node, and then read it through a browser. So a node \
             that needs no token checks the Host header. Nothing was written.",
            "If the name is yours, add it to allowed_hosts (STARLING_ALLOWED_HOSTS) on all nodes, or send a token.",
        ],
    ),
    about(
        Code::NotFound,
        "not-found",
        StatusCode::NOT_FOUND,
        "There is no value",
        [
            "The key was never written, or all its versions are deleted; Starling-Deleted: true says \
             the latter.",
            "To write it, PUT it; no Starling-Context is needed.",
        ],
    ),
    about(
        Code::VersionNotFound,
        "version-not-found",
        StatusCode::NOT_FOUND,
        "The version is not there any more",
        [
            "The version named in ?version= was replaced, deleted, or never existed.",
            "Read the key without ?version= to see which versions there are.",
        ],
    ),
    about(
        Code::NoSuchRoute,
        "no-such-route",
        StatusCode::NOT_FOUND,
        "There is nothing at this path",
        [
            "The API has no such path. Trailing slashes are not accepted.",
            "See /openapi.json for the valid paths.",
        ],
    ),
    about(
        Code::NoSuchToken,
        "no-such-token",
        StatusCode::NOT_FOUND,
        "There is no such token",
        [
            "No token has this id: it was revoked, or never made.",
            "See GET /v1/tokens for the existing tokens.",
        ],
    ),
    about(
        Code::NoSuchCheckpoint,
        "no-such-checkpoint",
        StatusCode::NOT_FOUND,
        "There is no such hold or checkpoint",
        [
            "The hold has ended, the checkpoint is deleted, or the checkpoint has no such file.",
            "Begin the backup again, with a new id.",
        ],
    ),
    about(
        Code::NoSuchIndex,
        "no-such-index",
        StatusCode::NOT_FOUND,
        "There is no such index",
        [
            "The bucket has no index of this name.",
            "Check the name with `starling bucket get BUCKET`, or declare the index with `starling index create`.",
        ],
    ),
    about(
        Code::NoSuchSite,
        "no-such-site",
        StatusCode::NOT_FOUND,
        "There is no such site",
        [
            "This cluster knows no site of this name. Each cluster names its sites itself.",
            "Check the name with `starling site status`, or add the site with `starling site add`.",
        ],
    ),
    about(
        Code::MethodNotAllowed,
        "method-not-allowed",
        StatusCode::METHOD_NOT_ALLOWED,
        "The path does not take this method",
        [
            "The path exists, but takes other methods.",
            "Use one of the methods that the detail and Allow name.",
        ],
    ),
    about(
        Code::NotAcceptable,
        "not-acceptable",
        StatusCode::NOT_ACCEPTABLE,
        "No acceptable media type for siblings",
        [
            "The key has siblings, and Accept allows neither application/json nor \
             multipart/mixed.",
            "Accept one of them, or read one version with ?version=.",
        ],
    ),
    about(
        Code::UnsupportedMediaType,
        "unsupported-media-type",
        StatusCode::UNSUPPORTED_MEDIA_TYPE,
        "The call takes JSON",
        [
            "The call takes a JSON body, and the request's Content-Type is another one, or its body is compressed.",
            "Send uncompressed JSON with Content-Type: application/json. A PATCH also takes application/merge-patch+json.",
        ],
    ),
    about(
        Code::BodyTimeout,
        "body-timeout",
        StatusCode::REQUEST_TIMEOUT,
        "The request stopped arriving",
        [
            "The headers did not all arrive in time, or the body stalled for too long, or came slowly \
             while other requests needed its memory or its place in requests_at_once. Nothing was written.",
            "Send the request again, without pausing; a large value at 256 KiB a second or more.",
        ],
    ),
    about(
        Code::TooManySiblings,
        "too-many-siblings",
        StatusCode::CONFLICT,
        "The key has too many siblings",
        [
            "This write would leave more versions than max_siblings, or versions that together are larger \
             than eight times max_value_bytes, or less on a node with little memory. Nothing was written.",
            "Read the key, merge what is there, and write the result with the context of that \
             read.",
        ],
    ),
    about(
        Code::HasSiblings,
        "has-siblings",
        StatusCode::CONFLICT,
        "The key has siblings",
        [
            "A PATCH of a key gives its value a new ttl, and the key holds several values that were written at the same \
             time. Nothing was written.",
            "Read the key, merge its values, and PUT the result with the new ttl and the context of that read.",
        ],
    ),
    about(
        Code::TransitionRunning,
        "transition-running",
        StatusCode::CONFLICT,
        "A transition is under way",
        [
            "The layout is changing already, and only one change can be under way at a time.",
            "Watch GET /v1/cluster until the transition is over, or abort it.",
        ],
    ),
    about(
        Code::BucketNotEmpty,
        "bucket-not-empty",
        StatusCode::CONFLICT,
        "The bucket is not empty",
        [
            "The properties exact and group_by can't change while any node holds something of the bucket, deleted keys included.",
            "Use another bucket. If nobody needs the keys of this one, remove it with `starling bucket drop`.",
        ],
    ),
    about(
        Code::BucketUndeclared,
        "bucket-undeclared",
        StatusCode::CONFLICT,
        "The bucket is not declared",
        [
            "The cluster has declared_only, and this bucket has no properties of its own. Nothing was written.",
            "Check the bucket's name, or declare it with `starling bucket create`.",
        ],
    ),
    about(
        Code::TokenConflict,
        "token-conflict",
        StatusCode::CONFLICT,
        "Conflict with an existing token",
        [
            "Two tokens have the name already, a token with another name has the certificate, the token is the last one \
             with admin, a token with admin would renew an isolated one, or there are too many.",
            "Read the detail, then choose another name, or revoke or make another token first.",
        ],
    ),
    about(
        Code::SiteConflict,
        "site-conflict",
        StatusCode::CONFLICT,
        "The request breaks a rule of sites",
        [
            "A site can join a bucket only while it holds nothing of it. A shared bucket keeps its kind and `changes`, and \
             can't be dropped. A site's name stands for one other cluster.",
            "Follow the advice in `detail`. Nothing was changed.",
        ],
    ),
    about(
        Code::SiteRolledBack,
        "site-rolled-back",
        StatusCode::CONFLICT,
        "The site was rolled back",
        [
            "All nodes of this site were restored from older copies of their disks. It may hold keys that other sites have \
             deleted since, so it shares nothing until it has rejoined them.",
            "Run `starling site rejoin` at the restored site.",
        ],
    ),
    about(
        Code::UpgradeUnfinished,
        "upgrade-unfinished",
        StatusCode::CONFLICT,
        "An upgrade is not finished",
        [
            "The upgrade can't be finished yet, or another site has not finished its upgrade to 0.6.0.",
            "Run `starling cluster upgrade` in that cluster to see what is missing.",
        ],
    ),
    about(
        Code::ChangesOff,
        "changes-off",
        StatusCode::CONFLICT,
        "The bucket does not list its changes",
        [
            "Clients can follow a bucket only if its property `changes` is true.",
            "Run `starling bucket set BUCKET --changes true`.",
        ],
    ),
    about(
        Code::DocumentsOff,
        "documents-off",
        StatusCode::CONFLICT,
        "The bucket takes no edits",
        [
            "Only document buckets and exact buckets take edits. Nothing was written.",
            "Run `starling bucket set BUCKET --documents true` on an empty bucket, or store whole values with PUT.",
        ],
    ),
    about(
        Code::WrongType,
        "wrong-type",
        StatusCode::CONFLICT,
        "The edit does not fit the value",
        [
            "A path meets another type, a number would overflow, or the value is not a JSON object. Nothing was written.",
            "Read the key. Correct the path, or replace the field with `set`.",
        ],
    ),
    about(
        Code::NotUnique,
        "not-unique",
        StatusCode::CONFLICT,
        "Another key has this value in a unique index",
        [
            "The write would give two keys the same values in the fields of a unique index. The field index names it. \
             Nothing was written.",
            "Use other values, or change the other key in the same atomic batch. A query of the index finds that key.",
        ],
    ),
    about(
        Code::IndexFailed,
        "index-failed",
        StatusCode::CONFLICT,
        "The index could not be built",
        [
            "The index is unique, and two keys had the same values when it was built. This declaration enforces nothing.",
            "Change or delete one of the keys that the detail names, and declare the index again.",
        ],
    ),
    about(
        Code::EpochChanged,
        "epoch-changed",
        StatusCode::CONFLICT,
        "The cluster state has changed",
        [
            "The state is not the one that the call was made for, or another change was decided \
             first.",
            "Read GET /v1/cluster, plan again, and apply that.",
        ],
    ),
    about(
        Code::NoTransition,
        "no-transition",
        StatusCode::CONFLICT,
        "There is no transition",
        ["There is no transition that could be aborted.", "Nothing needs to be done."],
    ),
    about(
        Code::NodeAlive,
        "node-alive",
        StatusCode::CONFLICT,
        "A node that was declared dead is alive",
        [
            "Only a node whose process will never run again may be declared dead, and this one responded.",
            "Let it leave instead, or stop it for good first.",
        ],
    ),
    about(
        Code::NoAuthority,
        "no-authority",
        StatusCode::CONFLICT,
        "The node can't do this without the authority",
        [
            "Invitations need the certificate authority (tls.authority), and redeeming them needs its key \
             (tls.authority_key). This node lacks the setting.",
            "Ask a node that has the setting. If none is up, make the certificate with `starling cert node`.",
        ],
    ),
    about(
        Code::PreconditionFailed,
        "precondition-failed",
        StatusCode::PRECONDITION_FAILED,
        "The condition does not hold",
        [
            "If-Match, If-None-Match or If-Unmodified-Since did not hold for the versions that were found. Nothing was \
             written. An If-Match with a weak ETag (W/) never holds; proxies that compress responses make \
             ETags weak. If the error has a field, an edit's expect, at_least or at_most did not hold for that field.",
            "Read the key, decide again, and use the ETag and the context of that response.",
        ],
    ),
    about(
        Code::RangeNotSatisfiable,
        "range-not-satisfiable",
        StatusCode::RANGE_NOT_SATISFIABLE,
        "The range is outside the value",
        [
            "Range has none of the value's bytes. Content-Range has the value's length.",
            "If you resume a download and have that many bytes, it is complete. Otherwise read the value without Range.",
        ],
    ),
    about(
        Code::IdempotencyKeyReused,
        "idempotency-key-reused",
        StatusCode::UNPROCESSABLE_ENTITY,
        "The Idempotency-Key was used for another write",
        [
            "A write of this key came with the same Idempotency-Key, and another method, value, type, metadata or \
             ttl. Nothing was written.",
            "Generate a new Idempotency-Key for each write, and reuse it only to retry that write.",
        ],
    ),
    about(
        Code::NotApplied,
        "not-applied",
        StatusCode::FAILED_DEPENDENCY,
        "Another operation has failed",
        [
            "Only in the results of an atomic batch: the condition of another operation did not hold, so this one was not done.",
            "Look at the results with the status 412, decide again, and send the whole batch again.",
        ],
    ),
    about(
        Code::ValueTooLarge,
        "value-too-large",
        StatusCode::PAYLOAD_TOO_LARGE,
        "The body is too large",
        [
            "The value is above max_value_bytes, or a JSON body above 1 MiB. Nothing was written. For a GET in a batch: \
             the value does not fit the response.",
            "Split the value, or raise max_value_bytes on all nodes. Read a large value with GET /v1/kv.",
        ],
    ),
    about(
        Code::TargetTooLong,
        "target-too-long",
        StatusCode::URI_TOO_LONG,
        "The request target is too long",
        ["Path and query together are above 16 KiB.", "Shorten the key or the query."],
    ),
    about(
        Code::HeadersTooLarge,
        "headers-too-large",
        StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
        "The headers are too large",
        [
            "There are more than 100 headers, the header block is above 48 KiB, or the Starling-Meta-* \
             headers are above 4 KiB. Nothing was written.",
            "Send fewer or shorter headers; large metadata belongs in the value.",
        ],
    ),
    later(
        about(
            Code::Overloaded,
            "overloaded",
            StatusCode::TOO_MANY_REQUESTS,
            "The node has too much in flight",
            [
                "This node has reached its limit of concurrent requests (max_requests, or fewer while all requests \
                 are slow), or of the memory that they hold (max_in_flight_bytes). \
                 Nothing was written.",
                "Retry with backoff, or through another node.",
            ],
        ),
        1,
    ),
    later(
        about(
            Code::RateLimited,
            "rate-limited",
            StatusCode::TOO_MANY_REQUESTS,
            "A limit is reached",
            [
                "The token or the bucket has reached the limit that the detail names. Nothing was written.",
                "Retry after Retry-After, and send less, or have the limit raised.",
            ],
        ),
        1,
    ),
    later(
        about(
            Code::TooManyWatchers,
            "too-many-watchers",
            StatusCode::TOO_MANY_REQUESTS,
            "Too many requests wait for changes",
            [
                "This node has reached max_watchers, its limit on requests that wait for changes.",
                "Retry after a pause, or through another node. One reader of a bucket can replace many that wait for \
                 single keys.",
            ],
        ),
        1,
    ),
    about(
        Code::NotImplemented,
        "not-implemented",
        StatusCode::NOT_IMPLEMENTED,
        "This is not implemented",
        [
            "The request has a Transfer-Encoding other than chunked, or this version can't do the call. Nothing was \
             written.",
            "Send the body with Content-Length, or only chunked. For a call that this version lacks, use a newer one.",
        ],
    ),
    later(
        about(
            Code::Unavailable,
            "unavailable",
            StatusCode::SERVICE_UNAVAILABLE,
            "Too few replicas are up, or undamaged",
            [
                "The failure detector knows that too few replicas are up for the level, and nothing \
                 was sent to any of them; or copies of the key are damaged, and too few others have \
                 an undamaged one.",
                "Retry when more nodes are up, ask for a lower level, or for sloppy=true. Where \
                 copies are damaged, see the detail.",
            ],
        ),
        1,
    ),
    later(
        about(
            Code::NotReady,
            "not-ready",
            StatusCode::SERVICE_UNAVAILABLE,
            "The node is not ready",
            [
                "The node is starting or stopping, or has no layout yet, or its new cluster is being set up.",
                "Retry later, or through another node; GET /readyz tells when.",
            ],
        ),
        1,
    ),
    later(
        about(
            Code::IndexBuilding,
            "index-building",
            StatusCode::SERVICE_UNAVAILABLE,
            "The index is being built",
            [
                "Too few replicas have indexed all their keys, so a query could miss some, or a write could make a duplicate in a unique index.",
                "Retry later. `starling cluster status` shows the progress.",
            ],
        ),
        1,
    ),
    later(
        about(
            Code::SiteUnreachable,
            "site-unreachable",
            StatusCode::SERVICE_UNAVAILABLE,
            "Another site could not be asked",
            [
                "The site does not respond, refuses the token, or has a node down and can't tell whether it holds the bucket.",
                "Check the site's URLs, certificate authority, token and nodes, and retry. Nothing was changed.",
            ],
        ),
        1,
    ),
    later(
        about(
            Code::SessionAhead,
            "session-ahead",
            StatusCode::SERVICE_UNAVAILABLE,
            "The session is ahead of the replicas",
            [
                "No reachable replica has all versions that the session has seen. Nothing was written.",
                "Retry with the same token. To go on without its guarantees, begin again with new.",
            ],
        ),
        1,
    ),
    later(
        about(
            Code::TooManyConnections,
            "too-many-connections",
            StatusCode::SERVICE_UNAVAILABLE,
            "The node has too many connections",
            [
                "This node is at max_connections; the connection was closed.",
                "Use fewer connections and keep them open, or connect to another node.",
            ],
        ),
        1,
    ),
    about(
        Code::Timeout,
        "timeout",
        StatusCode::GATEWAY_TIMEOUT,
        "The level was not reached in time",
        [
            "Replicas were asked, and too few answered before the deadline. A write may have been \
             applied: maybe_applied says so.",
            "Retry. For a write, send the Starling-Context of this response, if it has one, so that the retry \
             replaces this write.",
        ],
    ),
    about(
        Code::LevelNotReached,
        "level-not-reached",
        StatusCode::GATEWAY_TIMEOUT,
        "The level can no longer be reached",
        [
            "Replicas were asked, and so many failed that the level can't be reached. A write may \
             have been applied: maybe_applied says so.",
            "Retry. For a write, send the Starling-Context of this response, if it has one, so that the retry \
             replaces this write.",
        ],
    ),
    later(
        about(
            Code::DiskFull,
            "disk-full",
            StatusCode::INSUFFICIENT_STORAGE,
            "The disk is nearly full",
            [
                "The free space has fallen below storage.min_free_bytes, and is not well above it again. Nothing was written; reads still \
                 work, and deletions until half of that space is used up.",
                "Delete values that nobody needs, free some other space, or add a node. `starling cluster status` \
                 says whether expired values take the space.",
            ],
        ),
        30,
    ),
    about(
        Code::Internal,
        "internal",
        StatusCode::INTERNAL_SERVER_ERROR,
        "Something is wrong in the node",
        [
            "A bug, or a disk that fails; logged with the request id.",
            "Look into the node's log for the request id, and report it.",
        ],
    ),
];
