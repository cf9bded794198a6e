//! Decides which data of an older copy could bring purged keys back (correctness, section 11, rule 4).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::disk::directory::{Directory, DirectoryError};
use crate::layout::{Layout, Peer};
use crate::replica::vnodes::Vnodes;
use crate::runtime::copied_in::CopiedIn;
use starling_peer::messages::{LastDeletion, PurgeNumbers, VnodeDetails};
use starling_protocol::ring::Table;
use starling_types::{NodeId, PurgeNumber, VnodeId};

/// The purge numbers reported by the peers that have the same cluster state as this node.
pub(super) struct ReportedPurges<'a> {
    pub(super) layout: &'a Layout,
    pub(super) by_node: BTreeMap<NodeId, (PurgeNumbers, VnodeDetails)>,
}

/// One replica's report about a vnode.
struct Purges {
    is_behind: bool,
    is_complete: bool,
    current: PurgeNumber,
    promised: PurgeNumber,
    /// `None` if the replica doesn't track deletions.
    deleted: Option<LastDeletion>,
}

impl ReportedPurges<'_> {
    /// The report of each of the vnode's other replicas; `None` for a replica that has not responded.
    fn of(&self, vnode: VnodeId) -> Vec<Option<Purges>> {
        let report = |peer: &Arc<Peer>| {
            let (PurgeNumbers { vnodes, is_behind, .. }, details) = self.by_node.get(&peer.id)?;
            let found = vnodes.binary_search_by_key(&vnode, |(vnode, ..)| *vnode);
            let (current, promised) =
                found.map_or_else(|_| <_>::default(), |at| (vnodes[at].1, vnodes[at].2));
            let deleted = details.deletions.get(&vnode).copied();
            let is_complete = !details.incomplete.contains(&vnode);
            Some(Purges { is_behind: *is_behind, is_complete, current, promised, deleted })
        };
        let holders = self.layout.present_holders(vnode);
        holders.iter().filter(|peer| !Arc::ptr_eq(peer, self.layout.this())).map(report).collect()
    }

    /// The highest purge number that another replica has promised.
    pub(super) fn promised(&self, vnode: VnodeId) -> PurgeNumber {
        self.of(vnode).into_iter().flatten().map(|it| it.promised).max().unwrap_or_default()
    }
}

/// The vnodes whose records have to go, and those whose hints have to go.
#[derive(Default)]
pub(super) struct Outdated {
    pub(super) vnodes: BTreeSet<VnodeId>,
    pub(super) hints: BTreeSet<VnodeId>,
}

/// Compares a copy with the reports. A result of `None` depends on a replica that has not responded.
pub(super) struct Judge<'a> {
    reports: &'a ReportedPurges<'a>,
    vnodes: &'a Vnodes,
    directory: Directory<'a>,
    /// `None` for a copy from below feature level 4.
    copy: Option<CopiedIn>,
}

impl<'a> Judge<'a> {
    pub(super) async fn new(
        reports: &'a ReportedPurges<'a>,
        vnodes: &'a Vnodes,
        directory: Directory<'a>,
    ) -> Result<Self, DirectoryError> {
        Ok(Self { reports, vnodes, directory, copy: directory.copied_in().await? })
    }

    /// Forgets the transitions that the copy has missed, for a planted bug.
    pub(super) const fn ignore_transitions(&mut self) {
        self.copy = None;
    }

    pub(super) async fn outdated(
        &self,
        held: &BTreeSet<VnodeId>,
        hinted: &BTreeSet<VnodeId>,
    ) -> Result<Option<Outdated>, DirectoryError> {
        let mut outdated = Outdated::default();
        let own = BTreeSet::from_iter(self.reports.layout.own_vnodes());
        for &vnode in held {
            let is_stale = self.is_stale(vnode, own.contains(&vnode));
            let Some(is_outdated) = any([is_stale, self.has_missed_purge(vnode, held).await?])
            else {
                return Ok(None);
            };
            outdated.vnodes.extend(is_outdated.then_some(vnode));
        }
        for &vnode in hinted {
            let Some(are_outdated) = self.are_hints_outdated(vnode, held).await? else {
                return Ok(None);
            };
            outdated.hints.extend(are_outdated.then_some(vnode));
        }
        Ok(Some(outdated))
    }

    /// The vnodes that would be stale if another replica could replace their records.
    pub(super) fn kept_in_doubt(&self, outdated: &Outdated) -> Vec<VnodeId> {
        let mut own = self.reports.layout.own_vnodes();
        own.retain(|vnode| {
            let is_shared = !self.reports.of(*vnode).is_empty();
            is_shared && self.may_have_missed_a_return() && !outdated.vnodes.contains(vnode)
        });
        own
    }

    fn has_missed_transition(&self) -> bool {
        self.copy.is_some_and(|it| it.missed_transitions(&self.reports.layout.state) > 0)
    }

    fn may_have_missed_a_return(&self) -> bool {
        self.copy.is_some_and(|it| it.may_have_missed_a_return(&self.reports.layout.state))
    }

    /// Whether the vnode may have records from an earlier stay of their bucket. Purges under another `n` leave no trace in
    /// its numbers. So it gives way to the other replicas, if one of them is complete and none is behind.
    fn is_stale(&self, vnode: VnodeId, is_own: bool) -> Option<bool> {
        if !is_own {
            // The running transition fills this vnode anyway.
            let state = &self.reports.layout.state;
            return Some(self.copy.is_some_and(|it| !it.is_of_running_transition(state)));
        }
        if !self.may_have_missed_a_return() {
            return Some(false);
        }
        let others = self.reports.of(vnode);
        let has_unsound = any(others.iter().map(|it| Some(it.as_ref()?.is_behind)))?;
        Some(!has_unsound && others.iter().flatten().any(|it| it.is_complete))
    }

    /// A hint follows its bucket to another `n`. So after a transition, the purges of all tables count.
    async fn are_hints_outdated(
        &self,
        vnode: VnodeId,
        held: &BTreeSet<VnodeId>,
    ) -> Result<Option<bool>, DirectoryError> {
        let mut tables = BTreeSet::from([vnode.table]);
        if self.has_missed_transition() {
            let in_use = self.reports.layout.state.tables.iter().map(Table::factor);
            tables = in_use.collect();
        }
        // The purge numbers of a table go out of use with it.
        if self.may_have_missed_a_return() || !tables.contains(&vnode.table) {
            return Ok(Some(true));
        }
        let mut missed = Vec::new();
        for table in tables {
            missed.push(self.has_missed_purge(VnodeId { table, ..vnode }, held).await?);
        }
        Ok(any(missed))
    }

    /// Whether keys of the vnode may have been purged after the copy was made.
    async fn has_missed_purge(
        &self,
        vnode: VnodeId,
        held: &BTreeSet<VnodeId>,
    ) -> Result<Option<bool>, DirectoryError> {
        // A node that is no replica knows only the purges that asked it for hints in the cluster state of the copy.
        let since = self.copy.map(|it| it.state).filter(|_| !held.contains(&vnode));
        let mut own = self.vnodes.purge_number(vnode);
        if let Some(state) = since {
            own = own.max(self.directory.fence_in(vnode, state).await?);
        }
        let others = self.reports.of(vnode);
        if others.iter().flatten().any(|it| it.current <= own) {
            return Ok(Some(false));
        }
        let is_later =
            |it: LastDeletion| it.number > own && since.is_none_or(|since| it.state >= since);
        let all: Option<Vec<Purges>> = others.into_iter().collect();
        Ok(all.map(|all| all.iter().any(|it| it.deleted.is_none_or(is_later))))
    }
}

/// Whether any of these is true. `None` if that depends on an unknown one.
fn any(all: impl IntoIterator<Item = Option<bool>>) -> Option<bool> {
    let all = Vec::from_iter(all);
    if all.contains(&Some(true)) { Some(true) } else { (!all.contains(&None)).then_some(false) }
}
