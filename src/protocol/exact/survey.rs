//! Judges a group's health from the nodes' reports, and chooses who founds it again.
//!
//! A group that has permanently lost its majority is founded again, in two epochs. The first ends its generation: each
//! node stops its member, keeps the data as a *remnant*, and draws a new id. The second names the founder, which is the
//! node with the latest log. So no write is acknowledged between comparing the logs and founding.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::group::{DiskTag, ExactGroup, GroupFounding, GroupMembers, GroupOrders, MemberId};
use super::log::LogPosition;
use super::rows::StateHead;
use super::steering::WantedMembers;

/// A node's report on its role in a group's current generation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeatReport {
    pub id: MemberId,
    /// The leader, as far as the node knows.
    pub leader: Option<MemberId>,
    /// `None` if the node has no data yet.
    pub held: Option<HeldState>,
}

/// A node's data of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldState {
    /// The generation that the data belongs to.
    pub generation: u32,
    pub holding: Holding,
    /// The last log entry.
    pub last: LogPosition,
    /// The head of the applied state. Its `members` are already on disk.
    pub head: StateHead,
}

/// How far a node's data can be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Holding {
    /// The data of a running member.
    Member,
    /// Data left from an earlier membership of the node. It is intact, but may be stale.
    Remnant,
    /// Like a remnant, but parts of it may be missing.
    Damaged,
    /// The data of a running member whose committed entries differ from the leader's. Since feature level 3.
    Differing,
}

/// A copy that an operator can choose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyOffer {
    pub disk: DiskTag,
    /// The revision of the copy's last applied write.
    pub revision: u64,
    /// The number of keys with values.
    pub keys: u64,
    /// Parts of the copy may be missing.
    pub is_damaged: bool,
}

/// Whether a group can still commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupHealth {
    /// A majority of the voters may be alive, or a relevant node has not responded.
    MayLive,
    /// The majority is lost. Either the survivors have all acknowledged writes, or an operator has accepted the loss.
    Lost,
    /// The majority is lost, and acknowledged writes may be too. An operator has to accept that.
    LostWithWrites,
    /// Each copy may lack writes that another one has. An operator has to choose one.
    Disputed,
}

/// The responses of all nodes, in one cluster state.
#[derive(Clone, Debug)]
pub struct GroupSurvey {
    /// The group in that state.
    pub group: ExactGroup,
    /// The membership that the ring prescribes.
    pub wanted: WantedMembers,
    /// All nodes that are neither dead nor lost.
    pub listed: BTreeSet<DiskTag>,
    /// `None` for a node with no role in the group. A node that did not respond has no entry.
    pub reports: BTreeMap<DiskTag, Option<SeatReport>>,
    /// An operator has accepted losing the writes that exist only on nodes outside `listed`.
    pub is_loss_accepted: bool,
    pub orders: GroupOrders,
}

impl HeldState {
    /// Orders copies that share a history. The later copy has the greater rank.
    const fn rank(&self) -> (u32, LogPosition) {
        (self.generation, self.last)
    }
}

impl SeatReport {
    /// The head of the node's state, if the node runs a member with data.
    pub fn member_head(&self) -> Option<&StateHead> {
        self.held.as_ref().filter(|held| held.holding == Holding::Member).map(|held| &held.head)
    }
}

impl GroupSurvey {
    /// A node's report. `None` if the node did not respond, or has no role in the group.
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

    /// The group's members, once its voters match the ring and every live voter has stored this voter set. `None` until
    /// then, because some node may still count majorities among the old voters.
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

    /// The current generation's members, according to the copy that has applied the most.
    fn members(&self) -> GroupMembers {
        let present = self.held().filter(|(_, held)| held.generation == self.group.generation);
        let remnant = present.map(|(_, held)| &held.head).max_by_key(|head| head.applied);
        let founders = || GroupMembers { voters: self.group.founders(), ..GroupMembers::default() };
        self.latest_head().or(remnant).map_or_else(founders, |head| head.members.clone())
    }

    /// Whether a voter is known to be gone for good: its node is no longer listed, or has another id now.
    fn is_lost(&self, id: MemberId) -> bool {
        let has_other_id =
            |report: &Option<SeatReport>| report.as_ref().is_none_or(|it| it.id != id);
        !self.listed.contains(&id.disk()) || self.reports.get(&id.disk()).is_some_and(has_other_id)
    }

    /// Whether declaring these nodes dead may lose acknowledged writes, because most voters would then be gone.
    pub fn loses_writes_without(&self, given_up: &BTreeSet<DiskTag>) -> bool {
        self.members().voter_sets().any(|voters| {
            let is_given_up = |id: &MemberId| given_up.contains(&id.disk());
            let gone = voters.iter().filter(|id| is_given_up(id) || self.is_lost(**id));
            voters.iter().any(is_given_up) && gone.count() * 2 > voters.len()
        })
    }

    /// The latest copy whose `Holding` satisfies the predicate.
    fn latest(&self, is: impl Fn(Holding) -> bool) -> Option<(MemberId, &HeldState)> {
        self.held().filter(|(_, held)| is(held.holding)).max_by_key(|(_, held)| held.rank())
    }

    /// The latest copy that is not damaged, and does not differ from the leader's.
    fn latest_whole(&self) -> Option<(MemberId, &HeldState)> {
        self.latest(|it| matches!(it, Holding::Member | Holding::Remnant))
    }

    /// The copies whose committed writes differ from the latest intact copy.
    fn differing(&self) -> impl Iterator<Item = (MemberId, &HeldState)> {
        let whole = self.latest_whole().map(|(_, held)| (held.generation, held.head.trail()));
        self.held().filter(move |(_, held)| {
            held.holding == Holding::Differing
                || whole.as_ref().is_some_and(|(generation, trail)| {
                    held.generation == *generation && held.head.trail().contradicts(trail)
                })
        })
    }

    /// Whether a node has a differing copy of the current generation. Conflicts in older generations are already
    /// resolved.
    pub fn differs(&self, disk: DiskTag) -> bool {
        self.differing()
            .any(|(id, held)| id.disk() == disk && held.generation == self.group.generation)
    }

    /// The copies that an operator must choose from: the latest intact copy, any that differ from it, and a later but
    /// damaged one. Empty if one copy is clearly the best.
    pub fn offers(&self) -> Vec<CopyOffer> {
        let whole = self.latest_whole();
        let mut rivals: BTreeMap<_, _> = self.differing().collect();
        let is_later = |damaged: &HeldState| whole.is_some_and(|it| damaged.rank() > it.1.rank());
        rivals.extend(self.latest(|it| it == Holding::Damaged).filter(|it| is_later(it.1)));
        if rivals.is_empty() {
            return Vec::new();
        }
        let offer = |(id, held): (MemberId, &HeldState)| CopyOffer {
            disk: id.disk(),
            revision: held.head.revision,
            keys: held.head.keys,
            is_damaged: held.holding == Holding::Damaged,
        };
        whole.into_iter().chain(rivals).map(offer).collect()
    }

    /// Whether the current generation can still commit.
    pub fn health(&self) -> GroupHealth {
        if self.group.founding.is_none() || !self.silent().is_empty() {
            return GroupHealth::MayLive;
        }
        if self.reports.keys().any(|disk| self.differs(*disk)) {
            return GroupHealth::Disputed;
        }
        let mut health = GroupHealth::MayLive;
        for voters in self.members().voter_sets() {
            let lost: Vec<&MemberId> = voters.iter().filter(|id| self.is_lost(**id)).collect();
            let are_given_up = lost.iter().all(|id| !self.listed.contains(&id.disk()));
            let may_lose_writes = lost.len() * 2 > voters.len();
            if may_lose_writes && !self.offers().is_empty() {
                return GroupHealth::Disputed;
            }
            if may_lose_writes && !(are_given_up && self.is_loss_accepted) {
                return GroupHealth::LostWithWrites;
            }
            if lost.len() * 2 >= voters.len() {
                health = GroupHealth::Lost;
            }
        }
        health
    }

    /// Chooses the founders of a generation that has none yet. `None` while they can't be determined.
    pub fn founding(&self) -> Option<GroupFounding> {
        if self.group.founding.is_some() || !self.silent().is_empty() {
            return None;
        }
        let chosen = self.orders.chosen;
        let rank = |(id, held): &(MemberId, &HeldState)| {
            let is_chosen = chosen == Some((self.group.generation, id.disk()));
            (is_chosen, held.generation, held.holding != Holding::Damaged, held.last)
        };
        if let Some((founder, _)) = self.held().max_by_key(rank) {
            return Some(GroupFounding::FromRemnant(founder));
        }
        let ids = self.wanted.live_voters().map(|disk| self.report_of(disk).map(|it| it.id));
        let founders = ids.collect::<Option<BTreeSet<MemberId>>>()?;
        (!founders.is_empty()).then_some(GroupFounding::Empty(founders))
    }

    /// Chooses the founders of a new group among the replicas that are up, if those are a majority. No node can hold
    /// data of a group that was never founded. The other replicas join when they are back.
    pub fn founding_without(&self, is_down: impl Fn(DiskTag) -> bool) -> Option<GroupFounding> {
        let ExactGroup { generation, founding, .. } = &self.group;
        let is_new = *generation == 0 && founding.is_none() && self.held().next().is_none();
        let present = self.wanted.live_voters().filter(|disk| !is_down(*disk));
        let ids = present.map(|disk| self.report_of(disk).map(|it| it.id));
        let founders = ids.collect::<Option<BTreeSet<MemberId>>>()?;
        (is_new && 2 * founders.len() > self.wanted.voters.len())
            .then_some(GroupFounding::Empty(founders))
    }
}

#[cfg(test)]
mod tests {
    use super::super::steering::WantedVoter;
    use super::super::steering::tests::{disk, id, voting};
    use super::*;
    use starling_types::GroupId;

    /// A group whose voters are all running. Node `i` has a log of length `i`.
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
            is_loss_accepted: false,
            orders: GroupOrders::default(),
        }
    }

    fn retire(survey: &mut GroupSurvey, node: u128, holding: Holding) {
        let report = survey.reports.get_mut(&disk(node)).and_then(Option::as_mut).expect("a voter");
        report.id = MemberId::new(disk(node), 2);
        report.held.as_mut().expect("it has data").holding = holding;
    }

    #[test]
    fn down_nodes_are_not_lost_until_declared_dead() {
        let mut survey = survey(&[1, 2, 3]);
        survey.reports.retain(|node, _| *node == disk(1));
        assert_eq!(survey.health(), GroupHealth::MayLive);
        assert!(survey.loses_writes_without(&[disk(2), disk(3)].into()));
        assert!(!survey.loses_writes_without(&[disk(2), disk(4)].into()));
        survey.listed = [disk(1)].into();
        assert_eq!(survey.health(), GroupHealth::LostWithWrites);
        survey.is_loss_accepted = true;
        assert_eq!(survey.health(), GroupHealth::Lost);
    }

    #[test]
    fn losing_writes_with_a_majority_needs_an_operators_consent() {
        let mut three = survey(&[1, 2, 3]);
        retire(&mut three, 1, Holding::Remnant);
        assert_eq!((three.health(), three.agreed_members()), (GroupHealth::MayLive, None));
        retire(&mut three, 2, Holding::Damaged);
        assert_eq!(three.health(), GroupHealth::LostWithWrites);
        // With two voters, each has every committed write.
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
    fn an_operator_chooses_between_a_whole_copy_and_a_later_damaged_one() {
        let mut survey = survey(&[1, 2, 3]);
        retire(&mut survey, 2, Holding::Damaged);
        retire(&mut survey, 3, Holding::Damaged);
        assert_eq!(survey.health(), GroupHealth::Disputed);
        let offers: Vec<_> = survey.offers().iter().map(|it| (it.disk, it.is_damaged)).collect();
        assert_eq!(offers, [(disk(1), false), (disk(3), true)]);
        survey.group = survey.group.ended();
        survey.orders = GroupOrders { chosen: Some((1, disk(3))), least_revision: 0 };
        assert_eq!(survey.founding(), Some(GroupFounding::FromRemnant(MemberId::new(disk(3), 2))));
    }

    #[test]
    fn remnants_with_different_writes_wait_for_a_choice_even_if_a_loss_is_accepted() {
        let mut survey = survey(&[1, 2, 3]);
        for (node, salt) in [(1, 7), (2, 7), (3, 8)] {
            retire(&mut survey, node, Holding::Remnant);
            let report = survey.reports.get_mut(&disk(node)).and_then(Option::as_mut);
            let held = report.and_then(|it| it.held.as_mut()).expect("a remnant");
            held.head.era =
                Some(crate::exact::EraHead { salt, ended: vec![(0, 0)], ..<_>::default() });
        }
        survey.is_loss_accepted = true;
        assert_eq!(survey.health(), GroupHealth::Disputed);
        assert_eq!(survey.offers().len(), 3);
        survey.group = survey.group.ended();
        assert!((1..=3).all(|node| !survey.differs(disk(node))), "a choice ends the dispute");
    }

    #[test]
    fn a_membership_change_is_done_only_when_every_voter_has_stored_it() {
        let mut survey = survey(&[1, 2, 3]);
        assert_eq!(survey.agreed_members(), Some(&voting(&[1, 2, 3])));
        let late = survey.reports.get_mut(&disk(2)).and_then(Option::as_mut).expect("a voter");
        late.held.as_mut().expect("it has data").head.members.outgoing = voting(&[1, 2, 4]).voters;
        assert_eq!(survey.agreed_members(), None);
    }
}
