//! Starts a change feed reader. Fetches the current end of each node's change list, and then optionally sends all
//! existing keys, page by page (the *initial copy*).

use std::collections::BTreeMap;
use std::sync::Arc;

use super::lists::Asking;
use crate::coordinator::KeyDigests;
use crate::operation::{Follow, FollowError, KeyChange, List, ListError, ListedKey};
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::ChangesAsk;
use starling_protocol::causality::{Shown, Version};
use starling_protocol::changes::{Coverage, FeedPhase, FeedPosition, Stamps};
use starling_protocol::listing::CopyPoint;
use starling_types::Level;

impl Asking<'_> {
    /// The current end of each node's change list. A new reader gets the changes after these stamps.
    pub(super) async fn present_stamps(&self) -> Result<Stamps, FollowError> {
        if self.is_exact() {
            return Ok(Stamps::at_revision(self.revision().await?));
        }
        let lists = self.lists(|_| ChangesAsk::Begin(self.bucket.clone())).await;
        if !(Coverage { partitions: &self.partitions, lists: &lists }).has_majority(|_| true) {
            return Err(FollowError::NoMajority);
        }
        Ok(Stamps(lists.into_iter().map(|(disk, list)| (disk, list.until)).collect()))
    }

    /// Reads the next page of the initial copy, and advances `position` past it. `None` if the position's cursor is no
    /// longer valid.
    pub(super) async fn copy(
        &self,
        follow: &Follow,
        position: &mut FeedPosition,
    ) -> Result<Option<Vec<Arc<KeyChange>>>, FollowError> {
        let Follow { prefix, limit, with_values, request_id, .. } = follow.clone();
        let cursor = match &position.phase {
            FeedPhase::Copying(cursor) => Some(cursor.clone()),
            FeedPhase::CaughtUp | FeedPhase::Behind => None,
        };
        let list = List { cursor, ..self.list_of(prefix, limit, with_values, Some(request_id)) };
        let listed = match self.is_exact() {
            true => self.changes.exact.list(list).await,
            false => self.changes.coordinator.list(list).await,
        };
        let page = match listed {
            Ok(page) => page,
            Err(ListError::Operation(error)) => return Err(error.into()),
            Err(ListError::Cursor(_) | ListError::Unsorted) => return Ok(None),
        };
        if !self.is_exact() {
            self.go_back_before_marks(&page.keys, &mut position.stamps).await?;
        }
        if self.has(PlantedBug::StampsTakenAfterCopy) {
            position.stamps = self.present_stamps().await?;
        }
        position.phase = page.next.map_or(FeedPhase::Behind, FeedPhase::Copying);
        Ok(Some(
            page.keys.into_iter().map(|key| Arc::new(KeyChange::Written(Box::new(key)))).collect(),
        ))
    }

    /// Like [`Self::copy`], but returns record digests for another site's pull. Expiries need no special care here,
    /// because an expiry does not change a record's digest.
    pub(super) async fn copy_digests(
        &self,
        limit: usize,
        position: &mut FeedPosition,
    ) -> Result<Option<KeyDigests>, FollowError> {
        let at = match &position.phase {
            FeedPhase::Copying(text) => CopyPoint::parse(text),
            FeedPhase::CaughtUp | FeedPhase::Behind => Some(CopyPoint::default()),
        };
        let Some(at) = at else { return Ok(None) };
        let (digests, next) = self
            .changes
            .coordinator
            .list_digests(self.layout, &self.terms, self.bucket, Level::Quorum, at, limit)
            .await?;
        position.phase = next.map_or(FeedPhase::Behind, |next| FeedPhase::Copying(next.to_text()));
        Ok(Some(digests))
    }

    /// Rewinds the reader's stamps so that it can't miss the expiry of a value in the initial copy. A replica with a
    /// fast clock may already have put that expiry in its change list, while the copy still shows the value as live.
    /// The reader must then resume before that entry.
    async fn go_back_before_marks(
        &self,
        shown: &[ListedKey],
        stamps: &mut Stamps,
    ) -> Result<(), FollowError> {
        let expiring = || {
            shown.iter().filter_map(|listed| Some((&listed.key, first_expiry_ms(&listed.shown)?)))
        };
        let mut keys: BTreeMap<_, _> =
            expiring().map(|(key, _)| (key.clone(), self.round_key(key))).collect();
        self.look(&mut keys, |_| true).await;
        for (key, date_ms) in expiring() {
            let key = &keys[key];
            let answered =
                key.replicas[..key.holders.present].iter().filter(|replica| replica.held.is_some());
            if answered.count() < key.holders.majority {
                return Err(FollowError::NoMajority);
            }
            for ((disk, _), replica) in key.holders.places.iter().zip(&key.replicas) {
                let marked = replica.held.as_ref().filter(|held| held.state.expired_ms >= date_ms);
                if let (Some(since), Some(stamp)) =
                    (marked.and_then(|held| held.since), stamps.0.get_mut(disk))
                {
                    *stamp = since.previous().min(*stamp);
                }
            }
        }
        Ok(())
    }
}

/// When the first of the shown values expires, in ms since 1970.
fn first_expiry_ms(shown: &Shown) -> Option<u64> {
    let versions = match shown {
        Shown::Nothing { .. } => &[],
        Shown::One(version) => std::slice::from_ref(version),
        Shown::Siblings(versions) => versions.as_slice(),
    };
    versions.iter().filter(|version| !version.is_tombstone()).filter_map(Version::expires_ms).min()
}
