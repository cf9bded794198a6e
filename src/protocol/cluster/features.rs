//! The fields that were added to the cluster state after release 0.1.0.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::declared::{DECLARED, DECLARED_ONLY, USED_NAMES, UsedNames};
use super::drops::{DROPS, Drops};
use super::feeds::FEEDS;
use super::guard::{GUARD, Guard};
use super::indexes::{FORMER_INDEXES, INDEXES};
use super::limits::LIMITS;
use super::per_bucket::{BucketField, PerBucket};
use super::site_history::{SITE_HISTORY, SiteHistory};
use super::sites::{SITES, Sites};
use super::tokens::{TENANCIES, TOKENS, Tokens};
use super::{Change, ChangeError, ClusterState};
use crate::changes::FeedId;
use crate::exact::{ExactGroup, GroupOrders};
use crate::index::DeclaredIndex;
use crate::tagged::Tagged;
use starling_types::{Bucket, FeatureLevel, Limits, Release, Separator, Ttl};

/// Field number: the feature level.
const LEVEL: u32 = 1;

/// Field number: each bucket's key group separator.
const SEPARATORS: u32 = 2;

/// Field number: the buckets' default expiries.
const TTLS: u32 = 3;

/// Field number: the buckets that are closed to writes.
const CLOSED: u32 = 4;

/// Field number: the groups of exact buckets.
const EXACT: u32 = 20;

/// Field number: the operators' decisions about those groups.
const GROUP_ORDERS: u32 = 21;

/// Field number: whether an operator has accepted losing the data of nodes that were declared dead.
const LOSS_ACCEPTED: u32 = 22;

/// Field number: the time of the last complete backup.
const LAST_BACKUP: u32 = 26;

/// Field number: the document buckets.
const DOCUMENTS: u32 = 27;

/// Field number: the buckets for which a follower has reported a history.
const HISTORIES: u32 = 60;

/// From this stored level on, a state says whether a loss was accepted.
const CONSENTS_STORED_SINCE: FeatureLevel = FeatureLevel::new(3);

/// Tagged fields of the cluster state. A state of release 0.1.0 has none.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Tagged", into = "Tagged")]
pub struct Features {
    fields: Tagged,
    /// This field and the following ones are decoded copies of values in `fields`. They are cached because every
    /// request needs them. Clones share them.
    stored_level: FeatureLevel,
    pub(super) feeds: PerBucket<FeedId>,
    separators: PerBucket<Separator>,
    ttls: PerBucket<Ttl>,
    closed: PerBucket<()>,
    exact: PerBucket<ExactGroup>,
    orders: PerBucket<GroupOrders>,
    pub(super) documents: PerBucket<()>,
    pub(super) indexes: PerBucket<Arc<[DeclaredIndex]>>,
    pub(super) former_indexes: PerBucket<Arc<[DeclaredIndex]>>,
    pub(super) limits: PerBucket<Limits>,
    pub(super) declared: PerBucket<()>,
    pub(super) tokens: Arc<Tokens>,
    pub(super) sites: Arc<Sites>,
    pub(super) site_history: Arc<SiteHistory>,
    pub(super) drops: Arc<Drops>,
    pub(super) guard: Guard,
    pub(super) is_declared_only: bool,
    pub(super) used_names: Option<Arc<UsedNames>>,
}

/// Lists the fields of [`Features`] that have a value for each bucket, with their numbers.
macro_rules! bucket_fields {
    ($($features:tt)+) => {
        [
            (FEEDS, $($features)+.feeds),
            (SEPARATORS, $($features)+.separators),
            (TTLS, $($features)+.ttls),
            (CLOSED, $($features)+.closed),
            (EXACT, $($features)+.exact),
            (GROUP_ORDERS, $($features)+.orders),
            (DOCUMENTS, $($features)+.documents),
            (INDEXES, $($features)+.indexes),
            (FORMER_INDEXES, $($features)+.former_indexes),
            (LIMITS, $($features)+.limits),
            (DECLARED, $($features)+.declared),
        ]
    };
}

impl PartialEq for Features {
    fn eq(&self, other: &Self) -> bool {
        self.fields == other.fields
    }
}

impl Eq for Features {}

impl From<Tagged> for Features {
    fn from(fields: Tagged) -> Self {
        let mut features = Self::default();
        fields.iter().for_each(|(number, encoded)| features.replace(number, encoded.clone()));
        features
    }
}

impl From<Features> for Tagged {
    fn from(features: Features) -> Self {
        features.fields
    }
}

impl Features {
    /// Whether there are no fields.
    pub(super) fn is_empty(&self) -> bool {
        self.fields.is_empty()
    }

    /// Sets a tagged field. The caller must also update its decoded copy, if there is one.
    pub(super) fn set<T: Serialize>(&mut self, number: u32, value: &T) {
        self.fields.set(number, value);
    }

    /// Sets or removes a bucket's value in a field. The field is written only on a change, because it may not exist
    /// at the cluster's feature level. Returns whether there was a change.
    pub(super) fn put<V: Clone + PartialEq + Serialize>(
        &mut self,
        number: u32,
        field: fn(&mut Self) -> &mut PerBucket<V>,
        bucket: &Bucket,
        value: Option<V>,
    ) -> bool {
        let is_changed = field(self).put(bucket, value);
        if is_changed {
            let values = field(self).clone();
            self.fields.set(number, &values);
        }
        is_changed
    }

    /// A field, if it is there and can be read.
    pub(super) fn get<T: DeserializeOwned>(&self, number: u32) -> Option<T> {
        self.fields.get(number)
    }

    pub(super) const fn fields(&self) -> &Tagged {
        &self.fields
    }

    /// Sets a field, and its decoded copy.
    pub(super) fn replace(&mut self, number: u32, encoded: Bytes) {
        if let Some(field) = self.bucket_field_mut(number) {
            field.decode(&encoded);
        }
        self.fields.set_encoded(number, encoded);
        match number {
            LEVEL => self.stored_level = self.get(number).unwrap_or_default(),
            TOKENS | TENANCIES => self.tokens = Arc::new(Tokens::in_fields(&self.fields)),
            SITES => self.sites = self.get(number).unwrap_or_default(),
            SITE_HISTORY => self.site_history = self.get(number).unwrap_or_default(),
            DROPS => self.drops = self.get(number).unwrap_or_default(),
            GUARD => self.guard = self.get(number).unwrap_or_default(),
            DECLARED_ONLY => self.is_declared_only = self.get(number).unwrap_or_default(),
            USED_NAMES => self.used_names = self.get(number).flatten(),
            _ => {}
        }
    }

    /// Applies the result of [`BucketField::encode_changes`] to a field. `None` if the changes are invalid.
    pub(super) fn change_buckets(&mut self, number: u32, changes: &[u8]) -> Option<()> {
        let encoded = self.bucket_field_mut(number)?.apply_changes(changes)?;
        self.fields.set_encoded(number, encoded);
        Some(())
    }

    fn bucket_fields(&self) -> [(u32, &dyn BucketField); 11] {
        bucket_fields!(&self)
    }

    pub(super) fn bucket_field(&self, number: u32) -> Option<&dyn BucketField> {
        self.bucket_fields().into_iter().find(|it| it.0 == number).map(|(_, field)| field)
    }

    fn bucket_field_mut(&mut self, number: u32) -> Option<&mut dyn BucketField> {
        let all: [(u32, &mut dyn BucketField); 11] = bucket_fields!(&mut self);
        all.into_iter().find(|it| it.0 == number).map(|(_, field)| field)
    }

    /// The buckets whose properties here differ from those in `before`. Their sites don't count.
    pub fn changed_buckets(&self, before: &Self) -> BTreeSet<Bucket> {
        let both = self.bucket_fields().into_iter().zip(before.bucket_fields());
        both.flat_map(|((_, now), (_, before))| now.changed_buckets(before)).collect()
    }

    /// The feature level that all nodes support. Nothing that needs a higher level is stored or sent.
    pub fn level(&self) -> FeatureLevel {
        self.stored_level.max(FeatureLevel::OLDEST)
    }

    /// The level in the state's bytes. Below [`FeatureLevel::OLDEST`], it tells which data the nodes may lack.
    pub const fn stored_level(&self) -> FeatureLevel {
        self.stored_level
    }

    /// Whether the stored level is below [`FeatureLevel::OLDEST`] (correctness, section 23).
    pub fn is_old(&self) -> bool {
        self.stored_level < FeatureLevel::OLDEST
    }

    /// The level that a release has to support to work with this state. The previous release would apply the rules of
    /// an old state's stored level.
    pub fn needed_level(&self) -> FeatureLevel {
        if self.is_old() { Release::THIS.level } else { self.stored_level }
    }

    pub(super) fn set_level(&mut self, level: FeatureLevel) {
        self.fields.set(LEVEL, &level);
        self.stored_level = level;
    }

    /// The separator that ends a key group's prefix. `None` if the bucket places each key independently.
    pub fn separator(&self, bucket: &Bucket) -> Option<&Separator> {
        self.separators.get(bucket)
    }

    /// The buckets that have key groups.
    pub fn grouped(&self) -> impl Iterator<Item = &Bucket> {
        self.separators.keys()
    }

    /// The group of a bucket, if the bucket is exact.
    pub fn exact(&self, bucket: &Bucket) -> Option<&ExactGroup> {
        self.exact.get(bucket)
    }

    /// All exact buckets, with their groups.
    pub fn exact_buckets(&self) -> impl Iterator<Item = (&Bucket, &ExactGroup)> {
        self.exact.iter()
    }

    /// Whether both states have the same exact buckets, with the same groups.
    pub fn has_groups_of(&self, other: &Self) -> bool {
        self.exact.changed_buckets(&other.exact).is_empty()
    }

    /// Whether all groups that were founded in an earlier state are unchanged.
    pub fn keeps_groups_of(&self, earlier: &Self) -> bool {
        let mut changed = self.exact.changed_buckets(&earlier.exact).into_iter();
        changed.all(|it| {
            earlier.exact(&it).is_none_or(|it| it.generation == 0 && it.founding.is_none())
        })
    }

    pub(super) fn set_exact(&mut self, bucket: &Bucket, group: Option<ExactGroup>) {
        if group.is_none() {
            self.put(GROUP_ORDERS, |it| &mut it.orders, bucket, None);
        }
        self.put(EXACT, |it| &mut it.exact, bucket, group);
    }

    /// Whether a bucket holds documents.
    pub fn has_documents(&self, bucket: &Bucket) -> bool {
        self.documents.contains_key(bucket)
    }

    pub(super) fn set_documents(&mut self, bucket: &Bucket, is_on: bool) {
        self.put(DOCUMENTS, |it| &mut it.documents, bucket, is_on.then_some(()));
    }

    /// The operators' decisions about an exact bucket.
    pub fn orders(&self, bucket: &Bucket) -> GroupOrders {
        self.orders.get(bucket).copied().unwrap_or_default()
    }

    /// Edits the operators' decisions about an exact bucket.
    ///
    /// # Errors
    /// [`ChangeError::Properties`] if the bucket is not exact.
    pub fn order(
        &mut self,
        bucket: &Bucket,
        change: impl FnOnce(&mut GroupOrders),
    ) -> Result<(), ChangeError> {
        let mut orders = self.orders(bucket);
        if self.exact(bucket).is_none() {
            return Err(ChangeError::Properties(format!("bucket {bucket} is not exact")));
        }
        change(&mut orders);
        self.put(GROUP_ORDERS, |it| &mut it.orders, bucket, Some(orders));
        Ok(())
    }

    /// Whether an operator has accepted losing the writes that only dead nodes had. In releases that stored no consent,
    /// declaring a node dead implied it.
    pub fn is_loss_accepted(&self) -> bool {
        self.fields.get(LOSS_ACCEPTED).unwrap_or(self.stored_level < CONSENTS_STORED_SINCE)
    }

    /// Call when nodes are declared dead, to record whether the operator accepts losing their data. The consent covers
    /// all nodes declared dead so far. The next declaration overwrites it.
    pub(super) fn give_up_nodes(&mut self, accepts_loss: bool) {
        self.fields.set(LOSS_ACCEPTED, &accepts_loss);
        if accepts_loss {
            // Other sites may still have the lost records.
            self.change_sites(|sites| sites.copy_again(None));
        }
    }

    /// When the last complete backup ended, in ms since 1970.
    pub fn last_backup_ms(&self) -> Option<u64> {
        self.fields.get(LAST_BACKUP)
    }

    /// The buckets that should have a history: a follower has reported one, and their changes are still on.
    pub fn histories(&self) -> BTreeSet<Bucket> {
        let mut buckets: BTreeSet<Bucket> = self.fields.get(HISTORIES).unwrap_or_default();
        buckets.retain(|bucket| self.feed(bucket).is_some());
        buckets
    }

    pub fn set_histories(&mut self, buckets: &BTreeSet<Bucket>) {
        self.fields.set(HISTORIES, buckets);
    }

    /// Notes the end of a complete backup.
    pub fn note_backup(&mut self, now_ms: u64) {
        self.fields.set(LAST_BACKUP, &now_ms);
    }

    /// The buckets that are closed for a change of `group_by`, `exact` or `documents`.
    pub fn closed(&self) -> impl Iterator<Item = &Bucket> {
        self.closed.keys()
    }

    /// Whether a bucket takes no writes now.
    pub fn is_closed(&self, bucket: &Bucket) -> bool {
        self.closed.contains_key(bucket) || self.is_dropping(bucket)
    }

    pub(super) fn group(&mut self, bucket: &Bucket, separator: Option<Separator>) {
        self.put(SEPARATORS, |it| &mut it.separators, bucket, separator);
    }

    /// Closes a bucket to writes. Returns whether it was open.
    pub(super) fn close(&mut self, bucket: &Bucket) -> bool {
        self.put(CLOSED, |it| &mut it.closed, bucket, Some(()))
    }

    /// Reopens a bucket. Returns whether it was closed.
    pub(super) fn open(&mut self, bucket: &Bucket) -> bool {
        self.put(CLOSED, |it| &mut it.closed, bucket, None)
    }

    /// A bucket's default `ttl`. Without one, its values do not expire by default.
    pub fn ttl(&self, bucket: &Bucket) -> Option<Ttl> {
        self.ttls.get(bucket).copied()
    }

    /// A copy of all buckets' [`Self::ttl`].
    pub fn ttls(&self) -> BTreeMap<Bucket, Ttl> {
        BTreeMap::clone(&self.ttls)
    }

    fn set_ttl(&mut self, bucket: &Bucket, ttl: Option<Ttl>) {
        self.put(TTLS, |it| &mut it.ttls, bucket, ttl);
    }

    /// Removes all properties of a bucket that are kept here.
    pub(super) fn reset(&mut self, bucket: &Bucket) {
        self.set_exact(bucket, None);
        self.set_documents(bucket, false);
        self.group(bucket, None);
        self.set_ttl(bucket, None);
        self.set_feed(bucket, None);
        self.set_indexes(bucket, Vec::new());
        self.set_former_indexes(bucket, Vec::new());
        self.set_limits(bucket, Limits::default());
        self.declare(bucket, false);
    }
}

/// The state that starts an update of one bucket's properties, including its default `ttl`.
///
/// # Errors
/// See [`Change::begin`].
pub fn with_ttl(
    state: &ClusterState,
    change: &Change,
    bucket: &Bucket,
    ttl: Option<Ttl>,
) -> Result<ClusterState, ChangeError> {
    let begun = change.begin(state);
    if state.features.ttl(bucket) == ttl {
        return begun;
    }
    let mut next = state.or_next(begun)?;
    next.features.set_ttl(bucket, ttl);
    Ok(next)
}

/// The next state, with `edit` applied to its features.
///
/// # Errors
/// Any error of `edit`. [`ChangeError::Nothing`] if the edit changes nothing.
pub fn edited(
    state: &ClusterState,
    edit: impl FnOnce(&mut Features) -> Result<(), ChangeError>,
) -> Result<ClusterState, ChangeError> {
    let mut next = state.next();
    edit(&mut next.features)?;
    if next.features == state.features { Err(ChangeError::Nothing) } else { Ok(next) }
}

/// The state that raises the feature level. From then on, every node must run a release that supports this level.
///
/// # Errors
/// [`ChangeError::TransitionRunning`], because a transition may add a node that does not support the level.
/// [`ChangeError::Nothing`] if the level is not above the current one.
pub fn raised(state: &ClusterState, level: FeatureLevel) -> Result<ClusterState, ChangeError> {
    if state.transition.is_some() {
        return Err(ChangeError::TransitionRunning);
    }
    if level <= state.features.level() {
        return Err(ChangeError::Nothing);
    }
    let mut next = state.next();
    next.features.set_level(level);
    Ok(next)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::cluster::BucketProperties;
    use crate::cluster::formation::{Formation, Founder, FoundingTerms, Next};
    use starling_types::{DataIncarnation, NodeId, PartitionCount, Weight, Zone};

    pub(crate) fn formed() -> ClusterState {
        let id = NodeId::new("a").expect("valid");
        let zone = Zone::default();
        let weight = Weight::default();
        let founder = Founder { id: id.clone(), peer: "a:1".into(), zone, weight };
        let partitions = PartitionCount::new(16).expect("a power of two");
        let terms = FoundingTerms::new(vec![founder], partitions, Default::default());
        let mut formation =
            Formation::new(id, DataIncarnation::new(1), terms, FeatureLevel::OLDEST, None);
        let Next::Promise(cluster) = formation.next() else { panic!("alone") };
        formation.promised(cluster);
        let Next::Formed(state) = formation.next() else { panic!("alone") };
        *state
    }

    pub(crate) fn written(state: &ClusterState) -> Vec<u8> {
        postcard::to_vec(state).expect("plain data always encodes")
    }

    #[test]
    fn the_level_rises_and_never_falls() {
        let first = FeatureLevel::OLDEST;
        let second = Release::THIS.level;
        let state = formed();
        assert_eq!(state.features.level(), first);
        let up = raised(&state, second).expect("higher");
        assert_eq!((up.features.level(), up.epoch), (second, state.epoch.next()));
        assert_eq!(raised(&up, second), Err(ChangeError::Nothing));
        assert_eq!(raised(&up, first), Err(ChangeError::Nothing));
    }

    #[test]
    fn an_old_state_means_the_oldest_level_and_keeps_its_bytes() {
        let old = ClusterState { features: Features::default(), ..formed() };
        let read: ClusterState = postcard::from_bytes(&written(&old)).expect("decodes");
        assert_eq!(read.stamp(), old.stamp());
        assert_eq!(read.features.level(), FeatureLevel::OLDEST);
        assert_eq!(read.features.stored_level(), FeatureLevel::default());
        assert_eq!(read.features.needed_level(), Release::THIS.level);
        assert!(read.features.is_loss_accepted(), "its release stored no consent");
        assert_eq!(formed().features.needed_level(), FeatureLevel::OLDEST);
    }

    #[test]
    fn a_consent_to_a_loss_does_not_cover_nodes_that_are_given_up_later() {
        let mut features = formed().features;
        assert!(!features.is_loss_accepted());
        features.give_up_nodes(true);
        assert!(Features::from(Tagged::from(features.clone())).is_loss_accepted());
        features.give_up_nodes(false);
        assert!(!features.is_loss_accepted());
    }

    #[test]
    fn a_buckets_ttl_changes_with_its_other_properties_or_alone() {
        let state = formed();
        let bucket = Bucket::new("b").expect("valid");
        let change = |own| Change { buckets: [(bucket.clone(), own)].into(), ..Change::default() };
        let ttl = |text: &str| text.parse::<Ttl>().ok();
        let set = |state: &ClusterState, own, ttl| with_ttl(state, &change(own), &bucket, ttl);

        let first = set(&state, Some(BucketProperties::default()), ttl("30m")).expect("new");
        assert_eq!(first.features.ttls().get(&bucket).copied(), ttl("30m"));
        assert_eq!((first.epoch, first.buckets.len()), (state.epoch.next(), 1));
        let own = Some(BucketProperties::default());
        assert_eq!(set(&first, own.clone(), ttl("30m")), Err(ChangeError::Nothing));
        let second = set(&first, own, ttl("1h")).expect("another");
        assert_eq!(second.epoch, first.epoch.next());
        let reset = set(&second, None, None).expect("it had properties");
        assert!(reset.features.ttls().is_empty() && reset.buckets.is_empty());
        assert_eq!(set(&reset, None, None), Err(ChangeError::Nothing));
    }

    #[test]
    fn a_state_round_trips_with_unknown_fields() {
        let mut state = formed();
        for _ in 0..2 {
            let read: ClusterState = postcard::from_bytes(&written(&state)).expect("decodes");
            assert_eq!((read.stamp(), &read), (state.stamp(), &state));
            state.features.fields.set(99, &"of a later release");
        }
    }

    #[test]
    fn a_state_whose_tables_place_no_keys_is_refused() {
        let state = formed();
        let partitions = PartitionCount::new(32).expect("a power of two");
        let lacking = ClusterState { tables: Vec::new(), ..state.clone() };
        let nameless = ClusterState { nodes: Vec::new(), ..state.clone() };
        for wrong in [lacking, nameless, ClusterState { partitions, ..state }] {
            assert!(postcard::from_bytes::<ClusterState>(&written(&wrong)).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn a_state_that_is_cut_off_is_refused() {
        let whole = written(&formed());
        for length in 0..whole.len() {
            assert!(postcard::from_bytes::<ClusterState>(&whole[..length]).is_err(), "{length}");
        }
    }
}
