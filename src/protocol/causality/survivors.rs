//! The state of a key and the join of two replicas' states, with values or without.

use smallvec::SmallVec;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use super::codec::put_state;
use super::context::Context;
use super::dot::Dot;
use super::receipts::Receipts;
use super::version::VersionHead;

/// One version in a state: a [`super::Version`] or a [`VersionHead`].
pub trait Entry: Clone {
    /// The version without its content.
    fn head(&self) -> VersionHead;

    /// The tombstone that represents this version after it expires.
    fn expired(&self) -> Self;

    fn dot(&self) -> Dot {
        self.head().dot
    }
}

/// A key's context and surviving versions. A [`super::Record`] includes the contents of the versions; a
/// [`super::Summary`] does not. A husk has only a context and receipts.
///
/// The versions are sorted by dot, and the context contains every one of their dots. The default
/// state is *absent*: nothing was seen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Survivors<E> {
    pub(super) context: Context,
    pub(super) versions: SmallVec<E, 1>,
    pub(super) receipts: Receipts,
}

/// The outcome of a merge.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use = "alarms are to be counted and shown"]
pub struct Merge {
    /// Whether the merge changed the state.
    pub changed: bool,
    /// Dots for which the two sides have different versions. This means that an actor used a counter twice.
    pub alarms: Vec<Dot>,
}

impl<E> Default for Survivors<E> {
    fn default() -> Self {
        Self { context: Context::new(), versions: SmallVec::new(), receipts: Receipts::default() }
    }
}

impl<E: Entry> Survivors<E> {
    /// The state of a key that was never written.
    pub fn absent() -> Self {
        Self::default()
    }

    /// All dots that were seen for the key.
    pub fn context(&self) -> &Context {
        &self.context
    }

    /// The surviving versions, in dot order.
    pub fn versions(&self) -> &[E] {
        &self.versions
    }

    /// The receipts of writes with an `Idempotency-Key`.
    pub fn receipts(&self) -> &Receipts {
        &self.receipts
    }

    /// The surviving version with this dot.
    pub fn version(&self, dot: Dot) -> Option<&E> {
        find(&self.versions, dot).ok().map(|at| &self.versions[at])
    }

    /// The surviving versions without their contents, in dot order.
    pub fn heads(&self) -> impl ExactSizeIterator<Item = VersionHead> {
        self.versions.iter().map(Entry::head)
    }

    /// The dots of the surviving versions, ascending.
    pub fn dots(&self) -> impl ExactSizeIterator<Item = Dot> {
        self.versions.iter().map(Entry::dot)
    }

    /// Whether nothing is known of this key, not even that it was written once.
    pub fn is_absent(&self) -> bool {
        self.context.is_empty()
    }

    /// Whether the state has a context but no versions, as a deleted key does between the purge steps *strip* and
    /// *delete*.
    pub fn is_husk(&self) -> bool {
        !self.is_absent() && self.versions.is_empty()
    }

    /// Whether there are versions and all are tombstones.
    pub(super) fn all_tombstones(&self) -> bool {
        !self.versions.is_empty() && self.heads().all(|head| head.deleted)
    }

    /// xxh3-64 over the canonical context and the versions' dots, stamps, checksums and kinds. Except for hash
    /// collisions, equal digests mean equal states. A record and its summary have the same digest.
    pub fn digest(&self) -> u64 {
        let mut hashed = Vec::with_capacity(128);
        put_state(&mut hashed, self);
        xxh3_64(&hashed)
    }

    /// A hash of the set of versions, for `ETag`. It changes when the set changes or a version expires
    /// ([`super::Liveness::at`]).
    pub fn etag_set(&self) -> u128 {
        let mut hashed = Vec::with_capacity(64);
        for head in self.heads() {
            // Counters never use the top bit, so it can flag an expired value.
            let counter = head.dot.counter() | u64::from(head.is_expired_value()) << 63;
            hashed.extend_from_slice(&head.dot.actor().get().to_be_bytes());
            hashed.extend_from_slice(&counter.to_be_bytes());
        }
        xxh3_128(&hashed)
    }

    /// Merges another replica's state into this one (Almeida et al. 2014, section 5, `sync`): keeps
    /// the versions that both hold, and those of each side that the other has not seen; joins the
    /// contexts. Commutative, associative, idempotent.
    pub fn merge(&mut self, other: &Self) -> Merge {
        let mut merge = Merge::default();
        self.keep_ours(other, &mut merge);
        self.take_theirs(other, &mut merge);
        merge.changed |= self.context.join(&other.context);
        merge.changed |= self.receipts.merge(&other.receipts);
        merge
    }

    /// Drops the versions that fail a test. The context still covers them, so a merge removes them from other replicas.
    pub fn retain_versions(&mut self, keeps: impl Fn(&E) -> bool) {
        self.versions.retain(|version| keeps(version));
    }

    /// Drops the versions that the other has seen and no longer holds.
    fn keep_ours(&mut self, other: &Self, merge: &mut Merge) {
        let before = self.versions.len();
        self.versions.retain_mut(|mine| match find(&other.versions, mine.dot()) {
            Ok(at) => {
                settle(mine, &other.versions[at], merge);
                true
            }
            Err(_) => !other.context.contains(mine.dot()),
        });
        merge.changed |= self.versions.len() < before;
    }

    /// Adds the versions of `other` that this state has not seen. Must run before the contexts are joined.
    fn take_theirs(&mut self, other: &Self, merge: &mut Merge) {
        for theirs in &other.versions {
            if self.context.contains(theirs.dot()) {
                continue;
            }
            let at = self.versions.partition_point(|mine| mine.dot() < theirs.dot());
            self.versions.insert(at, theirs.clone());
            merge.changed = true;
        }
    }
}

fn find<E: Entry>(versions: &[E], dot: Dot) -> Result<usize, usize> {
    versions.binary_search_by_key(&dot, Entry::dot)
}

/// Chooses between two versions with one dot, so that both sides keep the same. An expired value that has given up its
/// content wins. Any other difference means that the dot wrongly names two writes. Then the greater checksum wins, with
/// the other fields as tie-breakers.
fn settle<E: Entry>(mine: &mut E, theirs: &E, merge: &mut Merge) {
    let my_head = mine.head();
    let their_head = theirs.head();
    if my_head == their_head {
        return;
    }
    if !my_head.is_freed_form_of(their_head) && !their_head.is_freed_form_of(my_head) {
        merge.alarms.push(mine.dot());
    }
    let rank = |head: VersionHead| {
        let rest = (head.deleted, head.origin, head.expires_ms, head.knew_replaced);
        (head.is_expired_value(), head.checksum, head.stamp, head.value_stamp, rest)
    };
    if rank(my_head) < rank(their_head) {
        mine.clone_from(theirs);
        merge.changed = true;
    }
}
