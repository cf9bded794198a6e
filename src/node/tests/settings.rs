//! The status compares the settings that should be equal on all nodes.

use std::time::Duration;

use super::world::World;
use crate::operation::Service;
use crate::view::VerdictView;
use starling_config::{BucketSettings, ReadRepair, Settings};
use starling_protocol::causality::Resolve;
use starling_storage::Durability;
use starling_types::{Bucket, Level, Release};

/// Restarts node 3 with changed settings.
async fn verdict_after(mut world: World, change: impl FnOnce(&mut Settings)) -> VerdictView {
    world.stop(3).await;
    world = world.configure(change);
    world.start(&[3]).await;
    world.settle().await;
    world.member(1).node.overview().await.unwrap().verdict.unwrap()
}

async fn three() -> World {
    let world = World::new(3).started().await;
    world.settle().await;
    world
}

fn declare_carts(settings: &mut Settings, resolve: Resolve) {
    let carts = BucketSettings { resolve, ..settings.default_bucket };
    settings.buckets.insert(Bucket::new("carts").unwrap(), carts);
}

#[tokio::test(start_paused = true)]
async fn the_status_names_each_differing_setting_with_its_values_and_nodes() {
    let verdict = verdict_after(three().await, |settings| {
        settings.durability = Durability::Os;
        settings.gc_grace = Duration::from_mins(10);
    });
    let verdict = verdict.await;
    assert_eq!(verdict.code, "settings-differ");
    assert_eq!(
        verdict.sentence,
        "All data is safe. The nodes differ in durability and gc_grace: give all the same value."
    );
    let values = "durability is os on node-3; sync on node-1 and node-2. \
                  gc_grace is 3600s on node-1 and node-2; 600s on node-3.";
    assert!(verdict.why.starts_with(values), "{verdict:?}");
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_shared_setting_is_compared() {
    type Change = fn(&mut Settings);
    let changes: [(&str, Change); 5] = [
        ("read_repair", |it| it.read_repair = ReadRepair::Off),
        ("max_siblings", |it| it.max_siblings = 7),
        ("cors.origins", |it| it.cors_origins = vec!["https://shop.example".parse().unwrap()]),
        ("default_bucket.w", |it| it.default_bucket.w = Level::One),
        ("buckets.carts.resolve", |it| declare_carts(it, Resolve::Lww)),
    ];
    for (name, change) in changes {
        let verdict = verdict_after(three().await, change).await;
        assert!(verdict.sentence.contains(&format!("differ in {name}:")), "{verdict:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn sizes_of_one_machine_and_repeated_defaults_are_no_difference() {
    let verdict = verdict_after(three().await, |settings| {
        settings.max_requests = 10;
        settings.hints.max_bytes = 1 << 20;
        declare_carts(settings, Resolve::Siblings);
    });
    assert_eq!(verdict.await.code, "healthy");
}

#[tokio::test(start_paused = true)]
async fn beside_the_previous_release_only_its_limits_are_compared() {
    let world = World::new(3).running(Release::PREVIOUS).started().await;
    world.settle().await;
    let verdict = verdict_after(world.running(Release::THIS), |settings| {
        settings.durability = Durability::Os;
        settings.max_siblings = 7;
    });
    let verdict = verdict.await;
    assert!(verdict.sentence.contains("differ in max_siblings:"), "{verdict:?}");
}
