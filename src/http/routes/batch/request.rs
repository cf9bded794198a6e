//! Parses the body of a batch. A malformed batch is rejected as a whole, with the position of the error.

use std::fmt::Display;
use std::ops::Range;
use std::sync::Arc;

use base64::Engine as _;
use bytes::Bytes;
use http::HeaderMap;
use tokio::time::Instant;

use crate::message::error::{Code, Failure};
use crate::message::target;
use crate::request::app::App;
use crate::request::json;
use starling_api::batch::{
    Batch, BatchMethod, BatchOperation, MOST_META_NAMES, MOST_OPERATIONS, TOO_MANY, TOO_MANY_NAMES,
    at_index, read_object,
};
use starling_node::memory::{OPERATION_BYTES, PATIENCE, Room, SMALL_BYTES, Share};
use starling_node::operation::OperationError;
use starling_protocol::json_text::without_byte_order_mark;
use starling_types::text::BASE64;

/// The memory of one name of metadata with its value: as parsed, and in the copies of its version.
const META_NAME_BYTES: usize = 384;

/// How a batch is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// One object with a list.
    Whole,
    /// One operation per line.
    Lines,
}

/// An operation whose bytes are decoded.
#[derive(Debug)]
pub struct Operation<'a> {
    pub said: BatchOperation<'a>,
    pub key: Bytes,
    /// The value of a PUT, or the edit of a POST; otherwise empty.
    pub value: Bytes,
}

impl Form {
    /// The form that the `Content-Type` names.
    ///
    /// # Errors
    /// `unsupported-media-type`.
    pub fn of(headers: &HeaderMap) -> Result<Self, Failure> {
        let media_type = json::media_type(headers);
        if media_type.eq_ignore_ascii_case("application/json") {
            Ok(Self::Whole)
        } else if media_type.eq_ignore_ascii_case("application/x-ndjson") {
            Ok(Self::Lines)
        } else {
            let detail = "a batch is JSON; send it with Content-Type: application/json, or with \
                          application/x-ndjson for one operation per line";
            Err(Failure::new(Code::UnsupportedMediaType, detail))
        }
    }

    /// The error for a malformed operation. `place` is its index in the array, or its line number in NDJSON.
    fn wrong(self, place: usize, error: &dyn Display) -> Failure {
        match self {
            Self::Whole => unreadable(&at_index(place, error)),
            Self::Lines => unreadable(&format!("line {place}: {error}")),
        }
    }
}

fn unreadable(what: &str) -> Failure {
    let detail =
        format!("nothing of the batch was done, as it can't be read: {what}; see /openapi.json");
    Failure::new(Code::InvalidRequest, detail)
}

/// Like [`read`], and reserves the memory of the operations unless they are few.
///
/// # Errors
/// Also `overloaded`.
pub async fn read_within_memory<'a>(
    app: &App,
    body: &'a Bytes,
    form: Form,
) -> Result<((Vec<Operation<'a>>, bool), Option<Share>), Failure> {
    let room = &app.service.memory().clients;
    let parsed = read(body, form, room)?;
    let memory_of = |it: &Operation<'_>| OPERATION_BYTES + META_NAME_BYTES * it.said.meta_names();
    let bytes = room.at_most_half(parsed.0.iter().map(memory_of).sum());
    if bytes <= SMALL_BYTES {
        return Ok((parsed, None));
    }
    if let Some(share) = room.try_take(bytes) {
        return Ok((parsed, Some(share)));
    }
    // The operations must not take their memory while they wait for it.
    drop(parsed);
    let has_share = body.len() > SMALL_BYTES;
    let until = Instant::now() + PATIENCE;
    let share = match has_share {
        true => room.take_second(bytes, until).await,
        false => room.take(bytes, until).await,
    };
    let share = share.ok_or(OperationError::Overloaded)?;
    Ok((read(body, form, room)?, Some(share)))
}

/// Parses the operations, and whether they are atomic. Their values are charged to the clients' memory budget.
///
/// # Errors
/// `invalid-request`, which names the operation or the line.
pub fn read<'a>(
    body: &'a Bytes,
    form: Form,
    room: &Arc<Room>,
) -> Result<(Vec<Operation<'a>>, bool), Failure> {
    let (all, is_atomic) = match form {
        Form::Whole => {
            let batch = whole(without_byte_order_mark(body))?;
            (batch.operations.into_iter().enumerate().collect(), batch.atomic)
        }
        Form::Lines => (lines(without_byte_order_mark(body))?, false),
    };
    let encoded =
        |(_, said): &(usize, BatchOperation<'_>)| said.value.as_ref().map_or(0, |v| v.len());
    let mut decoded = Vec::with_capacity(all.iter().map(encoded).sum::<usize>() / 4 * 3 + 3);
    let parts = all.iter().map(|(place, said)| {
        let part = decode(said, &mut decoded).map_err(|error| form.wrong(*place, &error))?;
        Ok((part, key(said).map_err(|error| form.wrong(*place, &error))?))
    });
    let parts: Vec<(Range<usize>, Bytes)> = parts.collect::<Result<_, Failure>>()?;
    let mut decoded = Bytes::from(decoded);
    if decoded.len() > SMALL_BYTES {
        decoded = Arc::new(room.take_anyway(decoded.len())).hold(decoded);
    }
    let operation =
        |((_, said), (part, key)): ((usize, BatchOperation<'a>), (Range<usize>, Bytes))| {
            let value = match (&said.text, said.json.or(said.edit)) {
                (Some(text), _) => shared(body, text),
                (None, Some(json)) => shared(body, json.get()),
                (None, None) => decoded.slice(part),
            };
            Operation { said, key, value }
        };
    Ok((all.into_iter().zip(parts).map(operation).collect(), is_atomic))
}

fn whole(body: &[u8]) -> Result<Batch<'_>, Failure> {
    // One check of the whole body is cheaper than the parser's check of each string.
    let text = str::from_utf8(body).map_err(|error| unreadable(&error.to_string()))?;
    let mut from = serde_json::Deserializer::from_str(text);
    let batch = read_object::<Batch<'_>, _>(&mut from).and_then(|batch| from.end().map(|()| batch));
    batch.map_err(|error| match error.to_string() {
        // Drop the position, which is useless for this error.
        text if text.starts_with(TOO_MANY) => unreadable(TOO_MANY),
        text => unreadable(&text),
    })
}

fn lines(body: &[u8]) -> Result<Vec<(usize, BatchOperation<'_>)>, Failure> {
    let mut operations = Vec::new();
    let mut names = 0;
    let ends = memchr::memchr_iter(b'\n', body).chain([body.len()]);
    let mut start = 0;
    let lines = ends.map(|end| &body[std::mem::replace(&mut start, end + 1)..end]).zip(1..);
    for (line, number) in lines.filter(|(line, _)| !line.trim_ascii().is_empty()) {
        if operations.len() == MOST_OPERATIONS {
            return Err(unreadable(TOO_MANY));
        }
        let mut from = serde_json::Deserializer::from_slice(line);
        let operation = read_object(&mut from).and_then(|read| from.end().map(|()| read));
        let operation = operation.map_err(|error: serde_json::Error| {
            // Each line is parsed separately, so the parser always reports line 1.
            Form::Lines
                .wrong(number, &error.to_string().replace(" at line 1 column ", " at column "))
        })?;
        names += BatchOperation::meta_names(&operation);
        if names > MOST_META_NAMES {
            return Err(unreadable(TOO_MANY_NAMES));
        }
        operations.push((number, operation));
    }
    Ok(operations)
}

/// Decodes an operation's base64 value into `decoded`, and checks that its value fields fit its method.
fn decode(said: &BatchOperation<'_>, decoded: &mut Vec<u8>) -> Result<Range<usize>, String> {
    let values = [said.value.is_some(), said.text.is_some(), said.json.is_some()];
    let count = values.iter().filter(|is_there| **is_there).count();
    match (said.method == BatchMethod::Post, said.edit.is_some()) {
        (true, false) => return Err("a POST needs an edit; to store a value, use PUT".into()),
        (false, true) => return Err("only a POST has an edit".into()),
        _ => {}
    }
    match (said.method, count) {
        (BatchMethod::Put, 1) | (BatchMethod::Get | BatchMethod::Delete | BatchMethod::Post, 0) => {
        }
        (BatchMethod::Put, 0) => return Err("a PUT needs a value: value, text or json".into()),
        (BatchMethod::Put, _) => return Err("a PUT has one value: value, text or json".into()),
        (_, _) => return Err("only a PUT has a value".into()),
    }
    let start = decoded.len();
    if let Some(value) = &said.value {
        let done = BASE64.decode_vec(value.as_bytes(), decoded);
        done.map_err(|error| format!("its value is not standard base64 (with + and /): {error}"))?;
    }
    Ok(start..decoded.len())
}

fn key(said: &BatchOperation<'_>) -> Result<Bytes, &'static str> {
    match (&said.key, &said.key64) {
        (Some(key), None) => Ok(Bytes::copy_from_slice(key.as_bytes())),
        (None, Some(key)) => {
            let key =
                target::base64url_decode(key.as_bytes()).ok_or("its key64 is not base64url")?;
            Ok(key.into())
        }
        (None, None) => Err("it needs a key: key or key64"),
        (Some(_), Some(_)) => Err("it has two keys; name it by key or by key64"),
    }
}

/// The bytes of `text`, without a copy if it is a slice of `body`.
fn shared(body: &Bytes, text: &str) -> Bytes {
    let place = text.as_ptr().addr().checked_sub(body.as_ptr().addr());
    match place {
        Some(start) if start + text.len() <= body.len() => body.slice(start..start + text.len()),
        _ => Bytes::copy_from_slice(text.as_bytes()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use starling_node::memory::Memory;

    fn read_all(body: &str, form: Form) -> Result<Vec<(Bytes, Bytes)>, Failure> {
        let body = Bytes::copy_from_slice(body.as_bytes());
        let memory = Memory::new(8 << 20);
        let (operations, _) = read(&body, form, &memory.clients)?;
        Ok(operations.into_iter().map(|operation| (operation.key, operation.value)).collect())
    }

    const GET: &str = r#"{"method": "GET", "bucket": "b", "key": "k"}"#;

    #[test]
    fn values_are_stored_verbatim() {
        for (value, bytes) in [
            (r#""value": "AP8=""#, &b"\0\xff"[..]),
            (r#""value": "AP8""#, b"\0\xff"),
            (r#""value": """#, b""),
            (r#""text": "a\n\u00e9é""#, "a\néé".as_bytes()),
            (r#""json":  {"a" :1.0, "b":"\u00e9"} "#, br#"{"a" :1.0, "b":"\u00e9"}"#),
            (r#""json": null, "text": null"#, b"null"),
        ] {
            let put = format!(r#"{{"method": "PUT", "bucket": "b", "key64": "_w", {value}}}"#);
            let all = format!("{{\"operations\": [{GET}, {put}]}}");
            for read in
                [read_all(&all, Form::Whole), read_all(&format!("{GET}\r\n{put}"), Form::Lines)]
            {
                let read = read.unwrap_or_else(|failure| panic!("{value}: {}", failure.detail()));
                assert_eq!(read[0], ("k".into(), Bytes::new()), "{value}");
                assert_eq!(
                    read[1],
                    (Bytes::from_static(b"\xff"), Bytes::copy_from_slice(bytes)),
                    "{value}"
                );
            }
        }
    }

    #[test]
    fn each_mistake_names_its_place() {
        let put = |rest: &str| format!(r#"{{"method": "PUT", "bucket": "b", "key": "k"{rest}}}"#);
        for (wrong, what) in [
            ("{".to_owned(), "EOF"),
            ("[\"GET\", \"b\", \"k\"]".into(), "expected an object"),
            ("7".into(), "expected an object"),
            (r#"{"method": "GET", "key": "k"}"#.into(), "missing field `bucket`"),
            (r#"{"method": "get", "bucket": "b", "key": "k"}"#.into(), "unknown variant `get`"),
            (r#"{"method": "GET", "bucket": "b"}"#.into(), "it needs a key"),
            (r#"{"method": "GET", "bucket": "b", "key": "k", "key64": "aw"}"#.into(), "two keys"),
            (r#"{"method": "GET", "bucket": "b", "key64": "+w"}"#.into(), "not base64url"),
            (r#"{"method": "GET", "bucket": "b", "key": "k", "text": "t"}"#.into(), "only a PUT"),
            (put(""), "needs a value"),
            (put(r#", "value": null"#), "needs a value"),
            (put(r#", "value": "", "json": null"#), "one value"),
            (put(r#", "value": "a$=="#), "EOF"),
            (put(r#", "value": "a$==""#), "not standard base64"),
            (put(r#", "value": 7"#), "invalid type: integer `7`, expected a string"),
            (put(r#", "text": "", "values": """#), "unknown field `values`"),
            (put(r#", "text": "", "text": """#), "duplicate field `text`"),
        ] {
            let lines =
                read_all(&format!("{GET}\n\n{wrong}\n{GET}"), Form::Lines).expect_err(&wrong);
            let detail = lines.detail();
            assert!(detail.contains("line 3: ") && detail.contains(what), "{wrong}: {detail}");
            let whole = format!("{{\"operations\": [{GET}, {wrong}");
            let end = if what == "EOF" { "" } else { "]}" };
            let whole = read_all(&format!("{whole}{end}"), Form::Whole).expect_err(&wrong);
            let detail = whole.detail();
            assert_eq!(whole.code(), Code::InvalidRequest);
            assert!(
                detail.contains("operation 2 (operations[1]): ") && detail.contains(what),
                "{wrong}: {detail}"
            );
        }
    }

    #[test]
    fn a_body_that_is_not_a_batch_is_rejected() {
        for wrong in [
            "",
            "[]",
            "{}",
            "7",
            r#"{"operations": {}}"#,
            r#"{"operations": [], "r": 1}"#,
            r#"{"operations": []} x"#,
        ] {
            assert!(read_all(wrong, Form::Whole).is_err(), "{wrong}");
        }
        assert!(read_all(r#" {"operations": []} "#, Form::Whole).expect("valid").is_empty());
        assert!(read_all("\n \r\n", Form::Lines).expect("valid").is_empty());
    }

    #[test]
    fn a_thousand_operations_are_read_and_no_more() {
        for (count, is_valid) in [(MOST_OPERATIONS, true), (MOST_OPERATIONS + 1, false)] {
            let all = vec![GET; count];
            let whole = format!("{{\"operations\": [{}]}}", all.join(","));
            for read in [read_all(&whole, Form::Whole), read_all(&all.join("\n"), Form::Lines)] {
                match read {
                    Ok(read) => assert!(is_valid && read.len() == count),
                    Err(failure) => {
                        assert!(!is_valid && failure.detail().contains("at most 1,000"))
                    }
                }
            }
        }
    }
}
