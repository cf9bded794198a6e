//! `/ui`: the page that shows the cluster in a browser, and `/` and `/ui/`, which lead there.
//!
//! The page's files are part of the binary and served as they are: there is no build step, and nothing is loaded from
//! elsewhere. What the page shows it asks from the API, as any client.

use http::header::{
    ACCEPT, CACHE_CONTROL, CONTENT_SECURITY_POLICY, ETAG, LOCATION, REFERRER_POLICY, VARY,
    X_CONTENT_TYPE_OPTIONS,
};
use http::{HeaderValue, StatusCode};
use xxhash_rust::xxh3::xxh3_64;

use super::answer::{self, Answer, Payload};
use super::app::Call;
use super::error::{Code, Failure};
use super::{accept, preconditions, query};
use starling_api::index::Index;

/// A file of the page.
struct File {
    name: &'static str,
    text: &'static str,
}

macro_rules! files {
    ($($name:literal),+ $(,)?) => { &[$(File { name: $name, text: include_str!($name) }),+] };
}

const PAGE: File = File { name: "page.html", text: include_str!("page.html") };

/// What the page loads, from `/ui/<name>`.
const FILES: &[File] = files![
    "api.mjs",
    "bytes.mjs",
    "dom.mjs",
    "found.mjs",
    "icon.svg",
    "keys.mjs",
    "lookup.mjs",
    "nodes.mjs",
    "page.mjs",
    "parts.css",
    "requests.mjs",
    "ring.mjs",
    "style.css",
    "tasks.mjs",
    "token.mjs",
    "top.css",
    "top.mjs",
    "words.mjs",
];

/// The page runs its own files and talks to its own node, nothing else. No text can become HTML or a script in it, so
/// that a stored value can't either, though it has the same origin.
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

    /// The file, or 304 where the client has it. Browsers ask each time, as the next release has other files.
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
pub async fn page(call: &Call<'_>) -> Result<Answer, Failure> {
    PAGE.serve(call)
}

/// `GET /ui/{file}`.
///
/// # Errors
/// Those of the page; `no-such-route` where it has no such file.
pub async fn file(call: &Call<'_>) -> Result<Answer, Failure> {
    let Some(file) = FILES.iter().find(|file| file.name == call.rest()) else {
        let detail = "the page has no such file; it is at /ui";
        return Err(Failure::new(Code::NoSuchRoute, detail));
    };
    file.serve(call)
}

/// `GET /ui/`: leads to the page.
///
/// # Errors
/// `invalid-parameter`.
pub async fn with_slash(call: &Call<'_>) -> Result<Answer, Failure> {
    query::none(call.head.uri.query())?;
    Ok(redirect("../ui"))
}

/// Leads to a path, which is relative: a proxy may have put the node under a path of its own.
fn redirect(path: &'static str) -> Answer {
    let mut answer = Answer::new(Payload::default());
    *answer.status_mut() = StatusCode::SEE_OTHER;
    answer.headers_mut().insert(LOCATION, HeaderValue::from_static(path));
    answer
}

/// `GET /`: leads browsers to the page, and names the main paths to everyone else.
///
/// # Errors
/// `invalid-parameter`.
pub async fn index(call: &Call<'_>) -> Result<Answer, Failure> {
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
