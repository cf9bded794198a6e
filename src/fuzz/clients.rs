//! Fuzz targets for client requests.

use std::iter::once;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use http::header::ACCESS_CONTROL_ALLOW_HEADERS;
use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use httparse::Status;

use super::{ParsedShape, Shape, Target, kind, magnitude, samples, shape, text};
use starling_api::batch::{BatchMethod, MOST_OPERATIONS};
use starling_http::Origins;
use starling_http::batch::request::{self, Form, Operation};
use starling_http::error::Failure;
use starling_http::framing::{Framing, RequestLine};
use starling_http::parameters::{Kind, RawParameters};
use starling_http::preconditions::{self, Tags};
use starling_http::shedding::simple_request;
use starling_http::target::{KeyForm, key_path};
use starling_node::memory::Memory;
use starling_types::{Level, WebOrigin};

pub(super) static TARGETS: [Target; 4] = [
    Target {
        name: "head",
        samples: || samples(&HEADS),
        words: &[
            "Host: a\r\n",
            "Origin: https://a.example\r\n",
            "Content-Length: 3\r\n",
            "Transfer-Encoding: chunked\r\n",
            "\r\n\r\n",
            "\n\n",
            "#",
            "?r=1",
            "&",
            "=",
            "HTTP/1.1",
            "GET /v1/kv/b/k",
            "Starling-",
            "W/",
            "1ms",
            "none",
            "quorum",
        ],
        read: read_head,
    },
    Target {
        name: "path",
        samples: || samples(&["b/k", "my%2Db/a//%2F%00b", "b/_w==", "b/aGVsbG8"]),
        words: &["%", "%2F", "%zz", "/", "..", "=", "=="],
        read: read_path,
    },
    Target {
        name: "conditions",
        samples: || {
            samples(&["*", "\"0123456789abcdef0123456789abcdef\"", "W/\"a.j\", \"b\"", "\"\","])
        },
        words: &["\"", "W/", ",", "*", ".j", ".m"],
        read: read_conditions,
    },
    Target {
        name: "batch",
        samples: || samples(&BATCHES),
        words: &[
            "{",
            "}",
            "[",
            "]",
            "\"",
            "\\u0000",
            "\\ud800",
            "\n",
            "null",
            "\"key64\":",
            "\"text\":",
            "\"json\":",
            "\"value\":",
            "\"operations\":",
            "1e999",
        ],
        read: read_batch,
    },
];

const HEADS: [&str; 5] = [
    "GET /v1/kv/b/k?consistency=quorum&timeout=2s HTTP/1.1\r\nHost: a\r\n\r\n",
    "PUT /v1/kv/b/k?w=2&ttl=30m&sloppy=true HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\nStarling-Meta-A: b\r\n\r\nabc",
    "GET /v1/kv64/b/aw HTTP/1.1\nHost: a\nStarling-R: 1\nStarling-Timeout: 90ms\n\nGET",
    "\r\nGET /v1/kv/b/k#c HTTP/1.1\r\nHost: a\r\n\r\n",
    "POST /v1/batch?r=1&w=2 HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
];

const BATCHES: [&str; 2] = [
    "{\"method\":\"GET\",\"bucket\":\"b\",\"key\":\"k\"}\r\n{\"method\":\"PUT\",\"bucket\":\"b\",\"key64\":\"_w\",\"value\":\"AP8=\",\"ttl\":\"1s\"}",
    "{\"operations\":[{\"method\":\"PUT\",\"bucket\":\"b\",\"key\":\"k\",\"json\": {\"a\": [1]},\"meta\":{\"a\":\"b\"}},{\"method\":\"DELETE\",\"bucket\":\"b\",\"key\":\"\\u00e9\"}]}",
];

/// Classifies a failure by its code and the rough length of its message.
fn of_failure(failure: Failure) -> Shape {
    shape((failure.code(), magnitude(failure.detail().len())))
}

/// Parses a request head as hyper does, and runs the node's own parsers on the same bytes.
fn read_head(bytes: &[u8]) -> ParsedShape {
    let mut room = [httparse::EMPTY_HEADER; 100];
    let mut request = httparse::Request::new(&mut room);
    let parsed = request.parse(bytes);
    let is_simple = simple_request(bytes).is_some();
    let Ok(Status::Complete(end)) = parsed else {
        assert!(!is_simple, "an invalid request was classified as simple");
        return Err(parsed.map_or_else(kind, |_| shape("cut off")));
    };
    let target = request.path.unwrap_or_default();
    check_ends(bytes, end, target.contains('#'));
    let uri: Uri = target.parse().map_err(|_| shape("no URI"))?;
    let headers = request.headers.iter().map(|header| {
        let name = HeaderName::from_bytes(header.name.as_bytes());
        let name = name.map_err(|_| shape("no name of a header"))?;
        let value = HeaderValue::from_bytes(header.value);
        Ok((name, value.map_err(|_| shape("no value of a header"))?))
    });
    let headers: HeaderMap = headers.collect::<Result<_, Shape>>()?;
    check_origin(bytes, &headers);
    let kinds = [Kind::Read, Kind::Write, Kind::Batch, Kind::List];
    let read = kinds.map(|kind| read_parameters(uri.query(), &headers, kind));
    let conditions = preconditions::of_write(&headers).map(|all| all.len()).map_err(of_failure);
    let how = shape((is_simple, read, conditions));
    if read.iter().any(Result::is_ok) { Ok(how) } else { Err(how) }
}

/// Checks that `Framing` and hyper agree on where a request ends, and that a URL fragment is always detected.
fn check_ends(bytes: &[u8], end: usize, has_fragment: bool) {
    let mut framing = Framing::new();
    framing.came(bytes);
    framing.has_body(Some((bytes.len() - end) as u64));
    let begins_late = bytes.starts_with(b"\r") || bytes.starts_with(b"\n");
    assert!(begins_late || framing.awaits_request(), "Framing and hyper disagree on the end");
    for length in [7, bytes.len()] {
        let mut line = RequestLine::default();
        bytes.chunks(length).for_each(|part| line.came(part));
        assert!(line.has_fragment() || !has_fragment, "the URL fragment was not detected");
    }
}

/// Checks that a response gets the same CORS headers whether or not its request was fully parsed.
fn check_origin(bytes: &[u8], headers: &HeaderMap) {
    let origins = Origins::new(["a"], WebOrigin::new("https://a.example"));
    let mut answers = [HeaderMap::new(), HeaderMap::new()];
    origins.mark(headers, &mut answers[0]);
    origins.mark_unread(bytes, &mut answers[1]);
    // Leave this header out of the comparison: the response to an unparsed request depends only on `Origin`.
    answers[0].remove(ACCESS_CONTROL_ALLOW_HEADERS);
    let begins_late = bytes.starts_with(b"\r") || bytes.starts_with(b"\n");
    assert!(begins_late || answers[0] == answers[1], "{answers:?}");
}

fn read_parameters(query: Option<&str>, headers: &HeaderMap, kind: Kind) -> ParsedShape {
    let asked = RawParameters::collect(query, headers, kind).map_err(of_failure)?;
    let lifespan = asked.lifespan().map_err(of_failure)?;
    let terms = asked.terms(kind, || 3).map_err(of_failure)?;
    let count = if matches!(kind, Kind::Read | Kind::List) { "r" } else { "w" };
    let level = terms.level.map(|level| match level {
        Level::Count(_) => format!("{count}={level}"),
        _ => format!("consistency={level}"),
    });
    let sloppy = terms.sloppy.map(|sloppy| format!("sloppy={sloppy}"));
    let timeout = format!("timeout={}ms", terms.timeout.as_millis());
    let again: Vec<String> = once(timeout).chain(level).chain(sloppy).collect();
    let nothing = HeaderMap::new();
    let again = again.join("&");
    let same =
        RawParameters::collect(Some(&again), &nothing, kind).and_then(|it| it.terms(kind, || 3));
    assert_eq!(same.as_ref().ok(), Some(&terms), "{again}");
    let context = asked.context().map(|text| magnitude(text.len()));
    Ok(shape((
        terms.level.map(|level| level.to_string()),
        terms.sloppy,
        lifespan.to_string().len(),
        context,
    )))
}

fn read_path(bytes: &[u8]) -> ParsedShape {
    let text = text(bytes)?;
    let read = [KeyForm::Raw, KeyForm::Base64].map(|form| read_key(text, form));
    let how = shape(read);
    if read.iter().any(Result::is_ok) { Ok(how) } else { Err(how) }
}

fn read_key(text: &str, form: KeyForm) -> ParsedShape {
    let path = key_path(text, form).map_err(of_failure)?;
    let key = path.key.as_bytes();
    assert!(key.len() < text.len(), "decoding made the key longer");
    let raw: String = key.iter().map(|byte| format!("%{byte:02X}")).collect();
    for (key, form) in [(raw, KeyForm::Raw), (URL_SAFE_NO_PAD.encode(key), KeyForm::Base64)] {
        let again = key_path(&format!("{}/{key}", path.bucket), form);
        assert_eq!(again.ok().as_ref(), Some(&path), "{key}");
    }
    Ok(shape(magnitude(key.len())))
}

fn read_conditions(bytes: &[u8]) -> ParsedShape {
    let read = |text| preconditions::of_texts(Some(text), None).map(|(tags, _)| tags);
    let tags = read(text(bytes)?).map_err(of_failure)?;
    let again = match &tags {
        None => return Err(shape("no condition")),
        Some(Tags::Anything) => b"*".to_vec(),
        Some(Tags::These(tags)) => {
            let mark = |weak| if weak { &b"W/\""[..] } else { b"\"" };
            tags.iter().flat_map(|tag| [mark(tag.weak), tag.opaque, b"\","].concat()).collect()
        }
    };
    let again = text(&again)?;
    assert_eq!(read(again).ok(), Some(tags), "{again}");
    Ok(shape(magnitude(again.len())))
}

fn read_batch(bytes: &[u8]) -> ParsedShape {
    let body = Bytes::copy_from_slice(bytes);
    let read = [Form::Whole, Form::Lines].map(|form| -> ParsedShape {
        let memory = Memory::new(64 << 20);
        let (operations, _) = request::read(&body, form, &memory.clients).map_err(of_failure)?;
        assert!(operations.len() <= MOST_OPERATIONS, "{} operations", operations.len());
        let value_bytes: usize = operations.iter().map(|operation| operation.value.len()).sum();
        assert!(value_bytes <= bytes.len(), "the values became longer");
        operations.iter().for_each(check_operation);
        Ok(shape((magnitude(operations.len()), magnitude(value_bytes))))
    });
    if read.iter().any(Result::is_ok) { Ok(shape(read)) } else { Err(shape(read)) }
}

/// Checks that an operation round-trips through an alternative JSON encoding.
fn check_operation(operation: &Operation<'_>) {
    let Operation { said, key, value } = operation;
    let (method, value_field) = match said.method {
        BatchMethod::Get => ("GET", String::new()),
        BatchMethod::Delete => ("DELETE", String::new()),
        BatchMethod::Post => ("POST", format!(",\"edit\":{}", String::from_utf8_lossy(value))),
        BatchMethod::Put => ("PUT", format!(",\"value\":\"{}\"", STANDARD.encode(value))),
    };
    let bucket = serde_json::Value::from(&*said.bucket);
    let key64 = URL_SAFE_NO_PAD.encode(key);
    let line = format!(
        "{{\"method\":\"{method}\",\"bucket\":{bucket},\"key64\":\"{key64}\"{value_field}}}"
    );
    let line = Bytes::from(format!("{{\"operations\":[{line}]}}"));
    let memory = Memory::new(64 << 20);
    let (again, _) = request::read(&line, Form::Whole, &memory.clients).expect("a valid line");
    assert!(
        again[0].key == *key && again[0].value == *value && again[0].said.bucket == said.bucket
    );
}
