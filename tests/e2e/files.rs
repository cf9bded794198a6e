//! Values as files: ranges, dates and digests.

use std::time::Duration;

use crate::cluster::Cluster;
use crate::http::Request;
use crate::process::eventually;

const DIGITS: &str = "0123456789";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_download_resumes_only_within_one_value() {
    let cluster = Cluster::start(1).await;
    let exact = Request::json("PUT", "/v1/buckets/exact", &serde_json::json!({"exact": true}));
    cluster.ask(0, exact).await.expect(200);
    for target in ["/v1/kv/b/k", "/v1/kv/exact/k"] {
        let range = |range: &str| Request::get(target).header("Range", range);
        cluster.ask(0, Request::put(target, DIGITS)).await.expect(204);
        let first = cluster.ask(0, range("bytes=0-3")).await.expect(206);
        assert_eq!(
            (first.text(), first.header("content-range")),
            ("0123".into(), Some("bytes 0-3/10"))
        );
        assert_eq!(first.header("accept-ranges"), Some("bytes"));
        let validators = ["etag", "last-modified"].map(|name| first.header(name).expect(name));
        let rest = |validator: &str| range("bytes=4-").header("If-Range", validator);
        for validator in validators {
            assert_eq!(cluster.ask(0, rest(validator)).await.expect(206).text(), "456789");
        }
        let weak = format!("W/{}", validators[0]);
        for whole in [rest(&weak), range("bytes=0-1,4-5")] {
            assert_eq!(cluster.ask(0, whole).await.expect(200).text(), DIGITS);
        }
        let beyond = cluster.ask(0, range("bytes=10-")).await;
        let beyond = beyond.expect_problem(416, "range-not-satisfiable");
        assert_eq!(beyond.header("content-range"), Some("bytes */10"));

        cluster.ask(0, Request::put(target, "abcdefghij")).await.expect(204);
        let unmodified = range("bytes=4-").header("If-Unmodified-Since", validators[1]);
        for stale in [rest(validators[0]), rest(validators[1]), unmodified] {
            assert_eq!(cluster.ask(0, stale).await.expect(200).text(), "abcdefghij", "{target}");
        }
    }
    cluster.ask(0, Request::put("/v1/kv/b/k", "rival").context("none")).await.expect(204);
    cluster.ask(0, Request::get("/v1/kv/b/k").header("Range", "bytes=0-1")).await.expect(300);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_date_gives_304_only_while_no_other_value_can_have_it() {
    let cluster = Cluster::start(1).await;
    let lww = Request::json("PUT", "/v1/buckets/b", &serde_json::json!({"resolve": "lww"}));
    cluster.ask(0, lww).await.expect(200);
    let date = async || {
        let read = cluster.ask(0, Request::get("/v1/kv/b/k")).await.expect(200);
        read.header("last-modified").expect("a date").to_owned()
    };
    let since = |date: &str| Request::get("/v1/kv/b/k").header("If-Modified-Since", date);
    cluster.ask(0, Request::put("/v1/kv/b/k", "first")).await.expect(204);
    let first = date().await;
    cluster.ask(0, since(&first)).await.expect(304);
    cluster.ask(0, since(&first).header("If-None-Match", "\"other\"")).await.expect(200);

    cluster.ask(0, Request::put("/v1/kv/b/k", "second")).await.expect(204);
    assert_eq!(cluster.ask(0, since(&first)).await.expect(200).text(), "second");
    eventually("its date is shown", Duration::from_secs(30), || async { date().await != first })
        .await;
    cluster.ask(0, since(&date().await)).await.expect(304);

    cluster.ask(0, Request::put("/v1/kv/b/k", "rival").context("none")).await.expect(204);
    assert_eq!(cluster.ask(0, since(&date().await)).await.expect(200).text(), "rival");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_body_that_does_not_match_its_digest_is_not_stored() {
    let cluster = Cluster::start(1).await;
    let sha_256 = "sha-256=:ungWv48Bz+pBQUDeXa4iI7ADYaOWF3qctBD/YfIAFa0=:";
    for (name, of_abc) in [
        ("Content-Digest", sha_256),
        ("Repr-Digest", sha_256),
        ("Content-MD5", "kAFQmDzST7DWlj99KOF/cg=="),
    ] {
        let put =
            |body: Vec<u8>| Request::put(format!("/v1/kv/b/{name}"), body).header(name, of_abc);
        for wrong in [b"abd".to_vec(), vec![0; 200_000]] {
            cluster.ask(0, put(wrong)).await.expect_problem(400, "digest-mismatch");
        }
        cluster.assert_untouched("b", name).await;
        cluster.ask(0, put(b"abc".to_vec())).await.expect(204);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repr_digest_covers_the_body_with_its_content_coding() {
    const ABC_IN_DEFLATE: &[u8] = b"\x78\x9c\x4b\x4c\x4a\x06\x00\x02\x4d\x01\x27";
    let cluster = Cluster::start(1).await;
    let put = |digest: &str| {
        let put = Request::put("/v1/kv/b/k", ABC_IN_DEFLATE.to_vec());
        put.header("Content-Encoding", "deflate").header("Repr-Digest", digest)
    };
    let of_decoded = "sha-256=:ungWv48Bz+pBQUDeXa4iI7ADYaOWF3qctBD/YfIAFa0=:";
    cluster.ask(0, put(of_decoded)).await.expect_problem(400, "digest-mismatch");
    cluster.assert_untouched("b", "k").await;
    cluster.ask(0, put("sha-256=:MsRmoiLiow8aDy8chLZHldTsHuEh8ZxXk5F/pgwhvuI=:")).await.expect(204);
}
