//! Sessions and bounded staleness in ordinary buckets (correctness, section 17).
//!
//! Both give a read a *demand*: dots that its result has to cover. A session carries the dots in its token. With
//! `max_staleness`, they come from a *proof*: the cached result of an earlier quorum read.

use std::time::Duration;

use tokio::time::Instant;

use crate::coordinator::Coordinator;
use crate::layout::Layout;
use crate::operation::{Freshness, Get, ReadFreshness};
use crate::runtime::instruments::PlantedBug;
use crate::runtime::recent_reads::ReadProof;
use starling_protocol::causality::{Context, Entry, KeySession, Record, Survivors};
use starling_protocol::operation::OperationError;
use starling_types::{Bucket, KeyPath, Level};

/// A key with more versions gets no proof, so that proofs stay small.
const MAX_PROVEN_VERSIONS: usize = 16;

/// The exponential backoff between a session's attempts.
const FIRST_PAUSE: Duration = Duration::from_millis(5);
const LONGEST_PAUSE: Duration = Duration::from_millis(250);

/// The dots that the result of a read has to cover.
pub(super) struct Demand {
    pub dots: Context,
    /// The demanded versions are older than the bucket's tombstone grace period. If all replicas lack them, they are
    /// assumed to be purged.
    pub may_be_purged: bool,
}

/// How a GET satisfies its `max_staleness`.
pub(super) enum StalenessPlan {
    Unbounded,
    /// Read from one replica, which must have the versions that a recent quorum read returned.
    Proven {
        dots: Box<Context>,
        age_ms: u32,
    },
    /// Read at quorum, and cache the result as a proof.
    Proving {
        begun: Duration,
    },
}

impl Coordinator {
    pub(super) fn plan_staleness(&self, get: &Get) -> StalenessPlan {
        let Some(bound_ms) = get.terms.freshness.max_staleness_ms else {
            return StalenessPlan::Unbounded;
        };
        let now = self.runtime.clock.steady();
        match self.recent_reads.within(hash_of(&get.path), bound_ms.get(), now) {
            Some((dots, age_ms)) => StalenessPlan::Proven { dots: Box::new(dots), age_ms },
            None => StalenessPlan::Proving { begun: now },
        }
    }

    /// The consistency level that overrides the request's, if any.
    pub(super) fn level_within_bound(&self, plan: &StalenessPlan) -> Option<Level> {
        match plan {
            StalenessPlan::Unbounded => None,
            StalenessPlan::Proving { .. }
                if !self.runtime.instruments.has(PlantedBug::ProofByOneReplica) =>
            {
                Some(Level::Quorum)
            }
            _ => Some(Level::One),
        }
    }

    /// Falls back to a quorum read if no replica returned the proof's versions in time. Returns whether it changed
    /// `plan`.
    pub(super) fn give_up_proof(
        &self,
        get: &Get,
        plan: &mut StalenessPlan,
        error: &OperationError,
    ) -> bool {
        let is_useless = matches!(plan, StalenessPlan::Proven { .. })
            && matches!(error, OperationError::SessionAhead(_) | OperationError::Timeout { .. });
        if is_useless {
            // Keep the cached proof if the request has a session: the session's demand may be the only cause of the
            // failure.
            if get.terms.freshness.of_key().is_none() {
                self.recent_reads.forget(hash_of(&get.path));
            }
            *plan = StalenessPlan::Proving { begun: self.runtime.clock.steady() };
        }
        is_useless
    }

    /// Returns the demand of a session. Also advances this node's time to the session's, so that a value which the
    /// session saw as expired does not reappear.
    pub(super) fn demand_of(&self, bucket: &Bucket, freshness: &Freshness) -> Option<Demand> {
        let session = freshness.of_key()?;
        let has = |bug| self.runtime.instruments.has(bug);
        if !has(PlantedBug::SessionTimeIgnored) {
            self.runtime.adopt_time(session.time_ms, "a session");
        }
        let age_ms = self.runtime.shared_ms().saturating_sub(session.newest_ms);
        let grace_ms = self.layout.grace_ms(bucket);
        // An old write may be missing because it has not been pulled from another site yet, rather than because it was
        // purged. So assume a purge only if the pulls have passed the write's time by half the grace period. That
        // margin allows for clock skew.
        let has_arrived =
            |layout: &Layout| self.links.has_pulled_until(layout, bucket, age_ms - grace_ms / 2);
        let is_old = age_ms >= grace_ms && self.layout.get().as_deref().is_some_and(has_arrived);
        let may_be_purged = (is_old || has(PlantedBug::AllReplicasEndSession))
            && !has(PlantedBug::PurgedVersionsAwaited);
        Some(Demand { dots: session.dots.clone(), may_be_purged })
    }

    /// The demand of a GET's session and of its proof together.
    pub(super) fn demand_of_get(&self, get: &Get, plan: &StalenessPlan) -> Option<Demand> {
        let of_session = self.demand_of(&get.path.bucket, &get.terms.freshness);
        match plan {
            StalenessPlan::Proven { dots: proven, .. }
                if !self.runtime.instruments.has(PlantedBug::ProofWithoutDots) =>
            {
                let mut dots = of_session.map(|demand| demand.dots).unwrap_or_default();
                dots.join(proven);
                Some(Demand { dots, may_be_purged: false })
            }
            _ => of_session,
        }
    }

    /// Finishes a GET: caches its proof, and makes its session token. The time of the read is in ms since 1970.
    pub(super) fn conclude(
        &self,
        layout: &Layout,
        get: &Get,
        plan: &StalenessPlan,
        record: &Record,
        time_ms: u64,
    ) -> ReadFreshness {
        let planted_date =
            |bug| self.runtime.instruments.has(bug).then(|| self.runtime.clock.steady());
        let (staleness_ms, begun) = match plan {
            StalenessPlan::Unbounded => (None, None),
            StalenessPlan::Proven { age_ms, .. } => {
                (Some(*age_ms), planted_date(PlantedBug::HitRenewsProof))
            }
            StalenessPlan::Proving { begun } => {
                (Some(0), planted_date(PlantedBug::ProofDatedAtItsEnd).or(Some(*begun)))
            }
        };
        if let Some(begun) = begun.filter(|_| record.versions().len() <= MAX_PROVEN_VERSIONS) {
            self.recent_reads
                .remember(hash_of(&get.path), ReadProof { result: record.dots().collect(), begun });
        }
        let session = get
            .terms
            .freshness
            .session
            .as_ref()
            .map(|_| self.session_token(layout, &get.path, record, time_ms).into());
        ReadFreshness { session, staleness_ms }
    }

    /// The token of a session whose request has ended with this record.
    pub(super) fn session_token<E: Entry>(
        &self,
        layout: &Layout,
        path: &KeyPath,
        record: &Survivors<E>,
        time_ms: u64,
    ) -> String {
        let mut session = KeySession::of(record, time_ms, layout.state.features.drops().finished());
        if self.runtime.instruments.has(PlantedBug::NewestDotNamed) {
            session.dots = record
                .heads()
                .max_by_key(|head| head.stamp)
                .map(|head| head.dot)
                .into_iter()
                .collect();
        }
        self.layout.session_seal(layout).for_key(path, &session)
    }
}

/// Counts the attempts of a request whose session has seen versions that the replicas lack.
#[derive(Debug, Default)]
pub(super) struct SessionRetries(u8);

impl SessionRetries {
    /// The pause before the next attempt. `None` if that attempt would have too little time, and end as a timeout.
    pub(super) fn next_pause(&mut self, deadline: Instant) -> Option<Duration> {
        let pause =
            FIRST_PAUSE.saturating_mul(2_u32.saturating_pow(self.0.into())).min(LONGEST_PAUSE);
        self.0 = self.0.saturating_add(1);
        (Instant::now() + pause + pause.max(LONGEST_PAUSE / 2) < deadline).then_some(pause)
    }
}

/// Clients choose the keys, so the hash must be collision-resistant.
fn hash_of(path: &KeyPath) -> u128 {
    let hash = blake3::hash(&path.to_bytes());
    u128::from_be_bytes(*hash.as_bytes().first_chunk().expect("the hash has 32 bytes"))
}
