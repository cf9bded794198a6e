//! Yielding writes in shared buckets, and below their feature level.

use super::*;
use crate::operation::WriteKind;

async fn put_yielding(world: &World, value: &str) -> Result<(), OperationError> {
    let mut request = world.put(1, &key(), value);
    request.write.kind = WriteKind::Yielding;
    request.send().await.map(drop)
}

/// Two sites with a bucket that uses `lww`. The second runs `release`.
async fn with_lww(release: Release) -> (Arc<Internet>, World, World) {
    let internet = Arc::default();
    let fra = site(&internet, "fra", World::new(1)).await;
    let nyc = site(&internet, "nyc", World::new(1).running(release)).await;
    nyc.settle().await;
    for (world, other) in [(&fra, "nyc"), (&nyc, "fra")] {
        add(world, other).await.unwrap();
        patch(world, json!({"resolve": "lww"})).await.unwrap();
    }
    (internet, fra, nyc)
}

#[tokio::test(start_paused = true)]
async fn an_earlier_write_at_another_site_wins_over_a_yielding_one() {
    let (internet, fra, nyc) = with_lww(Release::THIS).await;
    share(&fra, &nyc).await;
    // With `LevelTooLow`, a command would go on without yielding.
    internet.cut("nyc").await;
    assert!(matches!(put_yielding(&fra, "first").await, Err(OperationError::NotReady(_))));
    internet.connect("nyc", &nyc);
    sleep(Duration::from_secs(30)).await;
    put_yielding(&fra, "first").await.unwrap();
    internet.cut("nyc").await;
    nyc.put(1, &key(), "client").ok().await;
    sleep(Duration::from_secs(1)).await;
    put_yielding(&fra, "undo").await.unwrap();
    internet.connect("nyc", &nyc);
    for world in [&fra, &nyc] {
        caught_up(world).await;
        assert_eq!(world.values(1, &key()).await, ["client"]);
    }
}

#[tokio::test(start_paused = true)]
async fn no_write_yields_while_a_site_could_not_read_it() {
    let (_internet, fra, nyc) = with_lww(Release::FIFTH).await;
    share(&fra, &nyc).await;
    for world in [&fra, &nyc] {
        assert!(matches!(put_yielding(world, "v").await, Err(OperationError::LevelTooLow(_))));
    }
    let alone = World::new(1).running(Release::FIFTH).started().await;
    assert!(matches!(put_yielding(&alone, "v").await, Err(OperationError::LevelTooLow(_))));
}

#[tokio::test(start_paused = true)]
async fn an_older_site_does_not_join_a_bucket_with_yielding_writes() {
    let (_internet, fra, _nyc) = with_lww(Release::FIFTH).await;
    put_yielding(&fra, "v").await.unwrap();
    let refused = patch(&fra, json!({"sites": ["nyc"]})).await;
    assert!(matches!(refused, Err(TopologyError::LevelTooLow(_))), "{refused:?}");
}
