//! Makes sure that a minter responds before a write is sent to it (correctness, section 2, "Writes meet").
//!
//! Once a write is sent to a hanging replica, it can't be sent to another one, because the first may still mint it. A
//! probe is only a read, so the next replica can take over if the probe gets no response.

use std::time::Duration;

use tokio::time::Instant;

use crate::coordinator::write::bundle::{PendingWrite, WriteBundle};
use crate::reach::Calls;
use starling_peer::messages::{KeyAsk, Part};
use starling_protocol::operation::ReplicaOutcome;

/// A minter that has responded within this time is not probed, so a busy node sends few probes.
const JUST_NOW: Duration = Duration::from_millis(2);

/// How often to check whether a probed minter is still live.
const CHECK_EVERY: Duration = Duration::from_millis(50);

impl WriteBundle {
    /// Skips the bundle's minter if it stops being live before it responds to a probe.
    pub(super) async fn probe_minter(&mut self) {
        if self.is_minter_silent().await {
            self.writes.iter_mut().for_each(|it| it.pass_minter(ReplicaOutcome::Timeout, None));
        }
    }

    async fn is_minter_silent(&self) -> bool {
        // A plain write saves this round trip, unless the minter may just have frozen. It also takes it if this node
        // forwards only because it is sick, and could mint the write itself.
        let is_aside = self.layout.this().health.is_sick();
        let if_in_doubt =
            || self.writes.first().filter(|it| is_aside || it.minter().latency.is_overdue());
        let Some(pending) =
            self.writes.iter().find(|it| self.needs_first_replica(it)).or_else(if_in_doubt)
        else {
            return false;
        };
        let (set, minter) = (&pending.set, pending.minter());
        let is_live = || self.coordinator.peers.is_live(minter);
        let is_patient = is_aside && self.writes.iter().any(PendingWrite::needs_healthy_minter);
        if minter.latency.has_responded_within(JUST_NOW) {
            return false;
        }
        if !is_live() && !is_patient {
            // The minter has fallen silent since the choice, or it was chosen because no other replica is live.
            return self.writes.iter().all(|it| self.has_live_spare(it));
        }
        let (path, table) = (pending.path().clone(), set.vnode.table);
        let mut calls = Calls::new(&self.coordinator.peers, self.terms.clone(), 1);
        calls.ask(
            minter,
            (),
            self.question(pending, KeyAsk::Read { path, table, part: Part::Digest }),
        );
        // Keep a slow minter until it steps aside. Otherwise two conditional writes could be checked on different replicas.
        let until = self.half_time().deadline;
        while calls.next_until(until.min(Instant::now() + CHECK_EVERY)).await.is_none() {
            let is_over = Instant::now() >= until;
            if !is_live() && (is_over || !is_patient || !minter.is_up()) {
                return true;
            }
            if is_over || self.generation.has_ended() {
                break;
            }
        }
        false
    }
}
