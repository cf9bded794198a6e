//! Context tokens that must be refused, and the length of valid ones.

use starling_protocol::causality::{Context, ContextToken, Dot, MAX_TOKEN_CHARS, TokenKey};
use starling_types::{ActorId, Bucket, Key, KeyPath};

use crate::cluster::Cluster;
use crate::http::{Answer, Connection, Request};

const KEY: &str = "/v1/kv/tokens/k";

/// The same token with one character changed in its middle.
fn forged(token: &str) -> String {
    let mut characters: Vec<char> = token.chars().collect();
    let middle = characters.len() / 2;
    characters[middle] = if characters[middle] == 'A' { 'B' } else { 'A' };
    characters.into_iter().collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_that_are_not_of_this_key_and_cluster_are_refused() {
    let cluster = Cluster::start(3).await;
    let stranger = Cluster::start(1).await;
    let token = |answer: crate::http::Answer| answer.expect(204).context().to_owned();
    let own = token(cluster.ask(0, Request::put(KEY, "value")).await);
    let of_other_key = token(cluster.ask(0, Request::put("/v1/kv/tokens/other", "value")).await);
    let of_other_bucket = token(cluster.ask(0, Request::put("/v1/kv/other/k", "value")).await);
    let of_other_cluster = token(stranger.ask(0, Request::put(KEY, "value")).await);
    let of_nothing = cluster.ask(0, Request::get("/v1/kv/tokens/never")).await;
    let of_nothing = of_nothing.expect_problem(404, "not-found").context().to_owned();
    let huge = format!("{own}{}", "A".repeat(8_192));
    let bad = [
        "",
        "x",
        "NONE",
        "****************",
        "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA",
        &forged(&own),
        &own[..own.len() - 4],
        &own[4..],
        &format!("{own}AAAA"),
        &format!("{own}="),
        &of_other_key,
        &of_other_bucket,
        &of_other_cluster,
        &of_nothing,
        &huge,
        &"A".repeat(30_000),
    ];
    for context in bad {
        let put = Request::put(KEY, "forged").context(context);
        let delete = Request::delete(KEY).context(context);
        for request in [put, delete] {
            let answer = cluster.ask(1, request).await.expect_problem(400, "invalid-context");
            assert_eq!(answer.json()["maybe_applied"], false, "{context}");
        }
    }
    let read = cluster.ask(2, Request::get(format!("{KEY}?consistency=all"))).await.expect(200);
    assert_eq!((read.text().as_str(), read.header("Starling-Siblings")), ("value", Some("1")));
    // And the right one works, through any node.
    cluster.ask(2, Request::put(KEY, "next").context(&own)).await.expect(204);
    assert_eq!(cluster.ask(0, Request::get(KEY)).await.expect(200).text(), "next");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_conditional_write_fails_if_the_key_has_changed() {
    let cluster = Cluster::start(3).await;
    let first = cluster.ask(0, Request::put(KEY, "first").header("If-None-Match", "*")).await;
    let etag = first.expect(204).header("ETag").expect("one version has a tag").to_owned();
    let again = Request::put(KEY, "again").header("If-None-Match", "*");
    let refused = cluster.ask(1, again).await.expect_problem(412, "precondition-failed");
    assert_eq!(refused.header("ETag"), Some(etag.as_str()));
    let second = Request::put(KEY, "second").header("If-Match", &etag);
    cluster.ask(2, second).await.expect(204);
    let stale = Request::put(KEY, "stale").header("If-Match", &etag);
    cluster.ask(0, stale).await.expect_problem(412, "precondition-failed");
    let malformed = Request::put(KEY, "malformed").header("If-Match", "no-quotes");
    cluster.ask(0, malformed).await.expect_problem(400, "invalid-request");
    assert_eq!(cluster.ask(1, Request::get(KEY)).await.expect(200).text(), "second");
}

/// A fixed cluster secret, so that the test can create valid context tokens itself.
const SECRET: &str = "a secret of tests";

/// A token for [`KEY`] of nearly the maximum length that nodes accept. Older releases made such tokens. It names
/// hundreds of actors, as it would after hundreds of crashes.
fn long_token() -> String {
    let actors = (1..=670u64).map(|n| ActorId::new(n << 50));
    let context: Context = actors.map(|actor| Dot::new(actor, 1).expect("in range")).collect();
    let bucket = Bucket::new("tokens").expect("a bucket");
    let path = KeyPath { bucket, key: Key::new(&b"k"[..]).expect("a key") };
    ContextToken::seal(&context, &path, &TokenKey::from_secret(SECRET.as_bytes()))
}

/// Sends a request. Returns the response and the size of its headers.
async fn head_of(cluster: &Cluster, request: Request) -> (Answer, usize) {
    let mut connection = Connection::open(cluster.http(0)).await.expect("it listens");
    let request = request.header("Starling-Request-Id", "r".repeat(128));
    connection.send(&request.header("Connection", "close").to_bytes()).await.expect("sent");
    let bytes = connection.rest().await;
    let head = bytes.windows(4).position(|four| four == b"\r\n\r\n").expect("a head") + 4;
    (Answer::parse(&bytes[..head]).expect("an answer"), head)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn headers_stay_below_4_kib_however_many_actors_have_written_a_key() {
    let cluster = Cluster::with(1, &format!("cluster.secret = '{SECRET}'\n")).await;
    let long = long_token();
    assert!(long.len() > MAX_TOKEN_CHARS - 200, "{}", long.len());
    let put = |value: &str| Request::put(KEY, value);
    let requests = [
        (put("over all that the long one names").context(&long), 204),
        (Request::get(KEY), 200),
        (Request::new("HEAD", KEY), 200),
        (put("refused").header("If-None-Match", "*"), 412),
        (put("beside it").context("none"), 204),
        (Request::get(KEY), 300),
        (Request::delete(KEY), 204),
        (Request::get(KEY), 404),
    ];
    for (request, status) in requests {
        let asked = format!("{request:?}");
        let (answer, head) = head_of(&cluster, request).await;
        assert_eq!(answer.status, status, "{asked}");
        assert!(head < 4_096 && head > 3_000, "{head} bytes to {asked}");
    }

    let text = "m".repeat(3_000);
    let stored = put("with much of the user's own").header("Starling-Meta-Much", text.clone());
    cluster.ask(0, stored).await.expect(204);
    let (answer, head) = head_of(&cluster, Request::get(KEY)).await;
    assert_eq!(answer.header("Starling-Meta-Much"), Some(text.as_str()));
    assert!(answer.context().len() <= 1_024 && head < 3_000 + 2_048, "{head}");
    cluster.ask(0, put("next").context(answer.context())).await.expect(204);
    assert_eq!(cluster.ask(0, Request::get(KEY)).await.expect(200).text(), "next");
}
