//! Plots in which an expired value gives up its bytes, or must not.

use std::time::Duration;

use tokio::time::sleep;

use super::{A, B, X, Y};
use crate::sites::deployment::Checked;
use crate::sites::network::Blockage::Hold;
use crate::sites::network::Leg::Response;
use crate::sites::network::Question::MayStrip;
use crate::sites::stage::{PURGE_TIME, SiteStage};

const THREE_HOURS_MS: i64 = 3 * 3_600_000;

/// Site B is alone, and its one right clock is outvoted. Only that replica's confirmation protects the value.
pub(super) async fn most_clocks_pass_an_expiry(stage: &SiteStage<'_>) -> Checked {
    stage.sites.remove(A, Duration::ZERO).await?;
    stage.put_expiring(B, X, "2h").await?;
    let right_clock = &stage.sites.worlds[B].machines[0].clock;
    for by_ms in [THREE_HOURS_MS, -THREE_HOURS_MS] {
        stage.move_clocks(B, by_ms);
        right_clock.jump(-by_ms);
        sleep(2 * PURGE_TIME).await;
    }
    stage.ends_with(&[X]).await
}

pub(super) async fn the_clocks_of_one_site_pass_an_expiry(stage: &SiteStage<'_>) -> Checked {
    stage.put_expiring(A, X, "2h").await?;
    stage.all_catch_up().await?;
    stage.all_catch_up().await?;
    stage.move_clocks(A, THREE_HOURS_MS);
    sleep(2 * PURGE_TIME).await;
    stage.move_clocks(A, -THREE_HOURS_MS);
    stage.ends_with(&[X]).await
}

pub(super) async fn a_write_is_retried_after_its_value_was_freed(stage: &SiteStage<'_>) -> Checked {
    stage.put_expiring(A, X, "5s").await?;
    stage.frees(A).await?;
    stage.frees(B).await?;
    for site in [A, B] {
        stage.put_expiring(site, X, "5s").await?;
        stage.shows(&[]).await?;
    }
    stage.ends_with(&[]).await
}

/// B writes y after it has allowed A to free x. A tombstone that A minted then would win over y.
pub(super) async fn a_value_is_freed_after_a_write_elsewhere(stage: &SiteStage<'_>) -> Checked {
    let question = stage.block(A, B, Hold(Response(MayStrip)));
    stage.put_expiring(A, X, "5s").await?;
    stage.until("A asks whether it may free x", || question.caught() > 0).await?;
    let no_pull = super::stop_polls_of(stage, A, B).await?;
    stage.put(B, Y).await?;
    drop(question);
    stage.frees(A).await?;
    drop(no_pull);
    stage.ends_with(&[Y]).await
}
