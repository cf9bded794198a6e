//! The JSON of a page of changes.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::message::answer::Payload;
use crate::message::late::LateJson;
use crate::routes::listing::render::put_key_as;
use starling_api::feed::{ChangesView, DeletedKeyView, WrittenKeyView};
use starling_node::operation::{ChangesPage, KeyChange};

/// A page as one document.
pub(super) fn page(page: &ChangesPage, with_values: bool) -> Payload {
    let mut json = LateJson::default();
    put_page(&mut json, page, with_values);
    json.into_payload()
}

/// A page as a server-sent event. JSON has no line breaks, so it takes one line.
pub(super) fn event(page: &ChangesPage, with_values: bool) -> Payload {
    let mut json = LateJson::default();
    json.put_text(&format!("id: {}\ndata: ", page.next));
    put_page(&mut json, page, with_values);
    json.put_text("\n\n");
    json.into_payload()
}

fn put_page(json: &mut LateJson, page: &ChangesPage, with_values: bool) {
    // Assemble the object by hand. `put_with_list` requires the array to be the last field, but `changes` is the first.
    const START: &str = "{\"changes\":[";
    json.put_text(START);
    for (index, change) in page.changes.iter().enumerate() {
        json.put_text(if index == 0 { "" } else { "," });
        match &**change {
            KeyChange::Written(key) => {
                put_key_as(json, key, with_values, |listed| WrittenKeyView {
                    deleted: false,
                    listed,
                });
            }
            KeyChange::Deleted { key, context } => {
                let text = std::str::from_utf8(key.as_bytes()).ok();
                json.put(&DeletedKeyView {
                    key: text.map(str::to_owned),
                    key64: text.is_none().then(|| URL_SAFE_NO_PAD.encode(key.as_bytes())),
                    deleted: true,
                    context: context.clone(),
                });
            }
        }
    }
    let &ChangesPage { reset, caught_up, revision, .. } = page;
    let next = page.next.clone();
    let rest = serde_json::to_string(&ChangesView {
        changes: Vec::new(),
        next,
        reset,
        caught_up,
        revision,
    });
    let rest = rest.expect("it has string keys only");
    json.put_text(rest.strip_prefix(START).expect("the changes are its first field"));
}
