//! Makes a leader remove expired values, old deletions and old receipts (correctness, section 12, rules 4 and 14).

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Exact;
use super::running::{MemberView, RunningMember};
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::ExactAnswer;
use starling_protocol::causality::REMEMBERED_MS;
use starling_protocol::exact::{CLOCK_STEP_MS, Dated, DatedRow, StateHead, Work};

/// The most receipts of `Idempotency-Key`s that a bucket keeps.
const MAX_NAMED: u64 = 1_000_000;

/// The most rows of each kind that one command removes.
pub(super) const TIDIED_AT_ONCE: usize = 500;

/// A follower wakes its group if a removal is overdue by this many ms: the leader may have died while the group was
/// asleep.
const OVERDUE_MS: u64 = 2_000;

impl Exact {
    /// When an expiring value, a deletion or a receipt is due for removal, in ms since 1970.
    fn due_ms(&self, dated: &Dated, head: &StateHead) -> u64 {
        let grace_ms =
            u64::try_from(self.runtime.settings.gc_grace.as_millis()).unwrap_or(u64::MAX);
        let kept_ms = match dated.row {
            DatedRow::Expiry(_) => return dated.ms,
            DatedRow::Deletion(_) => return dated.ms.saturating_add(grace_ms.max(REMEMBERED_MS)),
            DatedRow::Named(_) => REMEMBERED_MS,
            // Keep sessions longer, because their timestamp may be up to an hour older than their last request.
            DatedRow::Session(_) => 2 * REMEMBERED_MS,
        };
        match &head.era {
            _ if self.runtime.instruments.has(PlantedBug::ReceiptsAgeByWallClock) => {
                dated.ms + kept_ms
            }
            Some(era) if era.clock.least_age_ms(dated.ms) >= kept_ms => 0,
            Some(_) => u64::MAX,
            None => self.runtime.time().counts_from(dated.ms).saturating_add(kept_ms),
        }
    }

    /// Schedules the member's next cleanup for no later than this row is due.
    pub(super) fn note_dated(&self, member: &RunningMember, dated: &Dated, head: &StateHead) {
        member.tidy_at_ms.fetch_min(self.due_ms(dated, head), Ordering::Relaxed);
        if matches!(dated.row, DatedRow::Named(_) | DatedRow::Session(_)) {
            member.has_receipts.store(true, Ordering::Relaxed);
        }
    }

    /// On a leader, removes the rows that are due.
    pub(super) async fn tidy(&self, member: &RunningMember) -> Option<()> {
        advance_clock(member).await;
        loop {
            let MemberView { copy, leader, head, .. } = member.view.borrow().clone();
            let leads = leader == Some(member.id);
            let mut surplus = head.named.saturating_sub(MAX_NAMED);
            let now_ms =
                self.runtime.shared_ms().saturating_sub(if leads { 0 } else { OVERDUE_MS });
            if member.tidy_at_ms.load(Ordering::Relaxed) > now_ms && (surplus == 0 || !leads) {
                return None;
            }
            let mut due = self.read_dated(member, copy?, &head).await?;
            due.retain(|dated| {
                let is_surplus = matches!(dated.row, DatedRow::Named(_)) && surplus > 0;
                surplus -= u64::from(is_surplus);
                is_surplus || self.due_ms(dated, &head) <= now_ms
            });
            if due.is_empty() {
                return None;
            }
            // On a follower, this proposal only wakes the group.
            matches!(member.propose(Work::Tidy(due)).await, ExactAnswer::Taken).then_some(())?;
            let last = member.view.borrow().last;
            member.view.wait_for(|view| view.head.applied >= last || view.end.is_some()).await;
        }
    }

    /// Reads the earliest dated rows, and notes when the next one is due.
    async fn read_dated(
        &self,
        member: &RunningMember,
        copy: u32,
        head: &StateHead,
    ) -> Option<Vec<Dated>> {
        // Reset the schedule before the read. A later reset would lose the due times of rows applied during the read.
        member.tidy_at_ms.store(u64::MAX, Ordering::Relaxed);
        member.has_receipts.store(false, Ordering::Relaxed);
        let mut unread = UnreadDates(Some(member));
        let all = self.state_copy(member.group, copy).dated(TIDIED_AT_ONCE).await.ok()?;
        all.iter().for_each(|dated| self.note_dated(member, dated, head));
        unread.0 = None;
        Some(all)
    }
}

/// On a leader, advances the replicated clock that expires receipts, once it has stood still for `CLOCK_STEP_MS`.
async fn advance_clock(member: &RunningMember) -> Option<()> {
    let from_ms = {
        let view = member.view.borrow();
        let is_over = view.clock_seen?.elapsed() >= Duration::from_millis(CLOCK_STEP_MS);
        let is_needed =
            view.leader == Some(member.id) && member.has_receipts.load(Ordering::Relaxed);
        view.head.era.as_ref().filter(|_| is_over && is_needed)?.clock.ms
    };
    member.propose(Work::AdvanceClock(from_ms)).await;
    Some(())
}

/// A guard that schedules another read of the dated rows if this one fails or is cancelled.
struct UnreadDates<'a>(Option<&'a RunningMember>);

impl Drop for UnreadDates<'_> {
    fn drop(&mut self) {
        self.0.inspect(|member| member.tidy_at_ms.store(0, Ordering::Relaxed));
    }
}
