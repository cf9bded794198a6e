//! The sites at feature level 5, which can read the ranks of yielding writes and of touches, and merge freed values. A
//! feature level never falls, so none leaves this set.
//!
//! The set is stored, because a node may restart while a site is cut off.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::disk::Disk;
use crate::layout::Layout;
use starling_storage::schema::MetaKey;
use starling_storage::{Batch, Space, Syncing, frame};
use starling_types::{Bucket, ClusterId};

const FORMAT: u8 = 1;

pub struct RankReaders {
    disk: Arc<Disk>,
    sites: Mutex<BTreeSet<ClusterId>>,
}

impl RankReaders {
    pub fn new(disk: &Arc<Disk>) -> Self {
        Self { disk: Arc::clone(disk), sites: Mutex::default() }
    }

    pub fn has(&self, site: ClusterId) -> bool {
        self.sites.lock().contains(&site)
    }

    /// Whether all other sites of a bucket are in the set.
    pub fn has_sites_of(&self, layout: &Layout, bucket: &Bucket) -> bool {
        layout.state.features.sites().of(bucket).all(|(_, site)| self.has(site.cluster))
    }

    /// Adds a site. If that is not stored, the site is asked again after a restart.
    pub async fn add(&self, site: ClusterId) {
        self.sites.lock().insert(site);
        let mut batch = Batch::default();
        let stored = frame::encode(FORMAT, &*self.sites.lock());
        batch.put(Space::Meta, MetaKey::RankReaders.to_bytes(), stored);
        if let Err(error) = self.disk.commit(batch, Syncing::AsConfigured).await {
            tracing::debug!(%error, "the feature level of a site was not stored");
        }
    }

    pub async fn load(&self) {
        let stored = self.disk.store.get(Space::Meta, MetaKey::RankReaders.to_bytes()).await;
        let sites = stored.ok().flatten().and_then(|bytes| frame::decode(&bytes, FORMAT).ok());
        *self.sites.lock() = sites.unwrap_or_default();
    }
}
