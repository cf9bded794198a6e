use proptest::prelude::*;

use super::PreReadCommand::{AskForHeads, AskForTurn, LeaveBusyKey, Refuse};
use super::*;
use crate::causality::{Content, Context, New};
use starling_types::{ActorId, HlcStamp};

const A: ReplicaIndex = ReplicaIndex(0);
const B: ReplicaIndex = ReplicaIndex(1);
const C: ReplicaIndex = ReplicaIndex(2);
const D: ReplicaIndex = ReplicaIndex(3);

#[derive(Default)]
struct Replicas {
    n: u8,
    sick: Vec<ReplicaIndex>,
    with_unsent: Vec<ReplicaIndex>,
    has_stand_ins: bool,
}

impl KnownReplicas for Replicas {
    fn is_healthy(&self, replica: ReplicaIndex) -> bool {
        !self.sick.contains(&replica)
    }

    fn candidates(&self) -> SmallVec<ReplicaIndex, 5> {
        let mut all: SmallVec<ReplicaIndex, 5> = (0..self.n).map(ReplicaIndex).collect();
        all.sort_by_key(|replica| !self.is_healthy(*replica));
        all
    }

    fn has_unsent_message(&self, replica: ReplicaIndex) -> bool {
        self.with_unsent.contains(&replica)
    }

    fn has_stand_ins(&self) -> bool {
        self.has_stand_ins
    }
}

fn healthy(n: u8) -> Replicas {
    Replicas { n, ..Replicas::default() }
}

/// A plan for two of three replicas.
fn plan(minter: ReplicaIndex, turn: TurnSource) -> PreReadPlan {
    let quorums = [Quorum::of(2, 3)].into_iter().collect();
    PreReadPlan { quorums, minter, counts_own_record: true, turn }
}

fn begun(plan: PreReadPlan, replicas: &Replicas) -> (PreRead, Vec<PreReadCommand>) {
    let mut read = PreRead::new(plan, ReadHeads::default());
    let mut commands = read.begin(replicas).to_vec();
    commands.extend(read.proceed(replicas));
    (read, commands)
}

fn answer(
    read: &mut PreRead,
    from: ReplicaIndex,
    answer: PreReadAnswer,
    replicas: &Replicas,
) -> Vec<PreReadCommand> {
    let mut commands = read.answered(from, answer, replicas).to_vec();
    commands.extend(read.proceed(replicas));
    commands
}

fn written_by(actor: u64) -> Record {
    let mut record = Record::absent();
    let new = New::from(Content::Tombstone);
    record.update(&Context::empty(), new, HlcStamp::default(), ActorId::new(actor), 0);
    record
}

fn heads(actor: u64) -> Option<Summary> {
    Some(Summary::from(&written_by(actor)))
}

fn probed_at(replica: ReplicaIndex) -> ReadHeads {
    let mut probed = ReadHeads { is_probed: true, ..ReadHeads::default() };
    probed.add(replica, heads(1).unwrap());
    probed
}

#[test]
fn the_heads_that_come_with_a_turn_complete_a_quorum() {
    let replicas = healthy(3);
    let (mut read, commands) = begun(plan(C, TurnSource::FirstReplica), &replicas);
    assert_eq!(commands, [AskForTurn(A)]);
    assert!(read.is_waiting() && read.awaits_giver());
    assert_eq!(answer(&mut read, A, PreReadAnswer::TurnGiven(heads(1)), &replicas), []);
    assert!(!read.is_waiting() && read.has_met_level());
    assert_eq!(read.giver(), Some(A));
    assert_eq!(read.into_heads().merged, heads(1));
}

#[test]
fn no_heads_are_read_before_the_minters_own_turn() {
    let replicas = healthy(3);
    for plan in [plan(A, TurnSource::FirstReplica), plan(B, TurnSource::Minter)] {
        let other = if plan.minter == A { B } else { A };
        let (mut read, commands) = begun(plan, &replicas);
        assert!(commands.is_empty() && read.is_own_turn_due());
        read.settle_own_turn(true);
        assert_eq!(read.proceed(&replicas)[..], [AskForHeads(other)]);
    }
}

#[test]
fn a_write_without_turn_or_read_asks_nobody() {
    let plan = PreReadPlan { quorums: SmallVec::new(), ..plan(C, TurnSource::Nowhere) };
    let (read, commands) = begun(plan, &healthy(3));
    assert!(commands.is_empty() && !read.is_waiting() && read.has_met_level());
}

#[test]
fn the_turn_passes_from_failing_replicas_to_the_minter() {
    let replicas = healthy(3);
    let (mut read, _) = begun(plan(C, TurnSource::FirstReplica), &replicas);
    assert_eq!(answer(&mut read, A, PreReadAnswer::DiskFull, &replicas), [AskForTurn(B)]);
    assert!(read.takes_more_writes());
    assert_eq!(answer(&mut read, B, PreReadAnswer::Failed, &replicas), []);
    assert!(read.is_own_turn_due() && !read.takes_more_writes());
}

#[test]
fn a_silent_giver_is_passed_only_once_it_is_unhealthy() {
    let mut replicas = healthy(3);
    let (mut read, _) = begun(plan(C, TurnSource::FirstReplica), &replicas);
    assert!(read.heard_nothing(true, &replicas).is_empty());
    replicas.sick.push(A);
    assert_eq!(read.heard_nothing(false, &replicas)[..], [AskForTurn(B)]);
    answer(&mut read, A, PreReadAnswer::TurnGiven(heads(1)), &replicas);
    assert!(read.awaits_giver() && !read.has_met_level(), "the late turn does not count");
}

#[test]
fn a_write_leaves_if_the_turn_is_taken_or_refused() {
    let replicas = healthy(3);
    for (refusal, command) in
        [(PreReadAnswer::TurnTaken, LeaveBusyKey), (PreReadAnswer::TurnRefused, Refuse)]
    {
        let (mut read, _) = begun(plan(C, TurnSource::FirstReplica), &replicas);
        assert_eq!(answer(&mut read, A, refusal, &replicas), [command]);
        read.leave();
        assert!(read.proceed(&replicas).is_empty());
        assert!(!read.is_waiting() && !read.takes_more_writes());
    }
}

#[test]
fn another_replica_is_read_in_place_of_a_failed_or_silent_one() {
    let replicas = healthy(3);
    let (mut read, commands) = begun(plan(A, TurnSource::Nowhere), &replicas);
    assert_eq!(commands, [AskForHeads(B)]);
    assert_eq!(answer(&mut read, B, PreReadAnswer::Failed, &replicas), [AskForHeads(C)]);
    answer(&mut read, C, PreReadAnswer::Heads(None), &replicas);
    assert!(!read.is_waiting() && !read.has_met_level());

    let (mut read, _) = begun(plan(A, TurnSource::Nowhere), &replicas);
    assert!(read.awaits_heads() && read.heard_nothing(false, &replicas).is_empty());
    assert_eq!(read.heard_nothing(true, &replicas)[..], [AskForHeads(C)]);
    answer(&mut read, C, PreReadAnswer::Heads(heads(1)), &replicas);
    assert!(!read.is_waiting() && read.has_met_level());
}

#[test]
fn a_healthy_replica_that_gets_a_message_anyway_is_preferred() {
    let mut replicas = Replicas { with_unsent: vec![C], ..healthy(3) };
    assert_eq!(begun(plan(A, TurnSource::Nowhere), &replicas).1, [AskForHeads(C)]);
    replicas.sick.push(C);
    assert_eq!(begun(plan(A, TurnSource::Nowhere), &replicas).1, [AskForHeads(B)]);
}

#[test]
fn a_transition_needs_the_level_in_both_sets() {
    let mut plan = plan(A, TurnSource::Nowhere);
    let mut members = Places::default();
    [A, C, D].into_iter().for_each(|replica| members.insert(replica));
    plan.quorums.push(Quorum { members, required: 2 });
    assert_eq!(begun(plan, &healthy(4)).1, [AskForHeads(B), AskForHeads(C)]);
}

#[test]
fn a_read_with_fallbacks_is_left_to_the_read_driver() {
    let replicas = Replicas { has_stand_ins: true, ..healthy(3) };
    let (read, commands) = begun(plan(A, TurnSource::Nowhere), &replicas);
    assert!(commands.is_empty() && !read.is_waiting() && !read.has_met_level());
}

#[test]
fn further_writes_share_only_a_read_that_begins_after_them() {
    let replicas = healthy(3);
    let (mut read, _) = begun(plan(C, TurnSource::FirstReplica), &replicas);
    read.answered(A, PreReadAnswer::TurnGiven(heads(1)), &replicas);
    assert!(read.takes_more_writes());
    read.took_more_writes();
    assert_eq!(read.proceed(&replicas)[..], [AskForHeads(A)]);
    assert!(!read.takes_more_writes());
    assert_eq!(read.heads().merged, heads(1), "those versions are still replaced");
}

#[test]
fn probed_heads_spare_the_read_until_they_are_forgotten() {
    let replicas = healthy(3);
    let mut read = PreRead::new(plan(A, TurnSource::Nowhere), probed_at(C));
    assert!(read.proceed(&replicas).is_empty() && read.has_met_level());
    read.forget_probe();
    assert_eq!(read.proceed(&replicas)[..], [AskForHeads(B)]);
    assert_eq!(read.heads().merged, None);
}

#[test]
fn probed_heads_only_confirm_the_minters_record() {
    let probed = probed_at(C);
    assert!(!probed.is_probe_ahead_of(&written_by(1)));
    assert!(probed.is_probe_ahead_of(&written_by(2)));
    assert!(!ReadHeads { is_probed: false, ..probed }.is_probe_ahead_of(&written_by(2)));
}

proptest! {
    #[test]
    fn the_level_is_met_exactly_if_enough_replicas_work(
        works in prop::collection::vec(any::<bool>(), 1..6),
        minter in 0..5_u8,
        required in 0..5_u8,
        counts_own_record: bool,
    ) {
        let n = works.len() as u8;
        let minter = ReplicaIndex(minter % n);
        let required = required % n + 1;
        let quorums = [Quorum::of(required, n)].into_iter().collect();
        let replicas = healthy(n);
        let plan = PreReadPlan { quorums, minter, counts_own_record, turn: TurnSource::FirstReplica };
        let (mut read, mut open) = begun(plan, &replicas);
        let mut asked = Vec::new();
        while read.is_waiting() {
            if read.is_own_turn_due() {
                read.settle_own_turn(true);
                open.extend(read.proceed(&replicas));
                continue;
            }
            let command = open.pop().unwrap();
            prop_assert!(!asked.contains(&command));
            asked.push(command);
            let (replica, mut response) = match command {
                AskForTurn(replica) => (replica, PreReadAnswer::TurnGiven(heads(1))),
                AskForHeads(replica) => (replica, PreReadAnswer::Heads(heads(1))),
                LeaveBusyKey | Refuse => unreachable!(),
            };
            if !works[replica.index()] {
                response = PreReadAnswer::Failed;
            }
            open.extend(answer(&mut read, replica, response, &replicas));
        }
        let counts = |at: &usize| works[*at] || (counts_own_record && *at == minter.index());
        let able = (0..works.len()).filter(counts).count();
        prop_assert_eq!(read.has_met_level(), able >= usize::from(required));
    }
}
