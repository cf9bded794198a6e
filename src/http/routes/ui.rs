//! `/ui`: the page that shows the cluster in a browser, and `/` and `/ui/`, which redirect to it.
//!
//! The page's files are part of the binary and served as they are: there is no build step, and nothing is loaded from
//! elsewhere. The page uses the API like any other client.

use http::header::{
    ACCEPT, CACHE_CONTROL, CONTENT_SECURITY_POLICY, ETAG, LOCATION, REFERRER_POLICY, VARY,
    X_CONTENT_TYPE_OPTIONS,
};
use http::{HeaderValue, StatusCode};
use xxhash_rust::xxh3::xxh3_64;

use crate::message::answer::{self, Answer, Payload};
use crate::message::error::{Code, Failure};
use crate::message::{accept, preconditions, query};
use crate::request::app::Call;
use starling_api::index::Index;

struct File {
    name: &'static str,
    text: &'static str,
}

macro_rules! files {
    ($($name:literal),+ $(,)?) => { &[$(File { name: $name, text: include_str!(concat!("../ui/", $name)) }),+] };
}

const PAGE: File = File { name: "page.html", text: include_str!("../ui/page.html") };

/// The files under `/ui/<name>`.
const FILES: &[File] = files![
    "api.mjs",
    "browse.mjs",
    "buckets.mjs",
    "bytes.mjs",
    "catalog.mjs",
    "columns.mjs",
    "data.css",
    "dom.mjs",
    "editor.mjs",
    "fields.mjs",
    "icon.svg",
    "json.mjs",
    "key.mjs",
    "listing.mjs",
    "live.mjs",
    "merge.mjs",
    "nodes.mjs",
    "operate.mjs",
    "overview.css",
    "overview.mjs",
    "page.mjs",
    "read.mjs",
    "replicas.mjs",
    "requests.mjs",
    "ring.mjs",
    "route.mjs",
    "search.mjs",
    "style.css",
    "tasks.mjs",
    "text.mjs",
    "token.mjs",
    "total.mjs",
    "value.mjs",
    "verdict.css",
    "verdict.mjs",
    "widgets.mjs",
    "words.mjs",
    "write.mjs",
];

/// The page may load only from its own node. Trusted Types stop any string, and so any stored value, from becoming
/// HTML or a script.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
                      require-trusted-types-for 'script'; trusted-types 'none'";

impl File {
    fn content_type(&self) -> &'static str {
        match self.name.rsplit_once('.') {
            Some((_, "html")) => "text/html; charset=utf-8",
            Some((_, "css")) => "text/css; charset=utf-8",
            Some((_, "svg")) => "image/svg+xml",
            _ => "text/javascript; charset=utf-8",
        }
    }

    /// Returns the file or a 304. Browsers must revalidate, because an upgrade changes the files.
    fn serve(&self, call: &Call<'_>) -> Result<Answer, Failure> {
        query::none(call.head.uri.query())?;
        let (_, if_none_match) = preconditions::of_read(&call.head.headers)?;
        let tag = format!("\"{:016x}\"", xxh3_64(self.text.as_bytes()));
        let is_known = if_none_match.is_some_and(|tags| tags.match_weakly(tag.as_bytes()));
        let mut answer = match is_known {
            false => answer::with_type(HeaderValue::from_static(self.content_type()), self.text),
            true => {
                let mut answer = Answer::new(Payload::default());
                *answer.status_mut() = StatusCode::NOT_MODIFIED;
                answer
            }
        };
        let headers = answer.headers_mut();
        headers.insert(ETAG, answer::text(&tag));
        for (name, value) in [
            (CACHE_CONTROL, "no-cache"),
            (CONTENT_SECURITY_POLICY, POLICY),
            (REFERRER_POLICY, "no-referrer"),
            (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        ] {
            headers.insert(name, HeaderValue::from_static(value));
        }
        Ok(answer)
    }
}

/// `GET /ui`.
///
/// # Errors
/// `invalid-parameter`; `invalid-request` for an `If-None-Match` that is no list of entity tags.
pub(super) async fn page(call: &Call<'_>) -> Result<Answer, Failure> {
    PAGE.serve(call)
}

/// `GET /ui/{file}`.
///
/// # Errors
/// The errors of [`page`]; `no-such-route` for an unknown file.
pub(super) async fn file(call: &Call<'_>) -> Result<Answer, Failure> {
    let Some(file) = FILES.iter().find(|file| file.name == call.rest()) else {
        let detail = "the page has no such file; it is at /ui";
        return Err(Failure::new(Code::NoSuchRoute, detail));
    };
    file.serve(call)
}

/// `GET /ui/`: redirects to the page.
///
/// # Errors
/// `invalid-parameter`.
pub(super) async fn with_slash(call: &Call<'_>) -> Result<Answer, Failure> {
    query::none(call.head.uri.query())?;
    Ok(redirect("../ui"))
}

/// The path is relative, because a proxy may serve the node under a prefix.
fn redirect(path: &'static str) -> Answer {
    let mut answer = Answer::new(Payload::default());
    *answer.status_mut() = StatusCode::SEE_OTHER;
    answer.headers_mut().insert(LOCATION, HeaderValue::from_static(path));
    answer
}

/// `GET /`: redirects browsers to the page, and names the main paths to everyone else.
///
/// # Errors
/// `invalid-parameter`.
pub(super) async fn index(call: &Call<'_>) -> Result<Answer, Failure> {
    query::none(call.head.uri.query())?;
    let types = [("application", "json"), ("text", "html")];
    let mut answer = if accept::preferred(&call.head.headers, &types) == Some(1) {
        redirect("ui")
    } else {
        answer::json(&Index {
            name: "starling".into(),
            version: env!("CARGO_PKG_VERSION").into(),
            ui: "/ui".into(),
            openapi: "/openapi.json".into(),
            keys: "/v1/kv/{bucket}/{key}".into(),
            cluster: "/v1/cluster".into(),
            metrics: "/metrics".into(),
        })
    };
    answer.headers_mut().insert(VARY, HeaderValue::from(ACCEPT));
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;

    #[test]
    fn every_file_of_the_page_is_served() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("ui");
        let mut there: Vec<String> = fs::read_dir(folder)
            .expect("readable")
            .map(|entry| entry.expect("readable").file_name().into_string().expect("plain"))
            .filter(|name| !name.ends_with(".rs") && *name != PAGE.name)
            .collect();
        there.sort();
        assert_eq!(there, FILES.iter().map(|file| file.name).collect::<Vec<_>>());
    }
}
