//! A record: a replica's stored state of one key.

use super::context::Context;
use super::dot::{Dot, MAX_COUNTER};
use super::receipts::Receipt;
use super::survivors::Survivors;
use super::version::{New, Version};
use starling_types::{ActorId, HlcStamp};

/// A replica's stored state of one key: its context and its surviving versions.
pub type Record = Survivors<Version>;

impl Survivors<Version> {
    /// The total length of the bodies of its values, in bytes.
    pub fn value_bytes(&self) -> usize {
        self.versions.iter().filter_map(Version::value).map(|value| value.body.len()).sum()
    }

    /// The memory that its versions take until they are sent.
    pub fn memory_bytes(&self) -> usize {
        self.versions.iter().map(Version::memory_bytes).sum()
    }

    /// Mints a write that replaces the versions in the context `seen`, and returns its dot (Almeida et al. 2014,
    /// section 5, `update`).
    ///
    /// `actor` is the current actor of the minting vnode. `floor` is that actor's highest counter in any record that
    /// the vnode purged. The caller must hold the key's lock, and check that the actor's history is complete. One part
    /// of that check is to pass `seen` to [`Context::lacks_history_of`]. Otherwise a dot could be minted twice.
    ///
    /// # Panics
    /// If the actor's counters are exhausted. Real writes never get that far, and the caller's history check catches a
    /// false counter from a peer or a token.
    pub fn update(
        &mut self,
        seen: &Context,
        new: impl Into<New>,
        stamp: HlcStamp,
        actor: ActorId,
        floor: u64,
    ) -> Dot {
        let new = new.into();
        // An absent key may have been purged. This actor's purged writes have counters up to `floor`, so mark those as
        // seen. Only minting does this: a merge never adds dots that neither side has seen.
        if self.is_absent() {
            self.context.seed(actor, floor);
        }
        self.versions.retain(|version| !seen.contains(version.dot()));
        self.context.join(seen);
        let last = floor.max(self.context.max_counter(actor));
        assert!(last < MAX_COUNTER, "an actor is retired before its counters run out");
        let dot = Dot::new(actor, last + 1).expect("just checked");
        let at = self.versions.partition_point(|version| version.dot() < dot);
        self.receipts.merge(&new.replaced_receipts);
        if let Some(intent) = new.intent {
            self.receipts.add(Receipt { stamp, dot, intent });
        }
        self.versions.insert(at, Version::new(dot, stamp, new));
        self.context.insert(dot);
        dot
    }

    /// Strips the tombstones and returns the husk. `None` unless all versions are tombstones: a record with a live
    /// value is never purged.
    pub fn stripped(&self) -> Option<Self> {
        self.all_tombstones().then(|| self.husk())
    }

    /// Only a planted bug of the simulator calls this.
    pub fn forget_receipts(&mut self) {
        self.receipts = <_>::default();
    }

    /// The record without its versions.
    #[must_use]
    pub fn husk(&self) -> Self {
        Self { context: self.context.clone(), receipts: self.receipts.clone(), ..Self::default() }
    }
}
