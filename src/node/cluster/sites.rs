//! Edits the list of other sites in the cluster state.

use crate::cluster::Topology;
use crate::operation::TopologyError;
use starling_protocol::cluster::sites::{SiteAddress, Sites};
use starling_types::{ClusterId, SiteName};

impl Topology {
    pub async fn put_site(
        &self,
        name: &SiteName,
        cluster: ClusterId,
        address: &SiteAddress,
    ) -> Result<(), TopologyError> {
        self.edit(|features| Ok(features.change_sites(|sites| sites.put(name, cluster, address))?))
            .await
    }

    pub async fn remove_site(&self, name: &SiteName) -> Result<(), TopologyError> {
        self.layout.serving()?.state.features.sites().named(name)?;
        self.edit_sites(|sites| sites.remove(name)).await
    }

    /// Starts a full pull of all keys from one site, or from all sites if `only` is `None`.
    pub async fn copy_again(&self, only: Option<&SiteName>) -> Result<(), TopologyError> {
        let layout = self.layout.serving()?;
        let sites = layout.state.features.sites();
        only.map(|name| sites.named(name)).transpose()?;
        if sites.shared().next().is_none() {
            return Ok(());
        }
        self.edit_sites(|sites| sites.copy_again(only)).await
    }

    async fn edit_sites(&self, change: impl Fn(&mut Sites)) -> Result<(), TopologyError> {
        self.edit(|features| {
            features.change_sites(&change);
            Ok(())
        })
        .await
    }
}
