//! Writes that read the key first: a touch (a PATCH that only changes the TTL), and a write with `If-Unmodified-Since`.

use tokio::task::JoinSet;

use crate::cluster::Cluster;
use crate::http::{Answer, Client, Request};
use crate::sites::retried;

fn touch(target: &str, ttl: &str) -> Request {
    Request::new("PATCH", format!("{target}?ttl={ttl}&timeout=30s"))
}

/// Races touches against PUTs, and checks that no PUT is lost. Returns whether any request met siblings.
async fn race_has_siblings(cluster: &Cluster, target: &'static str) -> bool {
    let mut tasks = JoinSet::new();
    for node in 0..3 {
        let mut client = Client::new(cluster.http(node));
        tasks.spawn(async move {
            for _ in 0..20 {
                let response = client.send(&touch(target, "30m")).await.expect("a response");
                if response.header("Starling-Error") == Some("has-siblings") {
                    return true;
                }
                response.expect(204);
            }
            false
        });
    }
    let mut has_siblings = false;
    for round in 0..20 {
        let value = format!("round {round}");
        cluster.ask(round % 3, Request::put(target, value.clone())).await.expect(204);
        let values = cluster.ask((round + 1) % 3, Request::get(target)).await.values();
        assert!(values.iter().any(|read| read[..] == *value.as_bytes()), "{value}: {values:?}");
        has_siblings |= values.len() > 1;
    }
    tasks.join_all().await.contains(&true) || has_siblings
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_touch_keeps_the_value_and_loses_no_concurrent_write() {
    let cluster = Cluster::start(3).await;
    let target = "/v1/kv/sessions/ada";
    cluster.ask(0, touch(target, "30m")).await.expect_problem(404, "not-found");
    let put = Request::put(format!("{target}?ttl=1m"), "signed in")
        .header("Content-Type", "text/plain")
        .header("Starling-Meta-From", "here");
    let first = cluster.ask(0, put).await.expect(204);
    let etag = |answer: &Answer| answer.header("ETag").expect("one version").to_owned();
    let touched = cluster.ask(1, touch(target, "1h").header("If-Match", etag(&first))).await;
    let touched = touched.expect(204);
    assert!(touched.header("Starling-Expires") > first.header("Starling-Expires"));
    let stale = touch(target, "2h").header("If-Match", etag(&first));
    cluster.ask(2, stale).await.expect_problem(412, "precondition-failed");
    let read = cluster.ask(2, Request::get(target)).await.expect(200);
    assert_eq!((read.text().as_str(), etag(&read)), ("signed in", etag(&touched)));
    for (name, value) in [("Content-Type", "text/plain"), ("Starling-Meta-From", "here")] {
        assert_eq!(read.header(name), Some(value));
    }
    cluster.ask(0, touch(target, "none").context(first.context())).await.expect(204);
    let read = cluster.ask(1, Request::get(target)).await.expect(200);
    assert_eq!((read.text().as_str(), read.header("Starling-Expires")), ("signed in", None));

    // A node that stalls for 500 ms counts as failing, and may cause siblings. That can happen on a busy machine, so
    // allow three tries for a race without siblings.
    let mut races = 1;
    while race_has_siblings(&cluster, target).await {
        assert!(races < 3, "each of {races} races on healthy nodes had siblings");
        races += 1;
        cluster.ask(0, Request::put(target, "resolved")).await.expect(204);
    }

    cluster.ask(0, Request::put(target, "beside it").context("none")).await.expect(204);
    cluster.ask(1, touch(target, "30m")).await.expect_problem(409, "has-siblings");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_that_is_guarded_by_a_date_replaces_only_what_was_read() {
    let cluster = Cluster::start(3).await;
    let date = async |target: &str| {
        let read = cluster.ask(0, Request::get(target)).await.expect(200);
        read.header("Last-Modified").expect("a date").to_owned()
    };
    let guarded = |target: &str, date: &str| {
        Request::put(target, "guarded").header("If-Unmodified-Since", date)
    };
    // The overwrite must be detected even if both writes fall within one second, the resolution of HTTP dates.
    let target = "/v1/kv/docs/overwritten";
    cluster.ask(0, Request::put(target, "first")).await.expect(204);
    let seen = date(target).await;
    cluster.ask(1, Request::put(target, "second")).await.expect(204);
    cluster.ask(2, guarded(target, &seen)).await.expect_problem(412, "precondition-failed");
    let read = cluster.ask(0, Request::get(target)).await.expect(200);
    assert_eq!(read.text(), "second");

    for round in 0..5 {
        let target = format!("/v1/kv/docs/{round}");
        cluster.ask(round % 3, Request::put(&target, "first")).await.expect(204);
        let seen = date(&target).await;
        let (one, other) = tokio::join!(
            cluster.ask(0, guarded(&target, &seen)),
            cluster.ask(1, guarded(&target, &seen))
        );
        let mut statuses = [one.status, other.status];
        statuses.sort_unstable();
        assert_eq!(statuses, [204, 412], "one of two writers wins");
    }

    let target = "/v1/kv/docs/deleted";
    cluster.ask(0, Request::put(target, "first")).await.expect(204);
    let seen = date(target).await;
    cluster.ask(1, Request::delete(target)).await.expect(204);
    cluster.ask(2, guarded(target, &seen)).await.expect_problem(412, "precondition-failed");
    cluster.ask(2, guarded("/v1/kv/docs/new", &seen)).await.expect(204);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_touch_does_not_replace_a_newer_write_that_only_its_context_knows() {
    let mut cluster = Cluster::start(2).await;
    let target = "/v1/kv/sessions/ada";
    let at_one = "/v1/kv/sessions/ada?consistency=one";
    cluster.ask(0, Request::put(target, "old")).await.expect(204);
    cluster.kill9(1);
    let new = cluster.ask(0, Request::put(at_one, "new")).await.expect(204);
    cluster.kill9(0);
    cluster.launch(1);
    let touch = Request::new("PATCH", format!("{at_one}&ttl=1h")).context(new.context());
    retried(&[cluster.http(1)], touch).await.expect(204);
    cluster.launch(0);
    let values = retried(&cluster.http_all(), Request::get(target)).await.values();
    assert!(values.iter().any(|value| value[..] == *b"new"), "{values:?}");
}
