//! Yielding writes and touches in shared buckets.

use super::*;
use crate::operation::WriteKind;
use crate::tests::touches::touch;

async fn put_yielding(world: &World, value: &str) -> Result<(), OperationError> {
    let mut request = world.put(1, &key(), value);
    request.write.kind = WriteKind::Yielding;
    request.send().await.map(drop)
}

/// Two sites with a bucket that uses `lww`.
async fn with_lww() -> (Arc<Internet>, World, World) {
    let internet = Arc::default();
    let fra = site(&internet, "fra", World::new(1)).await;
    let nyc = site(&internet, "nyc", World::new(1)).await;
    nyc.settle().await;
    for (world, other) in [(&fra, "nyc"), (&nyc, "fra")] {
        add(world, other).await.unwrap();
        patch(world, json!({"resolve": "lww"})).await.unwrap();
    }
    (internet, fra, nyc)
}

#[tokio::test(start_paused = true)]
async fn an_earlier_write_at_another_site_wins_over_a_yielding_one() {
    let (internet, fra, nyc) = with_lww().await;
    share(&fra, &nyc).await;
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
async fn a_touch_ranks_like_the_write_that_chose_its_value() {
    let (internet, mut fra, nyc) = with_lww().await;
    share(&fra, &nyc).await;
    sleep(Duration::from_secs(10)).await;
    for (order, winner) in
        [(["fra", "nyc"], "nyc"), (["nyc", "fra"], "fra"), (["nyc", "undo"], "nyc")]
    {
        internet.cut("nyc").await;
        for writer in order {
            match writer {
                "fra" => drop(fra.put(1, &key(), writer).ok().await),
                "nyc" => drop(nyc.put(1, &key(), writer).ok().await),
                _ => put_yielding(&fra, writer).await.unwrap(),
            }
            // The clocks of the two sites are some seconds apart.
            sleep(Duration::from_secs(30)).await;
        }
        fra.crash(1);
        fra.start(&[1]).await;
        internet.connect("fra", &fra);
        for _ in 0..2 {
            fra.member(1).node.write(touch(&key())).await.unwrap();
        }
        internet.connect("nyc", &nyc);
        for world in [&fra, &nyc] {
            caught_up(world).await;
            assert_eq!(world.values(1, &key()).await, [winner], "{order:?}");
        }
    }
}
