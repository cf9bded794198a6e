//! Works out the health of exact buckets from their members' reports. The ring is not enough, because a Raft group's
//! voters match the ring's replicas only once a transition has ended.

use std::collections::{BTreeMap, BTreeSet};

use super::ReportedStatus;
use super::copies::Lacking;
use super::verdict::{GroupFacts, OfferedCopy};
use crate::exact::{holders, peer_with};
use crate::layout::Layout;
use starling_peer::messages::{ExactTrouble, MemberReport};
use starling_protocol::exact::{CopyOffer, ExactGroup, GroupFounding, GroupMembers, MemberId};
use starling_types::{Bucket, NodeId};

/// One exact bucket, as its members have reported it.
pub(super) struct ReportedGroup<'a> {
    layout: &'a Layout,
    pub bucket: &'a Bucket,
    members: GroupMembers,
    /// The reports of the live nodes.
    reports: BTreeMap<&'a NodeId, &'a MemberReport>,
    troubles: BTreeMap<&'a NodeId, ExactTrouble>,
}

/// All exact buckets.
pub(super) fn reported<'a>(
    layout: &'a Layout,
    reported: &'a BTreeMap<NodeId, ReportedStatus>,
) -> Vec<ReportedGroup<'a>> {
    let mut members: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
    let mut troubles: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
    for (id, ReportedStatus { status, .. }) in reported {
        for report in &status.members {
            members.entry((&report.bucket, report.generation)).or_default().insert(id, report);
        }
        for (bucket, trouble) in &status.exact {
            troubles.entry(bucket).or_default().entry(id).or_insert(*trouble);
        }
    }
    let group = |(bucket, group): (&'a Bucket, &ExactGroup)| {
        let reports = members.remove(&(bucket, group.generation)).unwrap_or_default();
        ReportedGroup::new(
            layout,
            bucket,
            group,
            reports,
            troubles.remove(bucket).unwrap_or_default(),
        )
    };
    layout.state.features.exact_buckets().map(group).collect()
}

impl<'a> ReportedGroup<'a> {
    fn new(
        layout: &'a Layout,
        bucket: &'a Bucket,
        group: &ExactGroup,
        mut reports: BTreeMap<&'a NodeId, &'a MemberReport>,
        mut troubles: BTreeMap<&'a NodeId, ExactTrouble>,
    ) -> Self {
        let is_up = |id: &NodeId| layout.peer(id).is_some_and(|peer| layout.is_up(peer));
        let latest = reports.values().filter(|it| it.applied.index > 0).max_by_key(|it| it.applied);
        // If no member with data has reported, assume that the ring's replicas are the voters. If the group was
        // recovered from one node's copy and that node is now down, add it too: it may have failed before any other
        // node copied its data.
        let members = latest.map(|it| it.members.clone()).unwrap_or_else(|| {
            let set = holders(layout, bucket);
            let present = set.peers.iter().take(set.n().into());
            let mut voters: BTreeSet<MemberId> =
                present.map(|peer| MemberId::new(peer.incarnation.into(), 0)).collect();
            if let Some(GroupFounding::FromRemnant(founder)) = group.founding
                && peer_with(layout, founder.disk()).is_some_and(|peer| !layout.is_up(peer))
            {
                voters.insert(MemberId::new(founder.disk(), 0));
            }
            GroupMembers { voters, ..GroupMembers::default() }
        });
        reports.retain(|id, _| is_up(id));
        troubles.retain(|id, _| is_up(id));
        Self { layout, bucket, members, reports, troubles }
    }

    /// The node of a member, if the member runs.
    fn node_of(&self, id: MemberId) -> Option<&'a NodeId> {
        let peer = peer_with(self.layout, id.disk()).filter(|peer| self.layout.is_up(peer))?;
        let is_it = |report: &&MemberReport| report.id == id && !report.differs;
        self.reports.get(&peer.id).is_none_or(is_it).then_some(&peer.id)
    }

    fn has_reported_data(&self, id: MemberId) -> bool {
        let report = self.node_of(id).and_then(|node| self.reports.get(node));
        report.is_some_and(|it| it.applied.index > 0)
    }

    /// Whether a node should hold the bucket, and lacks some of its writes or its vote, or can't tell yet.
    pub(super) fn is_behind(&self, node: &NodeId) -> bool {
        let lags =
            |own: &MemberReport| self.reports.values().any(|it| it.lagging.contains(&own.id));
        let is_out = |it: &ExactTrouble| {
            matches!(it, ExactTrouble::Lost | ExactTrouble::NoLeader | ExactTrouble::Joining)
        };
        self.troubles.get(node).is_some_and(is_out)
            || self.reports.get(node).is_some_and(|own| lags(own) || self.lacks_vote(node, own))
    }

    /// Whether the voters are changing, and a replica does not count in every voter set yet. The old voters decide
    /// alone until the joint configuration has ended.
    fn lacks_vote(&self, node: &NodeId, own: &MemberReport) -> bool {
        self.troubles.get(node) == Some(&ExactTrouble::Changing)
            && !own.members.voter_sets().all(|voters| voters.contains(&own.id))
    }

    /// Whether the other members can't take this node's place in a majority.
    pub(super) fn needs(&self, node: &NodeId, lacking: &Lacking) -> bool {
        // Without space for its log, a member may neither catch up nor vote until it has got a larger disk.
        if lacking.refusing.contains(node) && self.is_behind(node) {
            return false;
        }
        let stands_in = |it: &NodeId| lacking.stands_in_for_writes(it, node) && !self.is_behind(it);
        let is_other = |id| self.node_of(id).is_some_and(stands_in);
        let is_member = self.members.all().into_iter().any(|id| self.node_of(id) == Some(node));
        is_member && !self.members.has_majority(is_other)
    }

    /// Whether some voter reaches a majority, although these links are dead.
    fn can_elect(&self, dead_links: &[(NodeId, NodeId)]) -> bool {
        let are_linked = |one: &NodeId, other: &NodeId| {
            !dead_links.iter().any(|(low, high)| (low, high) == (one.min(other), one.max(other)))
        };
        self.members.voter_sets().flatten().filter_map(|id| self.node_of(*id)).any(|leader| {
            self.members
                .has_majority(|id| self.node_of(id).is_some_and(|it| are_linked(leader, it)))
        })
    }

    /// The facts for the verdict.
    pub(super) fn facts(&self, dead_links: &[(NodeId, NodeId)]) -> GroupFacts {
        let has_majority = self.members.has_majority(|id| self.node_of(id).is_some());
        let voters = self.members.voter_sets().flatten();
        let peers = voters.filter_map(|id| peer_with(self.layout, id.disk()));
        let down: BTreeSet<NodeId> =
            peers.filter(|peer| !self.layout.is_up(peer)).map(|peer| peer.id.clone()).collect();
        let copy = |CopyOffer { disk, revision, keys, is_damaged }: CopyOffer| {
            let node = peer_with(self.layout, disk)?.id.clone();
            Some(OfferedCopy { node, revision, keys, is_damaged })
        };
        let offers = self.reports.values().map(|it| &it.offers).max_by_key(|it| it.len());
        let lagging = self.reports.values().flat_map(|it| &it.lagging);
        GroupFacts {
            bucket: self.bucket.clone(),
            has_majority,
            has_all_writes: self.members.voter_sets().all(|voters| {
                2 * voters.iter().filter(|id| self.has_reported_data(**id)).count() >= voters.len()
            }),
            is_cut_apart: has_majority && !self.can_elect(dead_links),
            down: down.into_iter().collect(),
            differing: self
                .reports
                .iter()
                .filter(|(_, it)| it.differs)
                .map(|(id, _)| (*id).clone())
                .collect(),
            offers: offers.into_iter().flatten().copied().filter_map(copy).collect(),
            lacks_copies: self.reports.values().any(|it| it.lacks_copies),
            catching_up: lagging.filter_map(|id| self.node_of(*id)).cloned().collect(),
        }
    }
}
