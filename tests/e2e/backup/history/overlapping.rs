//! Restores of moments beside clients, and beside other restores.

use serde_json::json;

use super::Site;

/// Starts an empty cluster. Its target has a backup and a later history of the keys `a/first`, `z/k` and `z/n`.
async fn after_a_loss(options: &str) -> (Site, Site) {
    let old = Site::start(1, &[&format!("a{options}"), "z"]).await;
    for key in ["a/first", "z/k", "z/n"] {
        old.put(key, json!({"n": 1})).await;
    }
    old.backup(0, "create").await;
    old.moment("a").await;
    old.moment("z").await;
    (Site { target: old.target.clone(), ..Site::start(1, &[]).await }, old)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_restore_overwrites_no_write_of_a_client() {
    for options in ["", " --exact true", " --documents true"] {
        let (new, _old) = after_a_loss(options).await;
        let writing = async {
            new.put("a/first", json!({"n": 2})).await;
            new.put("z/k", json!({"n": 2})).await;
        };
        let (_, told) = new.pause_at("first", 4, "restore --at latest", writing).await;
        assert!(
            told.contains(r#""first" of a keeps"#) && told.contains(r#""k" of z keeps"#),
            "{told}"
        );
        assert_eq!(new.values("a").await, json!({"first": {"n": 2}}));
        assert_eq!(new.values("z").await, json!({"k": {"n": 2}, "n": {"n": 1}}));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_restore_leaves_a_bucket_to_a_later_restore() {
    let (new, _old) = after_a_loss("").await;
    let other = async {
        new.backup(0, "restore --bucket z").await;
        new.delete("z/k").await;
    };
    let (_, told) = new.pause_at("first", 1, "restore --at latest", other).await;
    assert!(told.contains("another restore"), "{told}");
    assert_eq!(new.values("z").await, json!({"n": {"n": 1}}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deletion_stays_in_a_bucket_that_the_first_run_has_not_reached() {
    let (new, _old) = after_a_loss("").await;
    new.kill_at("first", "restore --at latest").await;
    new.put("z/k", json!(2)).await;
    new.delete("z/k").await;
    new.backup(4, "restore --at latest --partial").await;
    assert_eq!(new.values("z").await, json!({"n": {"n": 1}}));
    // The restore has printed both commands.
    new.backup(0, "restore --without-history").await;
    new.backup(0, "restore --at latest --partial --bucket z --with-deleted").await;
    assert_eq!(new.values("z").await, json!({"k": {"n": 1}, "n": {"n": 1}}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_continues_after_an_urgent_part_of_the_same_moment() {
    for part in ["--bucket z", "--bucket z --prefix k"] {
        let (new, old) = after_a_loss("").await;
        new.kill_at("first", "restore --at latest").await;
        new.backup(0, &format!("restore --at latest {part}")).await;
        new.backup(0, "restore --at latest").await;
        for bucket in ["a", "z"] {
            assert_eq!(new.values(bucket).await, old.values(bucket).await);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_does_not_continue_after_that_of_another_moment() {
    let site = Site::start(1, &["b"]).await;
    let mut restores = Vec::new();
    for key in ["b/first", "b/second"] {
        site.put(key, json!(1)).await;
        restores.push(format!("restore --at {} --bucket b --as c", site.moment("b").await));
        site.delete(key).await;
    }
    site.interrupt_at("first", &restores[0]).await;
    site.backup(0, &restores[1]).await;
    assert!(site.backup(1, &restores[0]).await.1.contains("there are keys in c"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_continues_beside_another_prefix_but_not_after_a_backup() {
    let site = Site::start(1, &["b"]).await;
    for key in ["b/k", "b/n"] {
        site.put(key, json!(1)).await;
    }
    site.backup(0, "create").await;
    let at = format!("--at {}", site.moment("b").await);
    for (name, other, code) in
        [("c", format!("{at} --prefix n"), 0), ("d", "--only-missing".into(), 1)]
    {
        let restore = format!("restore --bucket b --as {name}");
        site.interrupt_at("k", &format!("{restore} {at} --prefix k")).await;
        site.backup(0, &format!("{restore} {other}")).await;
        site.backup(code, &format!("{restore} {at} --prefix k")).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_moments_are_not_restored_into_one_bucket_at_once() {
    let site = Site::start(1, &["b"]).await;
    let mut restores = Vec::new();
    for key in ["b/first", "b/second"] {
        site.put(key, json!(1)).await;
        restores.push(format!("restore --at {} --bucket b --as c", site.moment("b").await));
    }
    site.pause_at("first", 0, &restores[0], site.backup(1, &restores[1])).await;
    assert_eq!(site.values("c").await, json!({"first": 1}));
}
