//! Edits the other sites and this site's history in the cluster state.

use crate::cluster::Topology;
use crate::operation::TopologyError;
use starling_protocol::cluster::site_history::SiteHistory;
use starling_protocol::cluster::sites::{SiteAddress, Sites};
use starling_types::{Bucket, ClusterId, SiteName};

impl Topology {
    pub(crate) async fn put_site(
        &self,
        name: &SiteName,
        cluster: ClusterId,
        address: &SiteAddress,
    ) -> Result<(), TopologyError> {
        self.register
            .edit(|features| Ok(features.change_sites(|sites| sites.put(name, cluster, address))?))
            .await
    }

    pub(crate) async fn remove_site(&self, name: &SiteName) -> Result<(), TopologyError> {
        self.layout.serving()?.state.features.sites().named(name)?;
        self.edit_sites(|sites| sites.remove(name)).await
    }

    /// Starts a full pull of all keys from one site, or from all sites if `only` is `None`.
    pub(crate) async fn copy_again(&self, only: Option<&SiteName>) -> Result<(), TopologyError> {
        let layout = self.layout.serving()?;
        let sites = layout.state.features.sites();
        only.map(|name| sites.named(name)).transpose()?;
        if sites.shared().next().is_none() {
            return Ok(());
        }
        self.edit_sites(|sites| sites.copy_again(only)).await
    }

    /// Records that a bucket is about to send or receive its first record.
    pub(crate) async fn note_exchange(&self, bucket: &Bucket) -> Result<(), TopologyError> {
        self.edit_history(|history| history.unused.retain(|other| other != bucket)).await
    }

    /// Stops all sharing because of a rollback, unless the era `era` has ended. Another site has seen the era `seen`.
    pub(crate) async fn halt_sharing(&self, era: u64, seen: u64) -> Result<(), TopologyError> {
        self.edit_history(|history| {
            if history.era == era {
                history.halt = history.halt.max(Some(seen));
            }
        })
        .await
    }

    /// Ends a halt with an era above `seen`. Each pull then rejoins its site, and copies all keys.
    pub(crate) async fn rejoin_sites(&self, seen: u64) -> Result<(), TopologyError> {
        self.edit_history(|history| {
            history.begin_era(seen);
            history.halt = None;
        })
        .await
    }

    /// Voids the notes of all pulls, because this node has lost records. If its disk may also have brought purged keys
    /// back, the pulls first rejoin their sites.
    pub(crate) async fn report_loss(&self, may_revive: bool) -> Result<(), TopologyError> {
        self.register
            .edit(|features| {
                if may_revive {
                    features.change_site_history(|history| history.begin_era(0));
                }
                features.change_sites(|sites| sites.copy_again(None));
                Ok(())
            })
            .await
    }

    async fn edit_history(
        &self,
        change: impl Fn(&mut SiteHistory) + Sync,
    ) -> Result<(), TopologyError> {
        self.register
            .edit(|features| {
                features.change_site_history(&change);
                Ok(())
            })
            .await
    }

    async fn edit_sites(&self, change: impl Fn(&mut Sites) + Sync) -> Result<(), TopologyError> {
        self.register
            .edit(|features| {
                features.change_sites(&change);
                Ok(())
            })
            .await
    }
}
