//! The parameters, headers and responses that several paths share.

use serde_json::{Map, Value, json};

use crate::message::error::ABOUT;
use starling_types::Level;
use starling_types::duration::PATTERN;

/// A reference to a shared parameter.
pub(super) fn parameter(name: &str) -> Value {
    json!({"$ref": format!("#/components/parameters/{name}")})
}

/// References to shared parameters.
pub(super) fn parameters(names: &[&str]) -> Value {
    names.iter().map(|name| parameter(name)).collect()
}

pub(super) fn schema(name: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{name}")})
}

pub(super) fn headers(names: &[&str]) -> Value {
    let reference =
        |name: &&str| ((*name).to_owned(), json!({"$ref": format!("#/components/headers/{name}")}));
    names.iter().map(reference).collect::<Map<_, _>>().into()
}

/// The only successful response of a call.
pub(super) fn one_of(status: u16, description: &str, media_type: &str, schema: Value) -> Value {
    json!({ status.to_string(): {
        "description": description,
        "headers": headers(&["Starling-Request-Id"]),
        "content": { media_type: { "schema": schema } }
    }})
}

/// 200 with JSON.
pub(super) fn reply(description: &str, name: &str) -> Value {
    one_of(200, description, "application/json", schema(name))
}

/// The schema of a binary body. Client generators support this form, but not a wildcard media type.
pub(super) fn bytes() -> Value {
    json!({"type": "string", "format": "binary"})
}

/// Every call can have these errors: the target or the headers are too long, or the transfer coding is unknown.
const ALWAYS: [u16; 3] = [414, 431, 501];

/// Adds the errors with these statuses, and those that every call can have.
pub(super) fn with_errors(mut responses: Value, statuses: &[u16]) -> Value {
    for status in statuses.iter().chain(&ALWAYS) {
        let reference = json!({"$ref": format!("#/components/responses/E{status}")});
        responses[status.to_string()] = reference;
    }
    responses
}

/// Adds the `foreign-origin` error to each mutating operation of a path.
pub(super) fn refuse_foreign_pages(path: &mut Value) {
    for (method, operation) in path.as_object_mut().into_iter().flatten() {
        if !["get", "head"].contains(&method.as_str()) {
            operation["responses"]["403"] = json!({"$ref": "#/components/responses/E403"});
        }
    }
}

/// A request's body.
pub(super) fn body(description: &str, media_type: &str, schema: Value) -> Value {
    let content = json!({ media_type: { "schema": schema } });
    json!({"description": description, "required": true, "content": content})
}

/// A request's JSON body.
pub(super) fn json_body(name: &str) -> Value {
    body("At most 1 MiB", "application/json", schema(name))
}

const PROTECTION: [&str; 4] =
    ["Cache-Control", "Vary", "X-Content-Type-Options", "Content-Security-Policy"];

fn kv_headers(more: &[&str]) -> Value {
    let common = [
        "Starling-Context",
        "Starling-Session",
        "Starling-Acks",
        "Starling-Epoch",
        "Starling-Request-Id",
    ];
    headers(&[&common[..], &PROTECTION, more].concat())
}

/// The successful responses to reads of keys.
pub(super) fn kv_read() -> Value {
    let value_headers = [
        "Starling-Version",
        "Starling-Siblings",
        "Starling-Deleted",
        "Starling-Expires",
        "Starling-Revision",
        "Starling-Stale",
        "Starling-Staleness",
        "Starling-Meta-name",
        "ETag",
        "Last-Modified",
        "Content-Encoding",
        "Accept-Ranges",
    ];
    json!({
        "200": {
            "description": "The value, with the Content-Type that it was stored with, whichever that is",
            "headers": kv_headers(&value_headers),
            "content": {"application/octet-stream": {"schema": bytes()}}
        },
        "206": {
            "description": "The bytes of the value that Range names",
            "headers": kv_headers(&[&value_headers[..], &["Content-Range"]].concat()),
            "content": {"application/octet-stream": {"schema": bytes()}}
        },
        "300": {
            "description": "Siblings, at least one of them live. HEAD: without length and type",
            "headers": kv_headers(&["Starling-Siblings", "Starling-Staleness", "ETag", "Last-Modified"]),
            "content": {
                "application/json": {"schema": schema("Siblings")},
                "multipart/mixed": {"schema": {
                    "type": "array",
                    "description": "One part per sibling, raw, each with its Content-Type and \
                        Starling-Version; a deleted one is empty, with Starling-Deleted: true",
                    "items": {}
                }}
            }
        },
        "304": {
            "description": "The client has this already, by If-None-Match or If-Modified-Since",
            "headers": kv_headers(&["Starling-Siblings", "Starling-Staleness", "ETag"])
        }
    })
}

/// The successful response to writes of keys.
pub(super) fn kv_write() -> Value {
    json!({"204": {
        "description": "Written at the requested level; with an ETag if there is a single version",
        "headers":
            kv_headers(&[
                "Starling-Version", "Starling-Siblings", "Starling-Replayed", "Starling-Expires", "Starling-Revision", "ETag",
            ])
    }})
}

/// Describes one response for each error status, and lists that status's error codes in it.
pub(super) fn error_responses() -> Value {
    let mut responses = Map::new();
    for about in &ABOUT {
        let name = format!("E{}", about.status.as_u16());
        let line = format!("`{}`: {}", about.name, about.meaning);
        let response = responses.entry(name).or_insert_with(|| {
            json!({
                "description": "",
                "headers": headers(&error_headers(about.status.as_u16())),
                "content": {"application/problem+json": {"schema": schema("Problem")}}
            })
        });
        let before = response["description"].as_str().unwrap_or_default();
        let gap = if before.is_empty() { "" } else { "\n\n" };
        response["description"] = format!("{before}{gap}{line}").into();
    }
    responses.into()
}

fn error_headers(status: u16) -> Vec<&'static str> {
    let mut names = vec!["Starling-Error", "Starling-Request-Id"];
    names.extend(match status {
        404 => &[
            "Starling-Context",
            "Starling-Session",
            "Starling-Staleness",
            "Starling-Deleted",
            "Starling-Acks",
            "Starling-Epoch",
        ][..],
        401 => &["WWW-Authenticate"],
        405 => &["Allow"],
        409 => &["Starling-Context"],
        412 => &["Starling-Context", "ETag", "Starling-Acks", "Starling-Epoch"],
        416 => &["Content-Range"],
        429 | 507 => &["Retry-After"],
        503 => &["Retry-After", "Starling-Acks", "Starling-Epoch"],
        504 => &["Starling-Context", "Starling-Acks", "Starling-Epoch"],
        _ => &[],
    });
    names
}

/// A parameter that can be asked for in the query and as a header.
fn both(name: &str, header: &str, description: &str, schema: Value) -> [Value; 2] {
    let one = |place: &str, name: &str| json!({"name": name, "in": place, "description": description, "schema": schema});
    [one("query", name), one("header", header)]
}

/// `components.parameters`.
pub(super) fn shared_parameters() -> Value {
    let count = json!({"type": "integer", "minimum": 1, "maximum": 255});
    let of_reads = json!({"oneOf": [{"enum": Level::NAMES_FOR_READS}, count]});
    let of_writes = json!({"oneOf": [{"enum": Level::NAMES}, count]});
    let timeout = json!({"type": "string", "pattern": format!("^{PATTERN}$"), "default": "5s"});
    let duration = json!({"type": "string", "pattern": format!("^{PATTERN}$")});
    let staleness = "1ms to 1h, in place of a level: the read sees every quorum write that is older. Lists take it only in exact buckets";
    let level = "How many replicas answer: a name in any case, or 1 to n. Default: the bucket's, otherwise quorum";
    let asked = [
        ("Consistency", both("consistency", "Starling-Consistency", level, of_reads.clone())),
        ("WriteConsistency", both("consistency", "Starling-Consistency", level, of_writes.clone())),
        ("R", both("r", "Starling-R", "Like consistency, and wins over it", of_reads)),
        ("W", both("w", "Starling-W", "Like consistency, and wins over it", of_writes)),
        ("Timeout", both("timeout", "Starling-Timeout", "At most 60 s", timeout)),
        ("MaxStaleness", both("max_staleness", "Starling-Max-Staleness", staleness, duration)),
        (
            "Sloppy",
            both(
                "sloppy",
                "Starling-Sloppy",
                "Whether other nodes may stand in for replicas that are down. Default: the \
                 bucket's, otherwise false",
                json!({"enum": ["true", "false"]}),
            ),
        ),
        (
            "Ttl",
            both(
                "ttl",
                "Starling-Ttl",
                "How long the value lives, up to 3650d; none: no expiry; keep: as long as the \
                 longest-lived of the values that it replaces. Default: the bucket's",
                json!({"type": "string", "pattern": format!("^({PATTERN}|none|keep)$")}),
            ),
        ),
        (
            "NewTtl",
            both(
                "ttl",
                "Starling-Ttl",
                "How long the value lives from now on, up to 3650d; none: no expiry. Needed, in either form",
                json!({"type": "string", "pattern": format!("^({PATTERN}|none)$")}),
            ),
        ),
    ];
    let mut all = single_parameters();
    for (name, [query, header]) in asked {
        all.insert(name.into(), query);
        all.insert(format!("{name}Header"), header);
    }
    all.into()
}

fn path(name: &str, description: &str, schema: Value) -> Value {
    json!({
        "name": name, "in": "path", "required": true, "description": description, "schema": schema
    })
}

fn single_parameters() -> Map<String, Value> {
    let text = || json!({"type": "string"});
    let query = |name: &str, description: &str, schema: Value| json!({"name": name, "in": "query", "description": description, "schema": schema});
    let bucket_name = json!({"type": "string", "pattern": "^[A-Za-z0-9][A-Za-z0-9._-]{0,127}$"});
    let entries = [
        ("SiteName", path("name", "This cluster's name for the site", bucket_name.clone())),
        ("Bucket", path("bucket", "The namespace; need not be created", bucket_name)),
        (
            "Key",
            path(
                "key",
                "The rest of the path, percent-decoded once: 1 to 2,048 bytes, any at all; \
                 slashes belong to it, + is a plus, nothing is normalised",
                text(),
            ),
        ),
        ("Key64", path("key", "The base64url of the key, with or without padding", text())),
        ("InvitationId", path("id", "The number of the invitation", text())),
        ("Serial", path("serial", "The serial number, in hex", text())),
        ("ErrorCode", path("code", "The code of the error", text())),
        ("UiFile", path("file", "The name of the file, as the page has it", text())),
        ("Version", query("version", "This version alone, raw", text())),
        (
            "From",
            query(
                "from",
                "BUCKET=NODE, with accept_loss: this exact bucket goes on from that node's copy, and nothing else is given up",
                text(),
            ),
        ),
        (
            "RingN",
            query(
                "n",
                "The ring of another replication factor",
                json!({"type": "integer", "minimum": 1}),
            ),
        ),
        (
            "TasksNode",
            query("node", "Another node, which must be up. Default: the one that answers", text()),
        ),
    ];
    let all = entries.into_iter().chain(flags()).chain(request_headers());
    all.map(|(name, value)| (name.to_owned(), value)).collect()
}

/// The query parameters that are `true` or `false`.
fn flags() -> [(&'static str, Value); 7] {
    let flag = |name: &str, description: &str| {
        let schema = json!({"type": "boolean", "default": false});
        json!({"name": name, "in": "query", "description": description, "schema": schema})
    };
    [
        (
            "AcceptLoss",
            flag(
                "accept_loss",
                "Give up, on all nodes, the keys whose only copies are damaged, and damaged hints. Refused while a node that may have a good copy is down. Exact buckets that have lost their majority go on from their latest copies",
            ),
        ),
        (
            "AcceptBucketLoss",
            flag(
                "accept_loss",
                "Set exact, documents or group_by although nodes are down. When they are back, they move their keys of the bucket into a file",
            ),
        ),
        (
            "Yield",
            flag(
                "yield",
                "With lww and in document buckets: concurrent writes without this flag win",
            ),
        ),
        (
            "Rewrite",
            flag(
                "rewrite",
                "Lets an lww bucket take an edit with only increments. The key must have a value",
            ),
        ),
        ("Local", flag("local", "Ask no other node, and leave out their reports")),
        (
            "AllBuckets",
            flag(
                "all",
                "Also list the other buckets that hold keys, and count the keys and bytes of each",
            ),
        ),
        (
            "RingNext",
            flag(
                "next",
                "The table that the running transition leads to; an error where none runs",
            ),
        ),
    ]
}

fn request_headers() -> [(&'static str, Value); 16] {
    let header = |name: &str, description: &str| {
        let schema = json!({"type": "string"});
        json!({"name": name, "in": "header", "description": description, "schema": schema})
    };
    [
        (
            "Context",
            header(
                "Starling-Context",
                "The versions that this write replaces, as a token from an earlier response; none: replace nothing; \
                 absent: replace the result of a read at the write's level",
            ),
        ),
        (
            "IdempotencyKey",
            header(
                "Idempotency-Key",
                "1 to 255 visible characters that name this write: sent again with it, the write has no \
                 second effect. Promised from quorum up, for 24 h or 128 later writes with such keys",
            ),
        ),
        (
            "Sender",
            header(
                "Starling-Sender",
                "A random name of 1 to 255 visible characters. In a document bucket, the Idempotency-Key of this write takes \
                 the place of the sender's last one. Use it for one write at a time, and take a new name after a retry",
            ),
        ),
        (
            "Session",
            header(
                "Starling-Session",
                "new, or the token from the last response for this key. Lists take it only in exact buckets",
            ),
        ),
        ("ContentEncoding", header("Content-Encoding", "Stored and returned verbatim")),
        ("Meta", header("Starling-Meta-name", "Any name: stored and returned, 4 KiB in all")),
        (
            "IfMatch",
            header(
                "If-Match",
                "Entity tags or *. Writes compare the set of versions, whatever its form. Weak tags never \
                 match",
            ),
        ),
        ("IfNoneMatch", header("If-None-Match", "Entity tags, or * for writes of new keys")),
        (
            "IfUnmodifiedSince",
            header(
                "If-Unmodified-Since",
                "The Last-Modified of an earlier response: the write fails if the key was changed after it. Ignored beside \
                 If-Match, and if it is not a date",
            ),
        ),
        (
            "IfModifiedSince",
            header(
                "If-Modified-Since",
                "The Last-Modified of an earlier response. Ignored beside If-None-Match, and for a key with concurrent versions",
            ),
        ),
        (
            "Range",
            header(
                "Range",
                "One range of bytes, such as bytes=0-99, bytes=100- or bytes=-100. Ignored for HEAD, several ranges and siblings",
            ),
        ),
        (
            "IfRange",
            header(
                "If-Range",
                "An ETag or a Last-Modified: if the value is another one, it is sent whole",
            ),
        ),
        (
            "ContentDigest",
            header("Content-Digest", "The body's digest, as sha-256=:BASE64: or sha-512=:BASE64:"),
        ),
        (
            "ReprDigest",
            header(
                "Repr-Digest",
                "Like Content-Digest: the body's digest as it is sent, after any Content-Encoding",
            ),
        ),
        ("ContentMd5", header("Content-MD5", "The body's MD5 digest, in base64 or hex")),
        (
            "RequestId",
            header("Starling-Request-Id", "1 to 128 of A-Z a-z 0-9 . _ -; also X-Request-Id"),
        ),
    ]
}

/// `components.headers`.
pub(super) fn shared_headers() -> Value {
    let entries = [
        ("Starling-Context", "Opaque token of the versions that the client has now seen"),
        ("Starling-Version", "The version's public name"),
        ("Starling-Siblings", "The number of concurrent versions"),
        ("Starling-Deleted", "true: a tombstone is there"),
        ("Starling-Expires", "When the key expires (RFC 3339); absent: never"),
        ("Starling-Acks", "<got>/<required>/<n>, where replicas were asked"),
        ("Starling-Epoch", "The version of the cluster state"),
        ("Starling-Replayed", "Whether the write had been done before; with an Idempotency-Key"),
        (
            "Starling-Revision",
            "In an exact bucket: the revision of the write. It grows with each write of the bucket",
        ),
        (
            "Starling-Stale",
            "possible: one member of an exact bucket was read without asking the others",
        ),
        ("Starling-Session", "The token for the session's next request"),
        ("Starling-Staleness", "With max_staleness: the proven age in ms; 0 after a quorum read"),
        ("Starling-Request-Id", "The id from the request, or a generated one"),
        ("Starling-Error", "The code of the error"),
        ("Starling-Meta-name", "As stored; any name"),
        ("ETag", "\"<set>\" for a value, \"<set>.j\" and \"<set>.m\" for the forms of siblings"),
        (
            "Last-Modified",
            "When the key was changed last. A write in the same second as the previous one is dated a second later",
        ),
        ("Content-Encoding", "As stored"),
        ("Accept-Ranges", "bytes"),
        (
            "Content-Range",
            "The bytes that are sent, or * if there are none, and the value's length",
        ),
        ("Retry-After", "Whole seconds"),
        ("Allow", "The methods that the path takes"),
        ("WWW-Authenticate", "How to authenticate (RFC 6750)"),
        ("Cache-Control", "no-store"),
        ("Vary", "Accept; Origin too where the node has cors.origins"),
        ("X-Content-Type-Options", "nosniff"),
        ("Content-Security-Policy", "sandbox"),
    ];
    let header = |(name, description): (&str, &str)| {
        (name.to_owned(), json!({"description": description, "schema": {"type": "string"}}))
    };
    entries.into_iter().map(header).collect::<Map<_, _>>().into()
}
