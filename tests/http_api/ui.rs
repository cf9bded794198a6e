//! The files of the web page, and the redirects to it.

use std::collections::BTreeSet;

use serde_json::json;

use crate::node::Server;

/// Chromium's `Accept` header for a typed address.
const BROWSER: &str =
    "text/html,application/xhtml+xml,application/xml;q=0.9,image/avif,image/webp,*/*;q=0.8";

#[tokio::test]
async fn the_root_leads_browsers_to_the_page_and_tells_others_the_main_paths() {
    let server = Server::start().await;
    let mut client = server.client().await;
    for method in ["GET", "HEAD"] {
        let reply = client.ask(method, "/", &[("Accept", BROWSER)]).await;
        assert_eq!((reply.status, reply.header("location")), (303, Some("ui")), "{method}");
        assert_eq!((reply.header("vary"), reply.body.len()), (Some("accept"), 0), "{method}");
    }
    for accept in [&[][..], &[("Accept", "*/*")], &[("Accept", "application/json")]] {
        let reply = client.ask("GET", "/", accept).await;
        assert_eq!((reply.status, reply.header("content-type")), (200, Some("application/json")));
        let index = reply.json();
        assert_eq!((&index["name"], &index["ui"]), (&json!("starling"), &json!("/ui")));
        for path in ["ui", "openapi", "cluster", "metrics"] {
            let path = index[path].as_str().expect("a path");
            assert_eq!(client.ask("GET", path, &[]).await.status, 200, "{path}");
        }
    }
    let reply = client.ask("POST", "/", &[]).await;
    assert_eq!((reply.status, reply.header("allow")), (405, Some("GET, HEAD")));
}

/// Finds all substrings between two delimiters.
fn names_between<'a>(text: &'a str, before: &str, after: char) -> BTreeSet<&'a str> {
    text.split(before).skip(1).filter_map(|rest| rest.split(after).next()).collect()
}

#[tokio::test]
async fn the_page_finds_all_that_it_loads_at_its_own_node() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let page = client.ask("GET", "/ui", &[("Accept", BROWSER)]).await;
    assert_eq!((page.status, page.header("content-type")), (200, Some("text/html; charset=utf-8")));
    let page = String::from_utf8(page.body).expect("a text");
    let mut names: Vec<String> =
        names_between(&page, "=\"ui/", '"').into_iter().map(str::to_owned).collect();
    assert!(names.len() > 2, "{names:?}");
    let mut seen = BTreeSet::new();
    while let Some(name) = names.pop() {
        if !seen.insert(name.clone()) {
            continue;
        }
        let reply = client.ask("GET", &format!("/ui/{name}"), &[]).await;
        assert_eq!(reply.status, 200, "{name}");
        let expected = match name.rsplit_once('.') {
            Some((_, "mjs")) => "text/javascript; charset=utf-8",
            Some((_, "css")) => "text/css; charset=utf-8",
            _ => "image/svg+xml",
        };
        assert_eq!(reply.header("content-type"), Some(expected), "{name}");
        let text = String::from_utf8(reply.body).expect("a text");
        names.extend(names_between(&text, "from \"./", '"').into_iter().map(str::to_owned));
    }
    assert!(seen.contains("api.mjs"), "{seen:?}");
}

#[tokio::test]
async fn the_page_is_sent_once_and_may_run_nothing_foreign() {
    let server = Server::start().await;
    let mut client = server.client().await;
    for target in ["/ui", "/ui/page.mjs"] {
        let reply = client.ask("GET", target, &[]).await;
        let policy = reply.header("content-security-policy").expect("a policy").to_owned();
        assert!(policy.starts_with("default-src 'none'; script-src 'self';"), "{policy}");
        assert!(!policy.contains("unsafe"), "{policy}");
        assert_eq!(reply.header("x-content-type-options"), Some("nosniff"));
        assert_eq!(reply.header("cache-control"), Some("no-cache"));
        let tag = reply.header("etag").expect("a tag").to_owned();
        let length = reply.body.len().to_string();
        let head = client.ask("HEAD", target, &[]).await;
        assert_eq!((head.status, head.header("content-length")), (200, Some(&*length)));
        let again = client.ask("GET", target, &[("If-None-Match", &tag)]).await;
        assert_eq!((again.status, again.header("etag")), (304, Some(&*tag)));
        assert_eq!(again.header("content-security-policy"), Some(&*policy));
        let other = client.ask("GET", target, &[("If-None-Match", "\"other\"")]).await;
        assert_eq!(other.status, 200);
        let reply = client.ask("PUT", target, &[]).await;
        assert_eq!((reply.status, reply.header("allow")), (405, Some("GET, HEAD")));
    }
    // The redirect must be relative, because a proxy may serve the node under a path prefix.
    let reply = client.ask("GET", "/ui/", &[]).await;
    assert_eq!((reply.status, reply.header("location")), (303, Some("../ui")));
    for target in ["/ui/nothing.mjs", "/ui/page.html", "/ui/mod.rs", "/ui/../ui"] {
        let reply = client.ask("GET", target, &[]).await;
        assert_eq!((reply.status, reply.problem().as_str()), (404, "no-such-route"), "{target}");
    }
}
