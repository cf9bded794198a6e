//! Cuts a data directory off from its cluster, for `--new-cluster` (correctness, section 11, rule 7).

use super::directory::{Directory, DirectoryError, put};
use crate::runtime::opened::{Behind, Boot, Identity, Lineage};
use crate::runtime::seams::Randomness;
use starling_protocol::cluster::ClusterState;
use starling_protocol::cluster::renewal::{CopiedFolder, NewCluster, Renewal};
use starling_storage::schema::{MetaKey, parse_record_key, vnode_range};
use starling_storage::{Batch, CommitError, KeyRange, ReadError, Space, Syncing};
use starling_types::{DataIncarnation, NodeId, Release, VnodeId};

impl Directory<'_> {
    /// Prepares the directory for a new cluster, in one fsynced batch. A repeated call with the same cluster name only
    /// updates the stored options, and does nothing once the copied folders are merged.
    pub(crate) async fn renew(
        self,
        node: &NodeId,
        asked: &NewCluster,
        random: &Randomness,
    ) -> Result<(), DirectoryError> {
        self.check_format(Release::claimed()).await?;
        let identity = self.check_owner(node).await?;
        let kept = self.renewal().await?;
        if let Some(kept) = kept.as_ref().filter(|kept| kept.asked.name == asked.name) {
            if kept.folder.is_some() && kept.asked != *asked {
                self.write(MetaKey::Renewal, &Renewal { asked: asked.clone(), ..kept.clone() })
                    .await?;
            }
            return Ok(());
        }
        let folder = match self.state().await? {
            Some(state) => Some(self.copied_folder(state).await?),
            None => kept.and_then(|kept| kept.folder),
        };
        let mut batch = Batch::default();
        if folder.is_some() {
            // An older release would form an ordinary cluster, and drop the records.
            self.promise_level(Release::claimed().level).await?;
            self.forget_cluster(&mut batch).await?;
        }
        if identity.is_some() && folder.is_some() {
            let incarnation = DataIncarnation::new(random.u128());
            put(&mut batch, MetaKey::Identity, &Identity { node: node.clone(), incarnation });
        }
        let renewal = Renewal { asked: asked.clone(), is_copy: folder.is_some(), folder };
        put(&mut batch, MetaKey::Renewal, &renewal);
        self.store.commit(batch, Syncing::Always).await?;
        if renewal.is_copy {
            tracing::warn!(
                name = asked.name,
                "the data directory has left its cluster, and begins a new one"
            );
        }
        Ok(())
    }

    pub(crate) async fn renewal(self) -> Result<Option<Renewal>, DirectoryError> {
        self.read(&MetaKey::Renewal).await
    }

    /// Records that the folders of the new cluster are merged; fsynced.
    pub(crate) async fn note_merged(self, renewal: &Renewal) -> Result<(), CommitError> {
        self.write(MetaKey::Renewal, &Renewal { folder: None, ..renewal.clone() }).await
    }

    /// Adds deletions of the old cluster's metadata to a batch. Records, hints and exact buckets stay.
    async fn forget_cluster(self, batch: &mut Batch) -> Result<(), DirectoryError> {
        for (key, _) in self.all(Space::Meta).await? {
            let stays = matches!(
                MetaKey::from_bytes(&key),
                Some(
                    MetaKey::Format
                        | MetaKey::Trees
                        | MetaKey::Upgraded
                        | MetaKey::Drop
                        | MetaKey::Seat(_)
                        | MetaKey::Hintless(_)
                        | MetaKey::RestoredAt
                        | MetaKey::CopiedIn
                        | MetaKey::Fence(_)
                        | MetaKey::Alarms
                )
            );
            if !stays {
                batch.delete(Space::Meta, key);
            }
        }
        // Delete the vnodes' metadata, which holds their actors and purge numbers.
        for (key, _) in self.all(Space::Vnodes).await? {
            batch.delete(Space::Vnodes, key);
        }
        if let Some(boot) = self.read::<Boot>(&MetaKey::Boot).await? {
            put(batch, MetaKey::Boot, &Boot { may_lack_writes: true, ..boot });
        }
        Ok(())
    }

    async fn copied_folder(self, mut state: ClusterState) -> Result<CopiedFolder, DirectoryError> {
        let next = state.transition.iter_mut().flat_map(|transition| &mut transition.nodes);
        state.nodes.iter_mut().chain(next).for_each(|node| node.peer.clear());
        let written_ms = self.date_of_records(&state).await?;
        Ok(CopiedFolder { state, held: self.vnodes_with_records().await?, written_ms })
    }

    /// The value of [`CopiedFolder::written_ms`]. An older copy that has run in its cluster has stored the present date
    /// and state, even if it never received the present data.
    async fn date_of_records(self, state: &ClusterState) -> Result<Option<u64>, DirectoryError> {
        let copy = match self.read(&MetaKey::Lineage).await? {
            Some(Lineage { has_forgotten: true, .. }) => None,
            Some(Lineage { behind: Some(Behind::Found(_)), .. }) => self.copied_in().await?,
            _ => match self.last_accepted(Some(state)).await? {
                None => return self.written_ms().await,
                last_accepted => last_accepted,
            },
        };
        let copy = copy.filter(|copy| copy.has_layout_of(state));
        Ok(copy.map_or(CopiedFolder::OUTDATED, |copy| copy.written_ms))
    }

    async fn vnodes_with_records(self) -> Result<Vec<VnodeId>, ReadError> {
        let mut held = Vec::new();
        let mut cursor = self.store.cursor(Space::Records, KeyRange::all());
        while let Some((key, _)) = cursor.next_entry().await? {
            let Ok((vnode, _)) = parse_record_key(&key) else { continue };
            held.push(vnode);
            cursor.skip_to(vnode_range(vnode).end.expect("a vnode's range has an end"));
        }
        Ok(held)
    }
}
