//! Sends a puller's requests, and notes what each response says about the other site.

use std::time::Duration;

use super::Sharing;
use crate::layout::Layout;
use crate::links::sites_of;
use crate::operation::{ReplicationAsk, ReplicationResponse, SiteFailure};
use starling_api::replication::HexClusterId;
use starling_api::sites::{PullState, ReversePull};
use starling_protocol::cluster::sites::Site;
use starling_protocol::pull::{Contact, PullId, PullNote, PullTrouble};

pub(super) const DESCRIBE: ReplicationAsk = ReplicationAsk::Describe { count: false };

pub(super) const HALTED: &str = "this site was restored from older copies of its disks, so sharing has stopped in both \
                      directions; run `starling site rejoin` here, which keeps the writes made since";

/// The failure of a pull while this site is halted.
pub(super) fn halted() -> PullTrouble {
    PullTrouble::Failing(HALTED.into())
}

pub(super) fn wrong_response() -> PullTrouble {
    PullTrouble::Failing(
        "the site's response does not fit the request; check that its URLs lead to Starling".into(),
    )
}

/// How far the clock behind `theirs_ms` is ahead at least, if it was read between two readings of this node's clock.
pub(super) fn ahead_ms(theirs_ms: u64, sent_ms: u64, received_ms: u64) -> i64 {
    let nearest_ms = theirs_ms.max(sent_ms).min(received_ms);
    theirs_ms.wrapping_sub(nearest_ms).cast_signed()
}

impl Sharing {
    /// Calls the site of a pull, and updates the note of its link. Only the puller may do that.
    pub(super) async fn contact(
        &self,
        layout: &Layout,
        id: &PullId,
        site: &Site,
        ask: ReplicationAsk,
    ) -> Result<ReplicationResponse, SiteFailure> {
        let clock = &self.parts.runtime.clock;
        let links = &self.links;
        let sent_ms = self.parts.runtime.agreed_ms();
        let sent_at = clock.steady();
        let is_fetch = matches!(ask, ReplicationAsk::Records { .. });
        let outcome = links.ask(layout, site, &id.bucket, ask).await;
        let response = match &outcome {
            Ok(response) => response,
            Err(SiteFailure::TooLarge(_)) => return outcome,
            Err(failure) => {
                let is_rolled_back = matches!(failure, SiteFailure::RolledBack);
                let contact = if is_rolled_back { Contact::RolledBack } else { Contact::None };
                links.notes.change_link(id, |link| link.contact = contact);
                return outcome;
            }
        };
        links.rollback.check(layout, &id.bucket, response.seen.as_deref()).await;
        let has_rejoined = !links.is_rejoining(layout, &id.bucket);
        links.notes.change_link(id, |link| {
            if !is_fetch {
                let is_open =
                    response.page.is_some() && response.sites == sites_of(layout, &id.bucket);
                link.contact = if is_open { Contact::Open } else { Contact::Reached };
            }
            if let Some(page) = &response.page {
                link.seen = Some(page.next.clone());
            }
            if has_rejoined {
                link.rejoined_era = link.rejoined_era.max(layout.state.features.site_history().era);
            }
            link.is_named = Some(response.sites.contains(&HexClusterId(layout.state.cluster)));
            link.clock_ahead_ms =
                response.now_ms.map(|ms| ahead_ms(ms, sent_ms, self.parts.runtime.agreed_ms()));
            // If the other site has ended the sharing, its last report still says which writes it has.
            if let Some(pull) = &response.pull {
                let before = link.reverse.take();
                let taken = clock.steady().saturating_sub(sent_at);
                link.reverse = Some(reverse_note(before.unwrap_or_default(), pull, taken));
            }
        });
        outcome
    }
}

/// `taken` is the time that the report has needed. It adds to the lag.
fn reverse_note(before: PullNote, pull: &ReversePull, taken: Duration) -> PullNote {
    let trouble = match pull.state {
        Some(PullState::Waiting) => Some(PullTrouble::Waiting),
        Some(PullState::Differs) => Some(PullTrouble::Differs),
        Some(PullState::Failing) => {
            Some(PullTrouble::Failing(pull.error.clone().unwrap_or_default()))
        }
        _ => None,
    };
    let behind_ms = pull
        .behind_seconds
        .map(|seconds| ((seconds + taken.as_secs_f64()) * 1_000.0).ceil() as u64);
    before.after_report(trouble, pull.state == Some(PullState::Copying), behind_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_response_does_not_count_as_a_wrong_clock() {
        let ahead = [900, 1_000, 4_000, 9_000, 9_300].map(|theirs| ahead_ms(theirs, 1_000, 9_000));
        assert_eq!(ahead, [-100, 0, 0, 0, 300]);
    }
}
