//! A record: what a replica stores for a key.

use super::context::Context;
use super::dot::{Dot, MAX_COUNTER};
use super::receipts::Receipt;
use super::survivors::Survivors;
use super::version::{New, Version};
use starling_types::{ActorId, HlcStamp};

/// What a replica stores for a key: all that was seen of it, and the versions that survive.
pub type Record = Survivors<Version>;

impl Survivors<Version> {
    /// The total length of the bodies of its values, in bytes.
    pub fn value_bytes(&self) -> usize {
        self.versions.iter().filter_map(Version::value).map(|value| value.body.len()).sum()
    }

    /// Mints a write that has seen `seen` (Almeida et al. 2014, section 5, `update`), and returns
    /// its dot.
    ///
    /// `actor` is the current actor of the minting vnode. `floor` is that actor's highest counter
    /// in any record that the vnode purged. The caller must have checked, under the key's lock,
    /// that the actor's history is whole, by [`Context::lacks_history_of`] for `seen` too: else a
    /// dot could be minted twice.
    ///
    /// # Panics
    /// If the actor's counters are used up. Real ones never are. A false one, from a peer or a
    /// token, is ahead of the actor's history, which the caller has checked.
    pub fn update(
        &mut self,
        seen: &Context,
        new: impl Into<New>,
        stamp: HlcStamp,
        actor: ActorId,
        floor: u64,
    ) -> Dot {
        let new = new.into();
        // The floor is seeded only here, and only if nothing is known of the key: this actor's
        // purged writes to it are at or below the floor. Merges never add dots that were not seen.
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

    /// The husk that is left when the versions, all tombstones, are stripped. `None` for anything
    /// else: a record that holds a live value is never purged.
    pub fn stripped(&self) -> Option<Self> {
        self.all_tombstones().then(|| self.husk())
    }

    /// The record without its versions.
    #[must_use]
    pub fn husk(&self) -> Self {
        Self { context: self.context.clone(), receipts: self.receipts.clone(), ..Self::default() }
    }
}
