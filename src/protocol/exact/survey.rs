//! What the nodes hold of a group, and what follows from that.
//!
//! A group that has lost its majority for good is founded again, in two epochs. The first one ends its generation: each
//! node stops its member, keeps the data as a *remnant*, and draws a new id. The second one names the founder, which is
//! the node with the latest log. So no write is acknowledged between the comparison of the logs and the founding.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::group::{DiskTag, ExactGroup, GroupFounding, GroupMembers, MemberId};
use super::log::LogPosition;
use super::rows::StateHead;
use super::steering::WantedMembers;

/// What a node says of its part in the present generation of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeatReport {
    /// Its id.
    pub id: MemberId,
    /// Whom it takes for the leader.
    pub leader: Option<MemberId>,
    /// Its data; `None` if it has none yet.
    pub held: Option<HeldState>,
}

/// A node's data of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldState {
    /// The generation that the data belongs to.
    pub generation: u32,
    /// How far it can be trusted.
    pub holding: Holding,
    /// The last entry of its log.
    pub last: LogPosition,
    /// The head of its state. Its members are on disk.
    pub head: StateHead,
}

/// How far a node's data can be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Holding {
    /// It is that of a running member.
    Member,
    /// It belongs to an id that is no longer used. It is whole, but may be old.
    Remnant,
    /// Like a remnant, but parts of it may be missing.
    Damaged,
}

/// Whether a group can still decide.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupHealth {
    /// A majority of its voters may live, or a node that could tell has not answered.
    MayLive,
    /// It has no majority. The survivors have all acknowledged writes, or an operator has given the others up.
    Lost,
    /// It has no majority, and acknowledged writes may be lost. An operator has to accept that.
    LostWithWrites,
}

/// The responses of all nodes, in one cluster state.
#[derive(Clone, Debug)]
pub struct GroupSurvey {
    /// The group in that state.
    pub group: ExactGroup,
    /// Who should be in it.
    pub wanted: WantedMembers,
    /// All nodes that may live.
    pub listed: BTreeSet<DiskTag>,
    /// By node. `None` from a node that has no part in the group; no entry for one that has not answered.
    pub reports: BTreeMap<DiskTag, Option<SeatReport>>,
}

impl SeatReport {
    /// The head of its state, if it is a running member with data.
    pub fn member_head(&self) -> Option<&StateHead> {
        self.held.as_ref().filter(|held| held.holding == Holding::Member).map(|held| &held.head)
    }
}

impl GroupSurvey {
    /// The report of a node that has a part in the group.
    pub fn report_of(&self, disk: DiskTag) -> Option<&SeatReport> {
        self.reports.get(&disk)?.as_ref()
    }

    /// The head of the running member that has applied the most.
    pub fn latest_head(&self) -> Option<&StateHead> {
        let heads = self.reports.values().flatten().filter_map(SeatReport::member_head);
        heads.max_by_key(|head| head.applied)
    }

    fn held(&self) -> impl Iterator<Item = (MemberId, &HeldState)> {
        self.reports.values().flatten().filter_map(|it| Some((it.id, it.held.as_ref()?)))
    }

    /// The members, if every wanted voter is a voter and has stored the same set of voters. Until then a change of the
    /// voters is not done: a node that does not know of it would still count by the old ones.
    pub fn agreed_members(&self) -> Option<&GroupMembers> {
        let members = &self.latest_head()?.members;
        let agrees = |disk| {
            let Some(report) = self.report_of(disk) else { return false };
            let known = report.member_head().map(|head| &head.members);
            members.voters.contains(&report.id)
                && known.is_some_and(|it| it.voters == members.voters && it.outgoing.is_empty())
        };
        let mut voters = self.wanted.live_voters().peekable();
        (voters.peek().is_some() && self.wanted.are_voters(members) && voters.all(agrees))
            .then_some(members)
    }

    /// The nodes that may hold the latest data, and have not answered.
    pub fn silent(&self) -> BTreeSet<DiskTag> {
        let mut needed: BTreeSet<DiskTag> = self.wanted.live_voters().collect();
        let members = self.held().flat_map(|(_, held)| held.head.members.all());
        needed.extend(members.chain(self.group.founders()).map(MemberId::disk));
        let is_first_founding = self.group.generation == 0 && self.group.founding.is_none();
        if self.held().next().is_none() && !is_first_founding {
            needed.extend(&self.listed);
        }
        needed.retain(|disk| self.listed.contains(disk) && !self.reports.contains_key(disk));
        needed
    }

    /// Whether the present generation can still decide.
    pub fn health(&self) -> GroupHealth {
        if self.group.founding.is_none() || !self.silent().is_empty() {
            return GroupHealth::MayLive;
        }
        let present = self.held().filter(|(_, held)| held.generation == self.group.generation);
        let remnant = present.map(|(_, held)| &held.head).max_by_key(|head| head.applied);
        let founders = GroupMembers { voters: self.group.founders(), ..GroupMembers::default() };
        let members = self.latest_head().or(remnant).map_or(&founders, |head| &head.members);
        let is_lost = |id: &&MemberId| self.report_of(id.disk()).is_none_or(|it| it.id != **id);
        let mut health = GroupHealth::MayLive;
        for voters in [&members.voters, &members.outgoing].into_iter().filter(|it| !it.is_empty()) {
            let lost: Vec<&MemberId> = voters.iter().filter(is_lost).collect();
            let are_given_up = lost.iter().all(|id| !self.listed.contains(&id.disk()));
            if lost.len() * 2 > voters.len() && !are_given_up {
                return GroupHealth::LostWithWrites;
            }
            if lost.len() * 2 >= voters.len() {
                health = GroupHealth::Lost;
            }
        }
        health
    }

    /// Who founds a generation that has no founders yet; `None` while that can't be told.
    pub fn founding(&self) -> Option<GroupFounding> {
        if self.group.founding.is_some() || !self.silent().is_empty() {
            return None;
        }
        let rank =
            |held: &HeldState| (held.generation, held.holding != Holding::Damaged, held.last);
        if let Some((founder, _)) = self.held().max_by_key(|(_, held)| rank(held)) {
            return Some(GroupFounding::FromRemnant(founder));
        }
        let ids = self.wanted.live_voters().map(|disk| self.report_of(disk).map(|it| it.id));
        let founders = ids.collect::<Option<BTreeSet<MemberId>>>()?;
        (!founders.is_empty()).then_some(GroupFounding::Empty(founders))
    }
}

#[cfg(test)]
mod tests {
    use super::super::steering::WantedVoter;
    use super::super::steering::tests::{disk, id, voting};
    use super::*;
    use starling_types::GroupId;

    /// A group whose voters all run, each with a log as long as its number.
    fn survey(voters: &[u128]) -> GroupSurvey {
        let founding = Some(GroupFounding::Empty(voting(voters).voters));
        let report = |node: &u128| {
            let head = StateHead { members: voting(voters), ..StateHead::default() };
            let last = LogPosition { term: 1, index: *node as u64 };
            let held = Some(HeldState { generation: 0, holding: Holding::Member, last, head });
            (disk(*node), Some(SeatReport { id: id(*node), leader: None, held }))
        };
        let wanted = voters.iter().map(|node| WantedVoter { disk: disk(*node), is_gone: false });
        GroupSurvey {
            group: ExactGroup { id: GroupId::new(1), generation: 0, founding },
            wanted: WantedMembers { voters: wanted.collect(), learners: Vec::new() },
            listed: voters.iter().map(|node| disk(*node)).collect(),
            reports: voters.iter().map(report).collect(),
        }
    }

    fn retire(survey: &mut GroupSurvey, node: u128, holding: Holding) {
        let report = survey.reports.get_mut(&disk(node)).and_then(Option::as_mut).expect("a voter");
        report.id = MemberId::new(disk(node), 2);
        report.held.as_mut().expect("it has data").holding = holding;
    }

    #[test]
    fn nodes_that_are_down_are_not_lost_until_they_are_given_up() {
        let mut survey = survey(&[1, 2, 3]);
        survey.reports.retain(|node, _| *node == disk(1));
        assert_eq!(survey.health(), GroupHealth::MayLive);
        survey.listed = [disk(1)].into();
        assert_eq!(survey.health(), GroupHealth::Lost);
    }

    #[test]
    fn only_an_operator_gives_up_writes_that_a_majority_has_forgotten() {
        let mut three = survey(&[1, 2, 3]);
        retire(&mut three, 1, Holding::Remnant);
        assert_eq!((three.health(), three.agreed_members()), (GroupHealth::MayLive, None));
        retire(&mut three, 2, Holding::Damaged);
        assert_eq!(three.health(), GroupHealth::LostWithWrites);
        // Of two voters, each has every write.
        let mut two = survey(&[1, 2]);
        retire(&mut two, 1, Holding::Damaged);
        assert_eq!(two.health(), GroupHealth::Lost);
    }

    #[test]
    fn the_latest_undamaged_log_founds_the_group_again_once_all_have_answered() {
        let mut survey = survey(&[1, 2, 3]);
        survey.group = survey.group.ended();
        retire(&mut survey, 1, Holding::Remnant);
        retire(&mut survey, 2, Holding::Remnant);
        retire(&mut survey, 3, Holding::Damaged);
        assert_eq!(survey.founding(), Some(GroupFounding::FromRemnant(MemberId::new(disk(2), 2))));
        survey.reports.remove(&disk(1));
        assert_eq!(survey.founding(), None);
    }

    #[test]
    fn a_change_is_done_only_when_every_voter_has_stored_it() {
        let mut survey = survey(&[1, 2, 3]);
        assert_eq!(survey.agreed_members(), Some(&voting(&[1, 2, 3])));
        let late = survey.reports.get_mut(&disk(2)).and_then(Option::as_mut).expect("a voter");
        late.held.as_mut().expect("it has data").head.members.outgoing = voting(&[1, 2, 4]).voters;
        assert_eq!(survey.agreed_members(), None);
    }
}
