//! Fuzz targets for document edits from clients and document states from peers.

use bytes::Bytes;

use super::{ParsedShape, Target, kind, magnitude, samples, shape};
use starling_protocol::causality::{Content, Intent, Record, Value};
use starling_protocol::document::{
    DocumentDraft, DocumentEdit, DocumentState, DocumentWrite, DocumentWriter, NamedConditions,
    Sender, WriteKind, check_document, edit_value,
};
use starling_types::{ActorId, Lifespan};

const EDITS: [&str; 5] = [
    r#"{"increment": {"/visits": 1, "/a/b": -300}, "add": {"/tags": ["new", {"y": 1, "x": [2.50]}]}}"#,
    r#"{"remove": {"/tags": ["old"]}, "set": {"/a~1b/c": {"d": [1, null], "\u00e9\n": true}}, "delete": ["/a"]}"#,
    r#"{"increment": {"/stock": -1}, "at_least": {"/stock": -1}, "at_most": {"/price": 2.5e3}}"#,
    r#"{"set": {"/tags": ["old", "old", 1], "/visits": 9223372036854775806}}"#,
    r#"{"expect": {"/a/b": null, "/tags": null}, "set": {"/a": [1.0, {"x": "y"}]}}"#,
];

pub(super) static TARGETS: [Target; 2] = [
    Target {
        name: "edit",
        samples: || samples(&EDITS),
        words: &[
            "\"/a\":",
            "\"/a/b\":",
            "~0",
            "\\ud800",
            "\\\"",
            "[[[[",
            "{\"a\":",
            "]]]]",
            "}",
            "-0",
            "1e9",
            "null",
            "\"set\":",
        ],
        read: read_edit,
    },
    Target {
        name: "document",
        samples: || {
            EDITS.iter().filter_map(|edit| state_after(edit.as_bytes())).map(Vec::from).collect()
        },
        words: &["\0\0\0", "\u{1}\0\0\0", "\u{1}\u{1}a"],
        read: read_state,
    },
];

/// The state of a new document after an edit; `None` if a document bucket refuses the edit.
fn state_after(edit: &[u8]) -> Option<Bytes> {
    let content = Content::Value(Value { body: Bytes::copy_from_slice(edit), ..Value::default() });
    let write = DocumentWrite::parse(WriteKind::Edit, &content, Lifespan::Kept).ok()?;
    let writer = DocumentWriter {
        actor: ActorId::new(1),
        new_slot: edit.len() as u64,
        now_ms: 5,
        ttl: None,
    };
    let mut draft = DocumentDraft::open(&Record::absent(), writer).ok()?;
    draft.apply(&write.named(Some(Intent { key: 1, request: 2 }), Some(Sender(3)))).ok()?;
    Some(draft.finish(usize::MAX).ok()?.content.value()?.body.clone())
}

fn read_edit(bytes: &[u8]) -> ParsedShape {
    let edit = DocumentEdit::parse(bytes).map_err(kind)?;
    let named = NamedConditions::of(bytes);
    assert!(named.has_expect || !edit.has_expect(), "the check of the feature level sees expect");
    let (value, counters) =
        edit_value(None, &edit, usize::MAX).map_err(kind)?.ok_or(shape("outside"))?;
    assert_eq!(
        check_document(&value.body, usize::MAX),
        Ok(()),
        "the result can be stored and edited again"
    );
    if !edit.has_bounds() && !edit.has_expect() {
        let state =
            DocumentState::decode(&state_after(bytes).expect("both bucket kinds accept the edit"));
        assert_eq!(state.expect("it was just written").to_json().as_bytes(), value.body);
    }
    Ok(shape((magnitude(value.body.len()), counters.len())))
}

fn read_state(bytes: &[u8]) -> ParsedShape {
    let state = DocumentState::decode(bytes).map_err(kind)?;
    assert_eq!(state.encode(), bytes);
    let other = DocumentState::decode(&state_after(EDITS[0].as_bytes()).expect("a valid edit"));
    let joined = DocumentState::join_all([state, other.expect("it was just written")]);
    assert_eq!(DocumentState::decode(&joined.encode()).as_ref(), Ok(&joined));
    Ok(shape(magnitude(joined.to_json().len())))
}
