//! Other clusters, and the buckets that are shared with them (correctness, section 19).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::groups::Arrangement;
use super::{ChangeError, ClusterState, Features};
use crate::pull::LinkId;
use starling_types::{Bucket, ClusterId, SiteName};

/// Field number: the sites.
pub(super) const SITES: u32 = 44;

/// How many other sites a cluster knows at most.
pub const MOST_SITES: usize = 7;

/// The URLs and credentials for connecting to a site.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteAddress {
    /// At least one.
    pub urls: Vec<String>,
    /// The certificate authorities of the site's HTTP ports, in PEM.
    pub ca: Option<String>,
    /// A token of that cluster.
    pub token: Option<String>,
}

impl fmt::Debug for SiteAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SiteAddress").field("urls", &self.urls).finish_non_exhaustive()
    }
}

/// Another cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Site {
    /// The cluster's id, which never changes.
    pub cluster: ClusterId,
    pub address: SiteAddress,
    /// Incremented whenever all keys have to be pulled again.
    pub copies: u64,
}

/// The sites of a cluster, and the list of sites of each bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sites {
    known: BTreeMap<SiteName, Site>,
    /// Empty lists are kept, to record that the bucket was once shared.
    lists: BTreeMap<Bucket, BTreeSet<SiteName>>,
}

/// A refused request about sites.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SiteError {
    /// No site has this name.
    #[error(
        "this cluster knows no site {0}; see `starling site status`, or add it with `starling site add`"
    )]
    Unknown(SiteName),
    /// The request breaks a rule of sharing.
    #[error("{0}")]
    Conflict(String),
    /// This site was rolled back, and has not rejoined the others.
    #[error(
        "the site was restored from older copies of its disks, so sharing has stopped in both directions; run \
         `starling site rejoin` at the restored site"
    )]
    RolledBack,
    /// The other site gave no usable response.
    #[error("{0}")]
    Unreachable(String),
}

impl Sites {
    /// All known sites.
    pub fn all(&self) -> impl Iterator<Item = (&SiteName, &Site)> {
        self.known.iter()
    }

    /// Finds a site by its name.
    ///
    /// # Errors
    /// [`SiteError::Unknown`].
    pub fn named(&self, name: &SiteName) -> Result<&Site, SiteError> {
        self.known.get(name).ok_or_else(|| SiteError::Unknown(name.clone()))
    }

    /// The other sites of a bucket.
    pub fn of<'a>(
        &'a self,
        bucket: &Bucket,
    ) -> impl Iterator<Item = (&'a SiteName, &'a Site)> + use<'a> {
        self.lists
            .get(bucket)
            .into_iter()
            .flatten()
            .filter_map(|name| self.known.get_key_value(name))
    }

    /// The names of a bucket's other sites, with their cluster ids.
    pub fn list_of(&self, bucket: &Bucket) -> SiteList {
        self.of(bucket).map(|(name, site)| (name.clone(), site.cluster)).collect()
    }

    /// The buckets with other sites.
    pub fn shared(&self) -> impl Iterator<Item = &Bucket> {
        self.lists.iter().filter(|(_, list)| !list.is_empty()).map(|(bucket, _)| bucket)
    }

    fn links(&self) -> BTreeSet<LinkId> {
        self.shared()
            .flat_map(|bucket| self.of(bucket).map(|(_, site)| (bucket.clone(), site.cluster)))
            .collect()
    }

    /// Whether a bucket has other sites now.
    pub fn is_shared(&self, bucket: &Bucket) -> bool {
        self.of(bucket).next().is_some()
    }

    /// Whether a bucket has ever had other sites.
    pub(super) fn has_ever_named(&self, bucket: &Bucket) -> bool {
        self.lists.contains_key(bucket)
    }

    /// Adds a site, or changes its address.
    ///
    /// # Errors
    /// [`SiteError::Conflict`] if name and cluster don't belong together, or there are too many sites.
    pub fn put(
        &mut self,
        name: &SiteName,
        cluster: ClusterId,
        address: &SiteAddress,
    ) -> Result<(), SiteError> {
        if let Some((other, _)) =
            self.all().find(|(other, site)| *other != name && site.cluster == cluster)
        {
            return Err(SiteError::Conflict(format!(
                "the URLs lead to site {other}; use that name, or check the URLs"
            )));
        }
        let copies = match self.known.get(name) {
            Some(site) if site.cluster == cluster => site.copies,
            Some(site) => {
                return Err(SiteError::Conflict(format!(
                    "site {name} is cluster {}, but the URLs lead to cluster {cluster}. If the site was replaced, run \
                     `starling site remove {name}` first",
                    site.cluster
                )));
            }
            None if self.known.len() >= MOST_SITES => {
                return Err(SiteError::Conflict(format!(
                    "a cluster knows at most {MOST_SITES} other sites; remove one first"
                )));
            }
            None => 0,
        };
        self.known.insert(name.clone(), Site { cluster, address: address.clone(), copies });
        Ok(())
    }

    /// Removes a site, and stops sharing all buckets with it.
    pub fn remove(&mut self, name: &SiteName) {
        self.known.remove(name);
        self.lists.values_mut().for_each(|list| list.retain(|other| other != name));
    }

    /// Triggers a new full pull from one site, or with `None` from all sites.
    pub fn copy_again(&mut self, only: Option<&SiteName>) {
        let sites = self.known.iter_mut().filter(|(name, _)| only.is_none_or(|only| only == *name));
        sites.for_each(|(_, site)| site.copies += 1);
    }
}

impl Features {
    /// The other sites, and which buckets are shared with them.
    pub fn sites(&self) -> &Sites {
        &self.sites
    }

    /// Whether both states have the same sites, shared buckets and history of sharing.
    pub fn has_sites_of(&self, other: &Self) -> bool {
        self.sites == other.sites && self.site_history == other.site_history
    }

    /// Changes the sites.
    pub fn change_sites<T>(&mut self, change: impl FnOnce(&mut Sites) -> T) -> T {
        let mut sites = self.sites().clone();
        let result = change(&mut sites);
        if sites != *self.sites {
            let before = self.sites.links();
            let after = sites.links();
            self.set(SITES, &sites);
            self.sites = Arc::new(sites);
            self.change_site_history(|history| {
                history.ended.extend(before.difference(&after).cloned());
                // A rollback can't harm the sites that join later.
                history.halt = history.halt.filter(|_| !after.is_empty());
            });
        }
        result
    }
}

/// The other sites of a bucket, with their cluster ids.
pub type SiteList = BTreeMap<SiteName, ClusterId>;

/// An update of the sites that a bucket is shared with. The caller has already checked that the added sites are
/// compatible. If the bucket no longer matches `before` and `has_documents`, that check is outdated.
#[derive(Clone, Debug)]
pub struct SiteListChange {
    /// The list at the time of the check.
    pub before: SiteList,
    /// The new list.
    pub after: SiteList,
    /// Whether the bucket holds documents.
    pub has_documents: bool,
}

/// Sets a bucket's sites in `next`, the proposed successor of `state`.
///
/// # Errors
/// The error in `next`. [`ChangeError::EpochChanged`] if the check of the added sites no longer holds.
pub fn with_sites(
    state: &ClusterState,
    next: Result<ClusterState, ChangeError>,
    bucket: &Bucket,
    change: Option<&SiteListChange>,
) -> Result<ClusterState, ChangeError> {
    let sites = state.features.sites();
    let kind = Arrangement::of(state, bucket);
    let present = sites.list_of(bucket);
    let Some(change) = change.filter(|change| change.after != present) else { return next };
    let is_known = |(name, cluster): (_, &ClusterId)| {
        sites.named(name).is_ok_and(|site| site.cluster == *cluster)
    };
    let is_same_kind = !kind.is_exact && kind.has_documents == change.has_documents;
    if change.before != present || !is_same_kind || !change.after.iter().all(is_known) {
        return Err(ChangeError::EpochChanged);
    }
    let mut next = state.or_next(next)?;
    if !sites.has_ever_named(bucket) {
        next.features.change_site_history(|history| history.unused.extend([bucket.clone()]));
    }
    next.features.change_sites(|sites| {
        sites.lists.insert(bucket.clone(), change.after.keys().cloned().collect())
    });
    Ok(next)
}

/// Refuses to make a shared bucket exact, or to change whether it holds documents.
///
/// # Errors
/// [`SiteError::Conflict`].
pub fn refuse_other_kind(
    state: &ClusterState,
    bucket: &Bucket,
    wanted: &Arrangement,
) -> Result<(), SiteError> {
    let is_other = wanted.is_exact || wanted.has_documents != state.features.has_documents(bucket);
    if is_other && state.features.sites().is_shared(bucket) {
        return Err(SiteError::Conflict(format!(
            "bucket {bucket} is shared with other sites, so exact and documents can't change; end the sharing first, or use \
             another bucket"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_eighth_site_is_refused_and_known_sites_can_still_change_their_address() {
        let mut sites = Sites::default();
        let mut put = |number: u128| {
            let name = format!("site-{number}").parse().unwrap();
            sites.put(&name, ClusterId::new(number), &SiteAddress::default())
        };
        (1..=7).for_each(|number| put(number).unwrap());
        assert!(matches!(put(8), Err(SiteError::Conflict(why)) if why.contains("at most 7")));
        assert_eq!(put(7), Ok(()));
    }
}
