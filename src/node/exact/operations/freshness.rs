//! Sessions and bounded staleness in exact buckets (correctness, section 17). The demand is a revision.

use super::BucketCall;
use crate::operation::ReadFreshness;
use crate::runtime::instruments::PlantedBug;
use crate::runtime::recent_reads::ReadProof;
use starling_peer::messages::{ExactPage, ExactQuery};
use starling_protocol::operation::{ExactFailure, OperationError};

impl BucketCall<'_> {
    /// Reads from one member if the request allows that and the member has the demanded revision. Otherwise the leader
    /// serves.
    pub(super) async fn query_fresh(
        &mut self,
        query: ExactQuery,
    ) -> Result<ExactPage, OperationError> {
        let exact = self.exact;
        let hash = u128::from(self.group.get());
        let bound_ms = self.terms.freshness.max_staleness_ms;
        let begun = exact.runtime.clock.steady();
        let proof =
            bound_ms.and_then(|bound_ms| exact.recent_reads.within(hash, bound_ms.get(), begun));
        let is_planted = exact.runtime.instruments.has(PlantedBug::FollowerTrusted);
        let is_at_one = self.is_stale && bound_ms.is_none();
        let mut is_ahead = false;
        if is_at_one || (self.is_stale && (proof.is_some() || is_planted)) {
            let (proven, age_ms) = proof.unzip();
            let page = self.read_page(query.clone()).await?;
            if self.may_show(&page, proven.unwrap_or_default()) {
                self.note_seen(page.read_to, age_ms);
                return Ok(page);
            }
            is_ahead = is_at_one && page.revision < self.seen_revision();
        }
        self.is_stale = false;
        self.share = None;
        let page = self.read_page(query).await.map_err(|error| match error {
            OperationError::Exact(ExactFailure::NoMajority(reached)) if is_ahead => {
                OperationError::SessionAhead(reached)
            }
            other => other,
        })?;
        if bound_ms.is_some() {
            exact.recent_reads.remember(hash, ReadProof { result: page.revision, begun });
        }
        // After a recovery, the leader may lack the session's revision. The session then goes on without those writes.
        self.note_seen(page.read_to, None);
        Ok(page)
    }

    /// Whether a follower's page is fresh enough. With a session, the page must also have no expired value that the log
    /// has not removed yet: a node with a slower clock could show that value again.
    fn may_show(&self, page: &ExactPage, proven: u64) -> bool {
        let has_expired = || page.keys.iter().any(|(_, state)| self.has_expired(state));
        page.revision >= proven.max(self.seen_revision())
            && !(self.terms.freshness.session.is_some() && has_expired())
    }

    /// The revision in the request's session; 0 without one.
    pub(super) fn seen_revision(&self) -> u64 {
        self.terms.freshness.session.as_ref().map_or(0, |session| session.revision_in(self.group))
    }

    /// Sets the response's session token and staleness. `age_ms` is `None` if the leader served the request.
    pub(super) fn note_seen(&mut self, revision: u64, age_ms: Option<u32>) {
        let asked = &self.terms.freshness;
        let token = |_| {
            self.exact.layout.session_seal(&self.layout).for_bucket(
                self.bucket,
                self.group,
                revision,
            )
        };
        let staleness_ms = asked.max_staleness_ms.map(|_| age_ms.unwrap_or_default());
        self.freshness = ReadFreshness {
            session: asked.session.as_ref().map(token).map(Box::from),
            staleness_ms,
        };
    }
}
