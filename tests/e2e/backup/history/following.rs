//! Followers that meet each other, a failing target, drops, and bad input.

use chrono::TimeDelta;
use std::fs;

use rustix::process::Signal;
use serde_json::json;

use super::{Follower, PATIENCE, Site, format, parse};
use crate::backup::flip;
use crate::process::eventually;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_times_and_the_history_of_another_cluster_are_refused() {
    let site = Site::start(1, &["b"]).await;
    site.put("b/k", json!(1)).await;
    let from = site.moment("b").await;
    site.put("b/k", json!(2)).await;
    tokio::time::sleep(std::time::Duration::from_secs(10)).await;
    let to = site.moment("b").await;
    let in_gap = format(parse(&from) + TimeDelta::seconds(5));
    let gap = &site.listed("b").await["gaps"][0];
    let ends = format!(
        "in a gap between the moments {from} and {}",
        gap["until"].as_str().expect("a time")
    );
    for (code, line, why) in [
        (1, format!("undo b --from {in_gap} --to {to} --yes"), &*ends),
        (1, format!("restore --at {in_gap} --bucket b --as c"), &ends),
        (1, "restore --at 1h --bucket b --as c".into(), "before the earliest moment"),
        (1, "restore --at 2999-01-01T00:00Z --bucket b --as c".into(), "in the future"),
        (1, format!("restore --at {from}"), "a restore deletes none"),
        (1, "restore --at latest --bucket c".into(), "no history of c"),
        (2, format!("undo b --from {to} --to {from} --yes"), "has to be before"),
        (2, format!("undo b --from {from} --yes"), "--yes needs both"),
        (2, format!("undo b --from 13:05 --to {to} --yes"), "--yes needs both"),
        (1, "follow --bucket c".into(), "starling bucket set c --changes true"),
    ] {
        let (_, told) = site.backup(code, &line).await;
        assert!(told.contains(why), "{line}: {told}");
    }
    let nowhere = site.shell.clone().with("TZ", "Europe/Berln");
    let (_, told) = nowhere.ends(2, &site.with_target("undo b --from 13:05")).await;
    assert!(told.contains("does not know the time zone in TZ"), "{told}");
    let berlin = site.shell.clone().with("TZ", "CET-1CEST,M3.5.0,M10.5.0/3");
    for (time, why) in
        [("2026-10-25T02:30", "02:30:00+02:00 or"), ("2026-03-29T02:30", "does not exist")]
    {
        assert!(
            berlin
                .ends(2, &format!("backup undo {} b --from {time}", site.target))
                .await
                .1
                .contains(why)
        );
    }
    assert_eq!([site.values("b").await, site.values("c").await], [json!({"k": 2}), json!({})]);

    let id = site.listed("b").await["cluster_id"].clone();
    let other = Site { target: site.target.clone(), ..Site::start(1, &["b"]).await };
    assert!(
        other
            .backup(1, &format!("undo b --from {from} --to {to} --yes"))
            .await
            .1
            .contains("another cluster")
    );
    other.follow().logs("b: moments from").await;
    assert!(other.backup(2, "restore --at latest").await.1.contains("--cluster"));
    other
        .backup(0, &format!("restore --at latest --cluster {}", id.as_str().expect("an id")))
        .await;
    assert_eq!(other.values("b").await, json!({"k": 2}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_moment_after_a_damaged_or_missing_file_is_used() {
    let site = Site::start(1, &["b"]).await;
    let mut times = Vec::new();
    for value in 0..3 {
        site.put("b/k", json!(value)).await;
        times.push(site.moment("b").await);
    }
    let undo = format!("undo b --from {} --to {} --yes", times[1], times[2]);
    let restore = "restore --bucket b --as c --at";
    let aside = site.folder.path().join("aside");
    let assert_refused = async |word: &str| {
        for line in [&undo, &format!("{restore} latest"), "history b k"] {
            assert!(site.backup(1, line).await.1.contains(word), "{line}");
        }
        assert!(site.backup(1, "verify").await.0.starts_with(word));
    };
    for file in site.files("b") {
        flip(&file);
        assert_refused("damaged").await;
        flip(&file);
        fs::rename(&file, &aside).expect("moved");
        assert_refused("missing").await;
        fs::rename(&aside, &file).expect("moved");
    }
    site.backup(0, "verify --max-age 1h").await;
    assert_eq!([site.values("b").await, site.values("c").await], [json!({"k": 2}), json!({})]);

    fs::remove_file(site.files("b").iter().nth_back(1).expect("a file")).expect("deleted");
    site.backup(1, "delete --history b --unusable --yes").await;
    site.moment("b").await;
    site.backup(1, "verify").await;
    site.backup(0, "delete --history b --unusable --yes").await;
    site.backup(
        0,
        &format!("{restore} {}", site.listed("b").await["earliest"].as_str().expect("a time")),
    )
    .await;
    site.backup(0, "verify").await;
    site.backup(0, "restore --bucket b --as d --at latest").await;
    assert_eq!(
        [site.values("c").await, site.values("d").await],
        [json!({"k": 0}), json!({"k": 2})]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_follower_takes_over_from_one_that_hangs() {
    let site = Site::start(1, &["b"]).await;
    let first = site.follow();
    first.logs("b: moments from").await;
    let second = Follower::start(
        &site.shell,
        &format!("{} --work-dir {}", site.target, site.folder.path().display()),
    );
    second.logs("another recorder has it").await;
    first.signal(Signal::STOP);
    site.put("b/k", json!(1)).await;
    second.logs("continuing").await;
    let between = site.next_moment("b").await;
    second.stop().await;
    site.put("b/k", json!(2)).await;
    first.signal(Signal::CONT);
    for (time, value) in [(site.next_moment("b").await, 2), (between, 1)] {
        site.backup(
            0,
            &format!("restore --at {time} --bucket b --as copy{value} --keep-properties"),
        )
        .await;
        assert_eq!(site.values(&format!("copy{value}")).await, json!({"k": value}));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_target_that_fails_only_delays_the_history() {
    let site = Site::start(1, &["b"]).await;
    let follower = site.follow();
    follower.logs("b: moments from").await;
    // A disk that is unmounted leaves an empty folder.
    let folder = format!("{}/history", site.target);
    let aside = site.folder.path().join("aside");
    fs::rename(&folder, &aside).expect("moved");
    site.put("b/k", json!(1)).await;
    follower.logs("b: the history has vanished").await;
    fs::rename(aside, folder).expect("nothing was written meanwhile");
    follower.stop().await;
    let states = site.json(0, "history b k").await;
    assert_eq!(states["states"][1]["entry"]["json"], 1);
    site.backup(0, "verify").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dropped_bucket_keeps_its_last_state_until_its_history_is_deleted() {
    let site = Site::start(1, &[]).await;
    site.put("b/first", json!(0)).await;
    let follower = Follower::start(&site.shell, &format!("{} --keep 1s", site.target));
    follower.logs("starling bucket set b --changes true").await;
    site.shell.ends(0, "bucket set b --changes true").await;
    follower.logs("b: moments from").await;
    let first = site.files("b").remove(0);
    site.put("b/second", json!(1)).await;
    assert!(site.backup(1, "delete --history b --yes").await.1.contains("Stop it first"));
    eventually("a copy replaces the first file", PATIENCE, || async { !first.exists() }).await;
    site.shell.ends(0, "bucket drop b --yes").await;
    follower.logs("it was dropped").await;
    follower.stop().await;

    let undo =
        format!("undo b --from {}", site.listed("b").await["earliest"].as_str().expect("a time"));
    assert!(site.backup(1, &undo).await.1.contains("b was dropped"));
    for line in
        ["create", "create", "delete --keep 1 --yes", "verify", "restore --at latest --bucket b"]
    {
        site.backup(0, line).await;
    }
    assert_eq!(site.values("b").await, json!({"first": 0, "second": 1}));
    assert_eq!(site.listed("b").await["state"], "ended");
    site.backup(0, "delete --history b --yes").await;
    assert!(site.files("b").is_empty() && site.listed("b").await.is_null());
}
