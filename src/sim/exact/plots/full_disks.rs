//! A plot with full disks.

use std::time::Duration;

use tokio::time::sleep;

use super::stage::{text_of, wait_s};
use super::{Played, ensure};
use crate::exact::Stage;
use starling_node::operation::OperationError;
use starling_types::Level;

const MIB: u64 = 1 << 20;

/// The default of `storage.min_free_bytes`.
const FLOOR: u64 = 256 * MIB;

const KEYS: [&str; 3] = ["a", "b", "c"];

fn set_free_bytes(stage: &Stage, nodes: &[usize], bytes: u64) {
    for node in nodes {
        stage.world.machines[*node].set_disk_faults(|faults| faults.free_bytes = bytes);
    }
}

/// Writes that need a full disk store nothing, and reads go on, also of the writes that only one replica has taken.
pub(super) async fn two_of_three_are_full(exact: &Stage, has_reserve: bool) -> Played {
    exact.begin(None).await?;
    let stage = &exact.ordinary();
    let full_bytes = if has_reserve { FLOOR - MIB } else { 0 };
    for key in KEYS.into_iter().chain(["lone", "deleted"]) {
        stage.put(0, key, "old").await?;
    }
    exact.put(0, KEYS[0], "old").await?;
    wait_s(1).await;
    set_free_bytes(stage, &[2], full_bytes);
    wait_s(1).await;
    stage.put(0, "lone", "on two").await?;
    set_free_bytes(stage, &[1], full_bytes);
    wait_s(1).await;

    let mut lone = stage.write_of("lone", "on one");
    lone.terms.level = Some(Level::One);
    ensure(stage.send(0, lone).await.is_ok(), "one disk with room does not take a write at one")?;
    let deleted = stage.send(1, stage.write_of("deleted", "")).await;
    ensure(deleted.is_ok() == has_reserve, format!("a deletion ends with {deleted:?}"))?;
    for (node, key) in KEYS.into_iter().enumerate() {
        is_refused(stage, node, key).await?;
        is_refused(exact, node, KEYS[0]).await?;
        stage.expect(node, "lone", Some("on two")).await?;
        stage.expect(node, "deleted", (!has_reserve).then_some("old")).await?;
    }

    // Free space swings around the floor, as logs come and go.
    for free_bytes in [FLOOR + 20 * MIB, FLOOR - MIB].repeat(4) {
        set_free_bytes(stage, &[1, 2], free_bytes);
        wait_s(1).await;
        is_refused(stage, 0, KEYS[0]).await?;
    }
    set_free_bytes(stage, &[1, 2], 2 * FLOOR);
    sleep(Duration::from_millis(700)).await;
    let wrote = stage.send(0, stage.write_of(KEYS[0], "later")).await;
    ensure(wrote.is_ok(), format!("with room again, a write ends with {wrote:?}"))?;
    let got = stage.get(2, "lone", Level::All).await;
    ensure(
        got.as_ref().is_ok_and(|it| text_of(it).as_deref() == Some("on one")),
        "a write at one is lost",
    )
}

/// Fails unless a write at quorum is refused, and no replica has it.
async fn is_refused(stage: &Stage, node: usize, key: &str) -> Played {
    let refused = stage.send(node, stage.write_of(key, "new")).await;
    let is_refused = matches!(refused, Err(OperationError::DiskFull { .. }));
    ensure(is_refused, format!("with two full disks, a write ends with {refused:?}"))?;
    let is_exact = stage.state().features.exact(&stage.bucket).is_some();
    let got = stage.get(node, key, if is_exact { Level::Quorum } else { Level::All }).await;
    let is_old = got.as_ref().is_ok_and(|it| text_of(it).as_deref() == Some("old"));
    ensure(is_old, format!("after a refused write, a read ends with {got:?}"))
}
