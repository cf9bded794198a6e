//! How the members of a group follow the ring, one step at a time.
//!
//! A new member is a learner until it has caught up. One joint configuration change then replaces the old voters, so
//! the group never has fewer copies than before. Nodes that a transition adds stay learners until the transition
//! finishes, because an abort would remove them at once.

use std::collections::BTreeSet;

use super::group::{DiskTag, GroupMembers, MemberId};

/// The membership that the ring prescribes for a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WantedMembers {
    /// The present replicas of the bucket's partition.
    pub voters: Vec<WantedVoter>,
    /// The replicas that the running transition adds.
    pub learners: Vec<DiskTag>,
}

/// A present replica of the bucket's partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WantedVoter {
    /// The replica's data directory.
    pub disk: DiskTag,
    /// The node was declared dead or lost. It stays a voter if it is one, but is never promoted.
    pub is_gone: bool,
}

/// A leader's next action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SteeringStep {
    /// Proposes these members.
    Change(GroupMembers),
    /// Transfers leadership, because the leader is not a voter in the new configuration.
    HandOver,
}

impl WantedMembers {
    /// The voters that are neither dead nor lost.
    pub fn live_voters(&self) -> impl Iterator<Item = DiskTag> {
        self.voters.iter().filter(|voter| !voter.is_gone).map(|voter| voter.disk)
    }

    /// Whether a data directory should hold the bucket, now or after the transition.
    pub fn contains(&self, disk: DiskTag) -> bool {
        self.live_voters().any(|voter| voter == disk) || self.learners.contains(&disk)
    }

    /// Whether the group's voters match the ring.
    pub fn are_voters(&self, members: &GroupMembers) -> bool {
        let disks: BTreeSet<DiskTag> = members.voters.iter().map(|id| id.disk()).collect();
        members.outgoing.is_empty()
            && self.live_voters().all(|disk| disks.contains(&disk))
            && disks.iter().all(|disk| self.voters.iter().any(|voter| voter.disk == *disk))
    }

    /// A leader's next step. `applicants` are the member ids that nodes have recently announced.
    pub(super) fn next_step(
        &self,
        members: &GroupMembers,
        leader: MemberId,
        applicants: &[MemberId],
        has_caught_up: impl Fn(MemberId) -> bool,
    ) -> Option<SteeringStep> {
        let mut next = members.clone();
        let applicant_of = |disk| applicants.iter().copied().find(|id| id.disk() == disk);
        let is_new = |id: &&MemberId| self.contains(id.disk()) && !members.contains(**id);
        let is_needless = |id: &&MemberId| {
            !self.contains(id.disk()) || applicant_of(id.disk()).is_some_and(|now| now != **id)
        };
        if !members.outgoing.is_empty() {
            if !members.voters.contains(&leader) {
                return Some(SteeringStep::HandOver);
            }
            next.outgoing.clear();
        } else if let Some(learner) = members.learners.iter().find(is_needless) {
            next.learners.remove(learner);
        } else if let Some(applicant) = applicants.iter().find(is_new) {
            next.learners.insert(*applicant);
        } else {
            let voters = self.goal(members, applicant_of)?;
            let ready = voters.iter().filter(|id| has_caught_up(**id)).count();
            let are_new_ready = voters.difference(&members.voters).all(|id| has_caught_up(*id));
            if voters == members.voters || !are_new_ready || ready <= voters.len() / 2 {
                return None;
            }
            next.learners.retain(|id| !voters.contains(id));
            next.outgoing = std::mem::replace(&mut next.voters, voters);
        }
        Some(SteeringStep::Change(next))
    }

    /// The ids of the wanted voters; `None` while one of them is unknown.
    fn goal(
        &self,
        members: &GroupMembers,
        applicant_of: impl Fn(DiskTag) -> Option<MemberId>,
    ) -> Option<BTreeSet<MemberId>> {
        let mut goal = BTreeSet::new();
        for WantedVoter { disk, is_gone } in &self.voters {
            let among =
                |ids: &BTreeSet<MemberId>| ids.iter().copied().find(|id| id.disk() == *disk);
            let voter = among(&members.voters);
            match is_gone {
                true => goal.extend(voter),
                false => {
                    goal.extend([applicant_of(*disk).or(voter).or(among(&members.learners))?])
                }
            }
        }
        Some(goal)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use starling_types::DataIncarnation;

    pub(crate) fn disk(node: u128) -> DiskTag {
        DataIncarnation::new(node).into()
    }

    pub(crate) fn id(node: u128) -> MemberId {
        MemberId::new(disk(node), 1)
    }

    pub(crate) fn voting(nodes: &[u128]) -> GroupMembers {
        GroupMembers { voters: nodes.iter().map(|node| id(*node)).collect(), ..<_>::default() }
    }

    fn wanted(voters: &[u128], learners: &[u128]) -> WantedMembers {
        let voter = |node: &u128| WantedVoter { disk: disk(*node), is_gone: false };
        let learners = learners.iter().map(|node| disk(*node)).collect();
        WantedMembers { voters: voters.iter().map(voter).collect(), learners }
    }

    /// The configurations that the group passes through, led by node 1, if `slow` never catches up.
    fn way(wanted: &WantedMembers, applicants: &[MemberId], slow: u128) -> Vec<GroupMembers> {
        let mut way = vec![voting(&[1, 2, 3])];
        let mut leader = id(1);
        loop {
            let members = way.last().expect("it begins with one");
            match wanted.next_step(members, leader, applicants, |it| it.disk() != disk(slow)) {
                Some(SteeringStep::Change(next)) => way.push(next),
                Some(SteeringStep::HandOver) => leader = id(2),
                None => return way,
            }
        }
    }

    #[test]
    fn a_voter_leaves_only_in_the_change_that_brings_its_successor() {
        let way = way(&wanted(&[2, 3, 4], &[]), &[id(4)], 0);
        assert_eq!(way.last(), Some(&voting(&[2, 3, 4])));
        assert!(way.iter().all(|members| members.voters.len() == 3), "{way:?}");
    }

    #[test]
    fn a_learner_that_lags_or_waits_for_its_transition_gets_no_vote() {
        let learning = GroupMembers { learners: [id(4)].into(), ..voting(&[1, 2, 3]) };
        assert_eq!(way(&wanted(&[1, 2, 4], &[]), &[id(4)], 4).last(), Some(&learning));
        assert_eq!(way(&wanted(&[1, 2, 3], &[4]), &[id(4)], 0).last(), Some(&learning));
    }

    #[test]
    fn a_new_id_of_a_node_replaces_its_old_one() {
        let new = MemberId::new(disk(3), 2);
        let voters = way(&wanted(&[1, 2, 3], &[]), &[new], 0).pop().expect("a way").voters;
        assert_eq!(voters, [id(1), id(2), new].into());
    }

    #[test]
    fn a_group_does_not_shrink_to_a_voter_that_is_down() {
        assert_eq!(way(&wanted(&[2], &[]), &[], 2).len(), 1);
    }
}
