use std::collections::BTreeSet;

use proptest::prelude::{Just, Strategy, any, proptest};
use proptest::{prop_assert, prop_assert_eq, prop_oneof};
use smallvec::SmallVec;

use super::{Get, GetCommand, GetPlan, Mergeable, RepairMode, ReplicaAnswer, Want};
use crate::quorum::{Places, Quorum, ReplicaIndex, majority};

/// A naive stand-in for a record: the set of writes that it holds; merging is union.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Writes(BTreeSet<u8>);

impl Writes {
    fn of(writes: &[u8]) -> Self {
        Self(writes.iter().copied().collect())
    }
}

impl Mergeable for Writes {
    fn merge_in(&mut self, other: &Self) {
        self.0.extend(&other.0);
    }

    fn digest(&self) -> u64 {
        self.0.iter().fold(0, |bits, write| bits | 1 << write)
    }
}

fn plan(required: u8, n: u8, repair: RepairMode) -> GetPlan {
    let candidates = (0..n).map(ReplicaIndex).collect();
    let mended = SmallVec::from([Places::first(n)]);
    let groups = SmallVec::from([Quorum::of(required, n)]);
    GetPlan { groups, mended, places: n, candidates, digests: true, repair }
}

const fn r(index: u8) -> ReplicaIndex {
    ReplicaIndex(index)
}

fn start<D: Mergeable>(plan: GetPlan) -> (Get<D>, Vec<GetCommand>) {
    let mut get = Get::new(plan);
    let commands = get.begin();
    (get, commands)
}

#[test]
fn equal_replicas_cost_one_record_and_digests() {
    let (mut get, commands) = start(plan(2, 3, RepairMode::Blocking));
    let asks = [GetCommand::Ask(r(0), Want::Full), GetCommand::Ask(r(1), Want::Digest)];
    assert_eq!(commands, asks);
    assert_eq!(get.answered(r(1), ReplicaAnswer::Digest(Writes::of(&[3]).digest())), []);
    let done = get.answered(r(0), ReplicaAnswer::Full(Writes::of(&[3])));
    assert_eq!(done, [GetCommand::Finish]);
    let finished = get.finish();
    assert_eq!((finished.merged, finished.got), (Writes::of(&[3]), 2));
    assert!(finished.stale.is_empty());
}

#[test]
fn a_digest_mismatch_fetches_the_record_and_repairs_before_responding() {
    let (mut get, _) = start(plan(2, 3, RepairMode::Blocking));
    get.answered(r(0), ReplicaAnswer::Full(Writes::of(&[1])));
    let fetch = get.answered(r(1), ReplicaAnswer::Digest(Writes::of(&[1, 2]).digest()));
    assert_eq!(fetch, [GetCommand::Ask(r(1), Want::Full)]);
    let required_repairs = get.answered(r(1), ReplicaAnswer::Full(Writes::of(&[1, 2])));
    assert_eq!(required_repairs, [GetCommand::Repair(r(0))]);
    assert_eq!(get.repaired(r(0)), [GetCommand::Finish]);
    assert!(get.finish().stale.is_empty());
}

#[test]
fn a_repair_that_fails_goes_to_a_replica_that_was_not_asked() {
    let (mut get, _) = start(plan(2, 3, RepairMode::Blocking));
    get.answered(r(0), ReplicaAnswer::Full(Writes::of(&[1])));
    get.answered(r(1), ReplicaAnswer::Digest(Writes::of(&[1, 2]).digest()));
    get.answered(r(1), ReplicaAnswer::Full(Writes::of(&[1, 2])));
    assert_eq!(get.repair_failed(r(0)), [GetCommand::Repair(r(2))]);
    assert_eq!(get.failed(r(0)), [], "its answer to the read counted long ago");
    assert_eq!(get.repair_failed(r(2)), [GetCommand::Fail]);
}

#[test]
fn a_replica_that_rejects_its_repair_is_reported() {
    let (mut get, _) = start(plan(3, 3, RepairMode::Blocking));
    get.answered(r(0), ReplicaAnswer::Full(Writes::of(&[1, 2])));
    get.answered(r(1), ReplicaAnswer::Digest(Writes::of(&[1]).digest()));
    let fetch = get.answered(r(2), ReplicaAnswer::Digest(Writes::of(&[1]).digest()));
    assert_eq!(fetch, [GetCommand::Ask(r(1), Want::Full), GetCommand::Ask(r(2), Want::Full)]);
    get.answered(r(1), ReplicaAnswer::Full(Writes::of(&[1])));
    let required_repairs = get.answered(r(2), ReplicaAnswer::Full(Writes::of(&[1])));
    assert_eq!(required_repairs, [GetCommand::Repair(r(1)), GetCommand::Repair(r(2))]);
    assert_eq!(get.repair_failed(r(2)), []);
    assert_eq!(get.repaired(r(1)), [GetCommand::Finish], "two of three hold the merge");
    let finished = get.finish();
    assert_eq!(finished.unrepaired.as_slice(), [r(2)]);
    assert!(finished.stale.is_empty());
}

#[test]
fn a_slow_repair_is_hedged_to_another_replica() {
    let (mut get, _) = start(plan(2, 3, RepairMode::Blocking));
    get.answered(r(0), ReplicaAnswer::Full(Writes::of(&[1])));
    get.answered(r(1), ReplicaAnswer::Digest(Writes::of(&[1, 2]).digest()));
    get.answered(r(1), ReplicaAnswer::Full(Writes::of(&[1, 2])));
    assert_eq!(get.hedge(), [GetCommand::Repair(r(2))]);
    assert_eq!(get.repaired(r(2)), [GetCommand::Finish]);
}

#[test]
fn at_level_all_one_stale_replica_of_three_does_not_hold_up_the_answer() {
    let (mut get, _) = start(plan(3, 3, RepairMode::Blocking));
    let new = Writes::of(&[1, 2]);
    get.answered(r(1), ReplicaAnswer::Digest(new.digest()));
    get.answered(r(2), ReplicaAnswer::Digest(new.digest()));
    let fetch = get.answered(r(0), ReplicaAnswer::Full(Writes::of(&[1])));
    assert_eq!(fetch, [GetCommand::Ask(r(1), Want::Full), GetCommand::Ask(r(2), Want::Full)]);
    get.answered(r(1), ReplicaAnswer::Full(new.clone()));
    assert_eq!(get.answered(r(2), ReplicaAnswer::Full(new.clone())), [GetCommand::Finish]);
    let finished = get.finish();
    assert_eq!(finished.stale.as_slice(), [r(0)], "left to a repair after the answer");
    assert_eq!(finished.merged, new);
}

#[test]
fn a_failed_replica_is_replaced_and_the_read_fails_once_none_is_left() {
    let (mut get, _) = start::<Writes>(plan(2, 3, RepairMode::Blocking));
    assert_eq!(get.failed(r(0)), [GetCommand::Ask(r(2), Want::Full)]);
    assert_eq!(get.failed(r(2)), [GetCommand::Fail]);
    assert_eq!(get.failed(r(1)), [], "it is over");
}

#[test]
fn a_hedge_asks_for_the_record_while_none_has_come() {
    let (mut get, _) = start(plan(2, 3, RepairMode::Blocking));
    let held = Writes::of(&[5]);
    get.answered(r(1), ReplicaAnswer::Digest(held.digest()));
    assert_eq!(get.hedge(), [GetCommand::Ask(r(2), Want::Full)]);
    assert_eq!(get.failed(r(0)), [], "another record is on its way");
    assert_eq!(get.answered(r(2), ReplicaAnswer::Full(held)), [GetCommand::Finish]);
}

/// The plan of a read during a transition from replicas 0, 1, 2 to replicas 1, 2, 3.
fn changing(is_switched: bool) -> GetPlan {
    let mut new = Places::default();
    [r(1), r(2), r(3)].into_iter().for_each(|replica| new.insert(replica));
    let mut groups = SmallVec::from([Quorum::of(2, 3)]);
    if is_switched {
        groups.push(Quorum { members: new, required: 2 });
    }
    let mended = SmallVec::from([Places::first(3), new]);
    let candidates = (0..4).map(r).collect();
    GetPlan { groups, mended, places: 4, candidates, digests: true, repair: RepairMode::Blocking }
}

#[test]
fn before_the_switch_the_old_set_is_read_and_both_sets_are_repaired() {
    let (mut get, commands) = start(changing(false));
    assert_eq!(commands.len(), 2, "two of the old set");
    get.answered(r(0), ReplicaAnswer::Full(Writes::of(&[1])));
    get.answered(r(1), ReplicaAnswer::Digest(Writes::of(&[]).digest()));
    let required_repairs = get.answered(r(1), ReplicaAnswer::Full(Writes::of(&[])));
    assert_eq!(required_repairs, [GetCommand::Repair(r(1)), GetCommand::Repair(r(2))]);
    assert_eq!(get.repaired(r(1)), [], "the old set has it, the new one not yet");
    assert_eq!(get.repaired(r(2)), [GetCommand::Finish]);
}

#[test]
fn after_the_switch_both_sets_are_read() {
    let (mut get, commands) = start(changing(true));
    let asked = [(0, Want::Full), (1, Want::Digest), (2, Want::Digest)];
    assert_eq!(commands, asked.map(|(i, want)| GetCommand::Ask(r(i), want)));
    let held = Writes::of(&[7]);
    get.answered(r(1), ReplicaAnswer::Digest(held.digest()));
    assert_eq!(
        get.answered(r(0), ReplicaAnswer::Full(held.clone())),
        [],
        "one response is not a quorum of the new set"
    );
    assert_eq!(get.answered(r(2), ReplicaAnswer::Digest(held.digest())), [GetCommand::Finish]);
}

#[test]
fn a_read_below_a_majority_does_not_wait_for_repairs() {
    let mut plan = plan(1, 3, RepairMode::Blocking);
    plan.candidates = SmallVec::from([r(2), r(0), r(1)]);
    let (mut get, commands) = start(plan);
    assert_eq!(commands, [GetCommand::Ask(r(2), Want::Full)]);
    assert_eq!(get.answered(r(2), ReplicaAnswer::Full(Writes::of(&[]))), [GetCommand::Finish]);
}

#[derive(Clone, Copy, Debug)]
enum Luck {
    Answers,
    Fails,
    Slow,
}

fn luck() -> impl Strategy<Value = Luck> {
    prop_oneof![4 => Just(Luck::Answers), 1 => Just(Luck::Fails), 1 => Just(Luck::Slow)]
}

proptest! {
    /// A read terminates under any failures and any order of responses. A successful read includes all writes of
    /// `required` replicas, and a majority holds its result if the plan promises that.
    #[test]
    fn a_read_ends_and_shows_all_that_its_replicas_held(
        n in 1u8..=5,
        level in 1u8..=5,
        held in proptest::collection::vec(proptest::collection::btree_set(0u8..6, 0..4), 5),
        lucks in proptest::collection::vec(luck(), 64),
        order in proptest::collection::vec(any::<u16>(), 64),
        blocking in any::<bool>(),
        digests in any::<bool>(),
    ) {
        let required = level.min(n);
        let repair = if blocking { RepairMode::Blocking } else { RepairMode::Async };
        let mut store: Vec<Writes> = held.into_iter().map(Writes).collect();
        store.truncate(n as usize);
        let before = store.clone();
        let mut plan = plan(required, n, repair);
        plan.digests = digests;
        let (mut get, mut pending) = start(plan);
        let mut answered = BTreeSet::new();
        let mut steps = 0;
        let outcome = loop {
            prop_assert!(steps < 64 && !pending.is_empty(), "it hangs");
            let command = pending.remove(order[steps] as usize % pending.len());
            let luck = lucks[steps];
            steps += 1;
            let next = match (command, luck) {
                (GetCommand::Finish, _) => break true,
                (GetCommand::Fail, _) => break false,
                (GetCommand::Ask(replica, _), Luck::Fails) => get.failed(replica),
                (GetCommand::Repair(replica), Luck::Fails) => get.repair_failed(replica),
                (ask @ GetCommand::Ask(..), Luck::Slow) => {
                    pending.push(ask);
                    get.hedge()
                }
                (GetCommand::Ask(replica, want), Luck::Answers) => {
                    answered.insert(replica.index());
                    let held = store[replica.index()].clone();
                    get.answered(replica, match want {
                        Want::Full => ReplicaAnswer::Full(held),
                        Want::Digest => ReplicaAnswer::Digest(held.digest()),
                    })
                }
                (GetCommand::Repair(replica), _) => {
                    store[replica.index()] = get.merged().expect("repairs follow a merge").clone();
                    get.repaired(replica)
                }
            };
            pending.extend(next);
        };
        if outcome {
            let finished = get.finish();
            let shown = |i: &usize| before[*i].0.is_subset(&finished.merged.0);
            let counted = answered.iter().filter(|i| shown(i)).count();
            prop_assert!(counted >= required as usize, "fewer than R replicas are in the merge");
            prop_assert_eq!(finished.got >= required, true);
            if blocking && required >= majority(n) {
                let stands = store.iter().filter(|held| **held == finished.merged).count();
                prop_assert!(stands >= majority(n) as usize, "the merge stands on {stands} of {n}");
            }
        }
    }
}
