//! The advice of a refused join, followed to the letter.

use super::site::Site;
use super::{delete, get, put};

/// The refusal of a join at `asked`.
async fn refusal(asked: &Site, other: &Site) -> String {
    asked.fails(&format!("bucket set carts --sites {}", other.name), 1, "site-conflict").await
}

/// The commands in backticks, without the program's name.
fn commands(advice: &str) -> Vec<&str> {
    advice.split('`').filter_map(|quoted| quoted.strip_prefix("starling ")).collect()
}

/// Empties the site that the advice names, and shares the bucket. Returns that site, and the advised import.
async fn follow<'a>(advice: &str, asked: &'a Site, other: &'a Site) -> (&'a Site, String) {
    let there = format!("at {}", other.name);
    let (emptied, kept, order) = match advice.contains("Empty it here") {
        true => (asked, other, format!("first {there} and last here")),
        false => (other, asked, format!("first here and last {there}")),
    };
    assert!(advice.contains(&order), "{advice}");
    let file = emptied.cluster.folder().join("carts.ndjson");
    let advice = advice.replace("carts.ndjson", file.to_str().expect("UTF-8"));
    let mut commands = commands(&advice);
    let import = commands.pop().expect("an import");
    for command in commands {
        emptied.ok(command).await;
    }
    kept.ok(&format!("bucket set carts --sites {}", emptied.name)).await;
    emptied.ok(&format!("bucket set carts --sites {}", kept.name)).await;
    (emptied, import.into())
}

/// The standby has more keys than the main site, so the counts alone would give the wrong advice.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_seeded_standby_adds_its_own_keys_and_replaces_no_newer_value() {
    let [main, standby] = Site::pair("").await;
    let folder = main.cluster.folder().display();
    for key in ["changed", "deleted", "same"] {
        put(&main.cluster, key, "old").await;
    }
    main.ok(&format!("backup create {folder}/backups")).await;
    put(&main.cluster, "changed", "new").await;
    delete(&main.cluster, "deleted").await;
    main.ok("bucket set carts --sites nyc").await;
    standby.ok(&format!("backup restore {folder}/backups --yes --work-dir {folder}/work")).await;
    put(&standby.cluster, "own", "standby").await;

    let advice = refusal(&standby, &main).await;
    let (emptied, import) = follow(&advice, &standby, &main).await;
    let listed = emptied.ok(&import).await;
    main.exchange(&standby).await;
    for site in [&main, &standby] {
        for (key, value) in [("changed", "new"), ("same", "old"), ("own", "standby")] {
            assert_eq!(get(&site.cluster, key).await.expect(200).text(), value, "{advice}");
        }
        get(&site.cluster, "deleted").await.expect(404);
    }
    let mut listed: Vec<_> = listed.lines().collect();
    listed.sort_unstable();
    assert_eq!(listed, ["deleted \"deleted\"", "differs \"changed\""]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_sites_advise_emptying_the_one_that_has_only_a_deleted_key() {
    let [fra, nyc] = Site::pair("").await;
    fra.fill("k", 200).await;
    put(&nyc.cluster, "test", "v").await;
    delete(&nyc.cluster, "test").await;
    let advice = refusal(&nyc, &fra).await;
    let expected = "this site has only deleted keys; fra has about 200 keys. Empty it here";
    assert!(advice.contains(expected), "{advice}");
    let advice = refusal(&fra, &nyc).await;
    let expected = "this site has about 200 keys; nyc has only deleted keys. Empty it at nyc";
    assert!(advice.contains(expected), "{advice}");
    follow(&advice, &fra, &nyc).await;
    nyc.wait_for(&fra).await;
    assert_eq!(nyc.keys("").await.len(), 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_site_that_was_set_first_can_still_join() {
    let [fra, nyc] = Site::pair("").await;
    nyc.ok("bucket set carts --sites fra").await;
    put(&fra.cluster, "ada", "tea").await;
    fra.ok("bucket set carts --sites nyc").await;
    nyc.wait_for(&fra).await;
    assert_eq!(nyc.contents().await, "ada=tea");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_site_that_names_the_other_but_has_exchanged_nothing_joins_after_a_drop() {
    let [fra, nyc] = Site::pair("").await;
    nyc.ok("bucket set carts --sites fra").await;
    put(&nyc.cluster, "ada", "tea").await;
    fra.fill("k", 2).await;
    let advice = refusal(&fra, &nyc).await;
    assert_eq!(commands(&advice).first(), Some(&"bucket set carts --sites none --yes"), "{advice}");
    let (emptied, import) = follow(&advice, &fra, &nyc).await;
    assert_eq!(emptied.ok(&import).await, "");
    fra.exchange(&nyc).await;
    for site in [&fra, &nyc] {
        assert_eq!(site.contents().await, "ada=tea k-0=v k-1=v");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replaced_site_joins_once_its_predecessor_is_removed() {
    let [fra, lost] = Site::pair("").await;
    put(&fra.cluster, "ada", "tea").await;
    fra.share("carts", &lost).await;
    drop(lost);
    let nyc = Site::start("nyc", 1, "").await;
    nyc.add(&fra).await;
    let advice = refusal(&nyc, &fra).await;
    let steps = "for it at fra, add this cluster there, and share the bucket there first";
    assert!(commands(&advice) == ["site remove"] && advice.contains(steps), "{advice}");
    fra.ok("site remove nyc --yes").await;
    fra.add(&nyc).await;
    fra.share("carts", &nyc).await;
    assert_eq!(nyc.contents().await, "ada=tea");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_drop_is_advised_once_both_sites_have_exchanged_records() {
    let [fra, nyc] = Site::pair("").await;
    put(&fra.cluster, "ada", "tea").await;
    fra.share("carts", &nyc).await;
    for site in [&fra, &nyc] {
        site.ok("bucket set carts --sites none --yes --no-wait").await;
    }
    for advice in [refusal(&fra, &nyc).await, refusal(&nyc, &fra).await] {
        assert!(commands(&advice).is_empty() && advice.contains("use a new cluster"), "{advice}");
    }
}
