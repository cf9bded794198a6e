//! A whole site that is restored from snapshots.

use super::site::{DAY_MS, ONE_REPLICA, SHORT_GRACE, Site};
use super::{delete, put};
use crate::copies::{put_back, save};

const REJOIN: &str = "starling site rejoin";

/// Returns a healthy site, and a site that was restored from a snapshot with keys that both have purged since.
async fn healthy_and_restored() -> [Site; 2] {
    let [mut fra, mut nyc] = Site::pair(&format!("{ONE_REPLICA}{SHORT_GRACE}")).await;
    let purged = ["gone", "gone-too", "reused"];
    for key in ["at-fra", "at-nyc", "kept"].into_iter().chain(purged) {
        put(&fra.cluster, key, "old").await;
    }
    fra.share("carts", &nyc).await;
    nyc.stop(0).await;
    save(&nyc.cluster, 0);
    nyc.resume(0).await;
    for key in purged {
        delete(&fra.cluster, key).await;
    }
    put(&nyc.cluster, "undone", "pulled").await;
    fra.exchange(&nyc).await;
    for site in [&mut fra, &mut nyc] {
        site.stop(0).await;
        site.shift_clock(3 * DAY_MS);
    }
    tokio::join!(fra.resume(0), nyc.resume(0));
    tokio::join!(fra.wait_purged(3), nyc.wait_purged(3));
    nyc.stop(0).await;
    put_back(&nyc.cluster, 0);
    nyc.resume(0).await;
    [fra, nyc]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rollback_stops_the_sharing_until_a_rejoin_that_keeps_the_later_writes() {
    let [mut fra, mut nyc] = healthy_and_restored().await;
    put(&nyc.cluster, "reused", "nyc").await;
    for site in [&fra, &nyc] {
        put(&site.cluster, &format!("at-{}", site.name), "new").await;
        put(&site.cluster, &format!("from-{}", site.name), "new").await;
    }
    tokio::join!(fra.fails("site wait nyc", 1, REJOIN), nyc.fails("site wait fra", 1, REJOIN));
    for site in [&fra, &nyc] {
        let status = site.ok("site status").await;
        assert!(status.contains(REJOIN), "{status}");
        assert_eq!(site.json("/v1/cluster").await["verdict"]["code"], "site-rolled-back");
    }
    for line in ["site copy nyc", "site rejoin", "site rejoin --yes"] {
        fra.fails(line, 1, "there, not here").await;
    }

    fra.stop(0).await;
    nyc.stop(0).await;
    nyc.resume(0).await;
    nyc.wait_pull(&fra, |pull| pull["rolled_back"] == "here").await;
    fra.resume(0).await;
    fra.wait_pull(&nyc, |pull| pull["rolled_back"] == "there").await;
    assert_eq!(fra.contents().await, "at-fra=new at-nyc=old from-fra=new kept=old undone=pulled");
    assert_eq!(nyc.keys("from").await, ["from-nyc"]);

    nyc.wait_pull(&fra, |pull| pull["reverse"]["behind_seconds"].is_number()).await;
    nyc.ok("site rejoin").await;
    nyc.wait_for(&fra).await;
    fra.wait_for(&nyc).await;
    for (site, other) in [(&fra, &nyc), (&nyc, &fra)] {
        let expected =
            "at-fra=new at-nyc=new from-fra=new from-nyc=new kept=old reused=nyc undone=pulled";
        assert_eq!(site.contents().await, expected, "{}", site.name);
        site.wait_pull(other, |pull| pull["state"] == "following" && pull["rolled_back"].is_null())
            .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejoin_without_a_noticed_rollback_needs_consent_and_removes_nothing() {
    let [fra, nyc] = Site::pair("").await;
    put(&fra.cluster, "ada", "tea").await;
    fra.share("carts", &nyc).await;
    nyc.fails("site rejoin", 2, "no rollback stops this site").await;
    put(&nyc.cluster, "bob", "rice").await;
    nyc.ok("site rejoin --yes").await;
    fra.exchange(&nyc).await;
    for site in [&fra, &nyc] {
        assert_eq!(site.contents().await, "ada=tea bob=rice");
    }
}
