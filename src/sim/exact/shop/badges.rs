//! E7: a unique index takes no duplicate while an operator changes it again and again.
//!
//! Ada's badge is within the narrow prefix of the index, and Bob's only within the wide one. The visitors share a badge, so
//! the widest declaration fails.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use tokio::time::sleep;

use super::{any_member, commit, operation, refusal_of};
use crate::evidence::Violation;
use crate::exact::Stage;
use crate::exact::clients::{ExactClients, TRIES, terms};
use starling_api::indexes::IndexState;
use starling_node::Node;
use starling_node::operation::{
    Atomic, AtomicOperation, BucketPatch, ExactFailure, Service, WriteKind,
};
use starling_protocol::causality::Intent;
use starling_types::{Bucket, IndexName};

const NAME: &str = "E7 unique index";

const NARROW: &str = "shop/badge/staff/a";
const WIDE: &str = "shop/badge/staff/";
const WIDEST: &str = "shop/badge/";

const ADA: u64 = 1;
const BOB: u64 = 2;
const VISITOR: u64 = 3;

fn index_name() -> IndexName {
    IndexName::new("by-badge").expect("valid")
}

fn put_badge(stage: &Stage, holder: &str, badge: u64) -> AtomicOperation {
    operation(stage, WriteKind::Whole, &format!("{WIDEST}{holder}"), &json!({"badge": badge}))
}

/// Changes the index until the other clients are done.
pub(super) async fn run(stage: &Stage, clients: &ExactClients, seed: u64) -> Result<(), Violation> {
    let mut random = StdRng::seed_from_u64(seed);
    let badges =
        [("staff/ada", ADA), ("staff/bob", BOB), ("visitor/1", VISITOR), ("visitor/2", VISITOR)];
    commit(
        stage,
        badges.map(|(holder, badge)| put_badge(stage, holder, badge)).into(),
        &mut random,
    )
    .await?;
    while !clients.are_done.load(Ordering::Relaxed) {
        declare(stage, NARROW, IndexState::Ready).await?;
        let (prefix, end, badge) = match random.random_bool(0.5) {
            true => (WIDE, IndexState::Ready, BOB),
            false => (WIDEST, IndexState::Failed, ADA),
        };
        tokio::try_join!(
            declare(stage, prefix, end),
            copy_badge(stage, prefix, badge, &mut random)
        )?;
        copy_badge(stage, prefix, badge, &mut random).await?;
        sleep(Duration::from_millis(random.random_range(0..2_000))).await;
    }
    declare(stage, WIDE, IndexState::Ready).await
}

/// Declares the index until its build has this end.
async fn declare(stage: &Stage, prefix: &str, end: IndexState) -> Result<(), Violation> {
    let indexes = json!({"by-badge": {"fields": ["/badge"], "unique": true, "prefix": prefix}});
    let patch = BucketPatch { indexes: Some(indexes), ..BucketPatch::default() };
    let declare = async move |node: Arc<Node>, bucket| {
        let patched = node.patch_bucket(bucket, patch).await;
        patched.is_ok_and(|(view, _)| view.index_states.get(&index_name()) == Some(&end))
    };
    stage.operate("declares the index of the badges", declare).await
}

/// Tries to give a badge to a second holder, as soon as a node knows the declaration with `prefix`.
async fn copy_badge(
    stage: &Stage,
    prefix: &'static str,
    badge: u64,
    random: &mut StdRng,
) -> Result<(), Violation> {
    let intent = Some(Intent { key: random.random(), request: 0 });
    for _ in 0..TRIES {
        let operations = vec![put_badge(stage, "staff/anna", badge)];
        let sending = stage.through(any_member(stage, random), async move |node, bucket| {
            while !has_prefix(&node, &bucket, prefix) {
                sleep(Duration::from_millis(1)).await;
            }
            node.atomic(Atomic { bucket, operations, intent, account: None, terms: terms(None) })
                .await
        });
        if let Some(Ok(answer)) = sending.await {
            return match refusal_of(&answer.results[0]) {
                Some(ExactFailure::NotUnique(_)) => Ok(()),
                _ => Err(Violation::new(
                    NAME,
                    format!("with the prefix {prefix}, a copy of badge {badge} gets {answer:?}"),
                )),
            };
        }
        sleep(Duration::from_millis(150)).await;
    }
    Err(Violation::new(NAME, "a write waits for the index without end"))
}

fn has_prefix(node: &Arc<Node>, bucket: &Bucket, prefix: &str) -> bool {
    node.bucket(bucket)
        .is_ok_and(|view| view.indexes.get(&index_name()).is_some_and(|it| it.prefix == prefix))
}
