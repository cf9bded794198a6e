//! The last writes, when a sharing ends or a site is removed.

use super::link::Link;
use super::site::Site;
use super::{PATIENCE, put};
use crate::site_commands::until_printed;

const UNSHARE: &str = "bucket set carts --sites none --yes";
const REMOVE: &str = "site remove nyc --yes";

/// Returns fra and nyc, each with a write that the other lacks, and the stalled links through which they pull.
async fn sites_with_backlogs() -> ([Site; 2], [Link; 2]) {
    let [fra, nyc] = Site::pair("").await;
    let links = [fra.link_to(&nyc).await, nyc.link_to(&fra).await];
    put(&fra.cluster, "early", "v").await;
    fra.share("carts", &nyc).await;
    // One more pull tells fra that nyc has caught up.
    fra.wait_for(&nyc).await;
    links.iter().for_each(Link::stall);
    for site in [&fra, &nyc] {
        put(&site.cluster, site.name, "v").await;
    }
    ([fra, nyc], links)
}

#[track_caller]
fn assert_warns_of_both_directions(stderr: &str) {
    let warnings: Vec<_> = stderr.lines().filter(|line| line.contains("warning")).collect();
    assert_eq!(warnings.len(), 2, "{stderr}");
    for (warning, (from, to)) in warnings.iter().zip([("nyc", "this site"), ("this site", "nyc")]) {
        assert!(warning.contains(&format!("writes to carts at {from} in the last ")), "{stderr}");
        assert!(warning.ends_with(&format!("may never reach {to}")), "{stderr}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_ending_first_delivers_the_backlogs_of_both_sites() {
    for line in [UNSHARE, REMOVE] {
        let ([fra, nyc], [incoming, outgoing]) = sites_with_backlogs().await;
        let mut command = fra.spawn(line, &fra.cluster.folder().join("ending.log"));
        until_printed(&command, "at nyc have not reached this site").await;
        incoming.restore();
        until_printed(&command, "at this site have not reached nyc").await;
        outgoing.restore();
        assert!(command.wait(PATIENCE).await.success(), "{}", command.log());
        assert!(!command.log().contains("warning"), "{}", command.log());
        assert!(fra.sites_of("carts").await.is_null());
        for site in [&fra, &nyc] {
            assert_eq!(site.contents().await, "early=v fra=v nyc=v", "{line}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_ending_succeeds_without_the_other_site_and_warns_of_the_last_writes() {
    for line in [UNSHARE, REMOVE] {
        let ([fra, mut nyc], [incoming, _]) = sites_with_backlogs().await;
        nyc.cluster.kill9(0);
        incoming.cut();
        let [_, stderr] = fra.ends(line, 0).await;
        assert_warns_of_both_directions(&stderr);
        assert!(fra.sites_of("carts").await.is_null());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_ending_with_no_wait_only_warns() {
    for line in [UNSHARE, REMOVE] {
        let ([fra, _nyc], _links) = sites_with_backlogs().await;
        let [_, stderr] = fra.ends(&format!("{line} --no-wait"), 0).await;
        assert_warns_of_both_directions(&stderr);
        assert!(!stderr.contains("waiting"), "{stderr}");
        assert!(fra.sites_of("carts").await.is_null());
    }
}
