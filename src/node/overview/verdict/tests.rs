//! One test for each entry of `SITUATIONS`, and tests for secondary findings.

use super::{
    Away, Change, CopiesLeft, ExpiredBytes, ExpiringToken, Facts, GroupFacts, PullFacts, SickNode,
    verdict,
};
use crate::view::{Severity, VerdictView};
use starling_peer::messages::{Resource, StartStage};
use starling_protocol::pull::{Contact, LinkNote, PullNote, PullTrouble};
use starling_types::{Bucket, NodeId, SiteName, TokenId};

fn ids(numbers: impl IntoIterator<Item = u32>) -> Vec<NodeId> {
    numbers.into_iter().map(|i| NodeId::new(&format!("node-{i}")).expect("valid")).collect()
}

/// A healthy cluster of `nodes` nodes, as node-1 sees it.
fn well(nodes: u32) -> Facts {
    let copies = CopiesLeft { partitions: 1_024, fewest: (3, 3), ..CopiesLeft::default() };
    let elsewhere = ids(2..=nodes).iter().map(|id| format!("{id} (host:7070)")).collect();
    Facts { this: ids([1]).pop(), nodes: ids(1..=nodes), elsewhere, copies, ..Facts::default() }
}

fn down(numbers: impl IntoIterator<Item = u32>) -> Vec<Away> {
    ids(numbers).into_iter().map(|node| Away { node, seconds: Some(180) }).collect()
}

fn change(joining: impl IntoIterator<Item = u32>) -> Change {
    Change {
        joining: ids(joining),
        partitions_done: 12,
        partitions_total: 256,
        bytes_moved: 3_000_000,
        eta_seconds: Some(9),
        ..Change::default()
    }
}

#[track_caller]
fn check(facts: &Facts, severity: Severity, code: &str, sentence: &str) -> VerdictView {
    let verdict = verdict(facts);
    assert_eq!(verdict.sentence, sentence);
    assert_eq!((verdict.severity, &*verdict.code), (severity, code));
    assert!(!verdict.why.is_empty() && !verdict.why.ends_with(' '), "{verdict:?}");
    let is_safe = sentence.starts_with("All data is safe.");
    assert!(!(is_safe && severity == Severity::Bad), "{verdict:?}");
    verdict
}

/// A cluster in which the nodes in `away` are down, and some partitions have one copy left.
fn without_quorum(nodes: u32, away: impl IntoIterator<Item = u32>, rescuers: &[u32]) -> Facts {
    let mut facts = Facts { down: down(away), ..well(nodes) };
    facts.copies.without_quorum = 300;
    facts.copies.fewest = (1, 3);
    facts.copies.rescuers = ids(rescuers.iter().copied());
    facts
}

#[test]
fn all_is_well() {
    let view = check(&well(3), Severity::Ok, "healthy", "All data is safe. Nothing to do.");
    assert_eq!(view.why, "Every partition has all its 3 copies, on 3 nodes.");
    assert!(view.advice.is_empty() && view.also.is_empty());
}

#[test]
fn the_verdict_gives_a_command_that_removes_lost_nodes() {
    for emptied in [Vec::new(), ids([2, 3])] {
        let facts = Facts { given_up: ids([2, 3]), emptied, ..without_quorum(3, [], &[]) };
        let sentence = "Data is at risk. Replace the nodes that are lost.";
        let view = check(&facts, Severity::Bad, "no-quorum", sentence);
        let commands = Vec::from_iter(view.advice.iter().map(|it| it.command.as_deref()));
        assert_eq!(commands, [Some("starling cluster apply --accept-loss --yes --wait")]);
    }
}

#[test]
fn nodes_that_lost_their_disks_are_replaced_by_one_command() {
    let facts = Facts { emptied: ids([1, 2]), ..without_quorum(5, [], &[]) };
    let sentence = "Data is at risk. Refill node-1 and node-2 from the other nodes.";
    let view = check(&facts, Severity::Bad, "no-quorum", sentence);
    let places = "--replace node-1=node-1 --replace node-2=node-2";
    let command = format!("starling cluster apply {places} --accept-loss --yes");
    assert!(view.advice[0].text.contains("not mounted"), "{view:?}");
    assert_eq!(view.advice[1].command.as_deref(), Some(&*command));
    assert!(view.also.is_empty(), "{view:?}");
    let facts = Facts { emptied: ids([1, 2]), ..well(5) };
    let view = verdict(&facts);
    let sentence =
        "All data is safe. Give node-1 and node-2 back their places: their disks were lost.";
    assert_eq!(view.sentence, sentence);
    let command = format!("starling cluster apply {places} --yes");
    assert_eq!(view.advice[0].command.as_deref(), Some(&*command));
}

#[test]
fn a_node_that_rejects_context_tokens_of_another_is_reported() {
    let [one, other] = [1, 3].map(|i| ids([i]).remove(0));
    let view = verdict(&Facts { at_odds: Some((one, other)), ..well(3) });
    assert!(view.also[0].starts_with("node-3 refuses the contexts that clients have from node-1"));
}

#[test]
fn a_starting_node_gives_an_unknown_verdict() {
    let unready = Some("waiting to hear from node-2".into());
    let facts = Facts { unready, suspects: ids([2]), ..well(3) };
    let sentence = "Not known. node-1 is starting: open another node.";
    let view = check(&facts, Severity::Unknown, "not-ready", sentence);
    assert_eq!(view.advice[0].text, "node-2 (host:7070), node-3 (host:7070).");
    assert!(view.also.is_empty(), "{view:?}");
}

#[test]
fn a_node_that_sees_no_majority_may_be_cut_off_itself() {
    let facts = without_quorum(5, [2, 3, 4, 5], &[]);
    let sentence = "Data can't be reached. node-1 sees 1 of 5 nodes: is it cut off?";
    let view = check(&facts, Severity::Bad, "cut-off", sentence);
    assert!(view.advice[0].text.contains("repair the network of node-1"), "{view:?}");
    assert!(view.also.is_empty(), "{view:?}");
    let sentence = "Data can't be reached. node-1 sees 1 of 3 nodes: is it cut off?";
    check(&without_quorum(3, [2, 3], &[2, 3]), Severity::Bad, "cut-off", sentence);
}

#[test]
fn data_without_a_quorum_is_at_risk() {
    let code = "no-quorum";
    let sentence = "Data is at risk. Start node-2 or node-4 now.";
    let view = check(&without_quorum(5, [2, 4], &[2, 4]), Severity::Bad, code, sentence);
    assert!(view.why.contains("29 % of the partitions"), "{view:?}");
    assert!(view.why.contains("node-4 has been down for 3 min."), "{view:?}");
    let commands = view.advice.iter().filter(|advice| advice.command.is_some());
    assert_eq!(commands.count(), 0, "never rebuild or replace first: {view:?}");
    // No single node restores all quorums.
    let sentence = "Data is at risk. Start node-2, node-4 and node-5 now.";
    check(&without_quorum(9, [2, 4, 5], &[]), Severity::Bad, code, sentence);
    // Two of three nodes have lost data.
    let facts = Facts { filling: ids([2, 3]), ..without_quorum(3, [], &[]) };
    let sentence = "Data is at risk. node-2 and node-3 must be filled first: stop no node.";
    check(&facts, Severity::Bad, code, sentence);
}

#[test]
fn a_transition_that_blocks_writes_is_reported() {
    let stuck = Change { waits_for: ids([2]), ..change([2, 3]) };
    let mut facts = Facts { change: Some(stuck), ..well(1) };
    facts.copies.blocked = 7;
    let sentence = "Writes are refused. The transition waits for node-2: start it, or abort.";
    let view = check(&facts, Severity::Bad, "writes-blocked", sentence);
    assert_eq!(view.advice[0].command.as_deref(), Some("starling cluster abort"));
}

#[test]
fn damaged_keys_without_another_copy_are_at_risk() {
    let facts = Facts { damaged_keys: 5, lost_keys: 3, ..well(3) };
    let sentence = "Data is at risk. 3 keys have no undamaged copy.";
    check(&facts, Severity::Bad, "damaged-keys", sentence);
    let facts = Facts { damaged_keys: 1, ..well(3) };
    check(&facts, Severity::Ok, "healthy", "All data is safe. Nothing to do.");
    let facts = Facts { down: down([3]), ..facts };
    let sentence = "Data is at risk. 1 key is damaged: start node-3.";
    let view = check(&facts, Severity::Bad, "damaged-keys", sentence);
    assert!(view.advice[0].text.contains("node-3"), "{view:?}");
}

#[test]
fn an_alarm_refers_the_operator_to_the_log() {
    let alarms = vec![(ids([3]).remove(0), vec!["corrupt-record".into(), "wrong-tree".into()])];
    let sentence = "Data may be at risk. node-3 raised an alarm.";
    let view = check(&Facts { alarms, ..well(3) }, Severity::Warn, "alarm", sentence);
    assert_eq!(view.why, "node-3: corrupt-record, wrong-tree.");
}

#[test]
fn a_disk_that_takes_no_writes_is_named() {
    let code = "writes-refused";
    let sentence = "All data is safe. node-3 refuses writes: free its disk.";
    check(&Facts { full: ids([3]), ..well(3) }, Severity::Warn, code, sentence);
    let sentence = "All data is safe. node-2 and node-3 refuse writes: look at their disks.";
    check(&Facts { failing: ids([2, 3]), ..well(3) }, Severity::Warn, code, sentence);
    let mut facts = Facts { full: ids([2, 3]), ..well(3) };
    facts.copies.unwritable = 1_024;
    let sentence = "Writes are refused. Free the disks of node-2 and node-3.";
    let view = check(&facts, Severity::Bad, code, sentence);
    assert!(view.why.contains("1024 partitions") && view.also.is_empty(), "{view:?}");
}

#[test]
fn the_advice_for_a_full_disk_says_what_expired_values_wait_for() {
    let cache = ExpiredBytes {
        bucket: Bucket::new("cache").expect("valid"),
        bytes: 2_000_000_000,
        sites: Vec::new(),
        has_documents: false,
        may_hurry: true,
    };
    let advice = |facts: Facts, expired: &ExpiredBytes| {
        let facts = Facts { expired: Some(expired.clone()), ..facts };
        format!("{:?}", verdict(&facts))
    };
    let full = Facts { full: ids([3]), ..well(3) };
    let text = advice(full.clone(), &cache);
    assert!(text.contains("2.0 GB in bucket cache, and are freed within minutes."), "{text}");
    assert!(text.contains("bucket clear cache"), "{text}");

    let sites = vec![SiteName::new("nyc").expect("valid")];
    let shared = ExpiredBytes { sites, may_hurry: false, ..cache.clone() };
    let text = advice(
        Facts { down: down([2]), wrong_clocks: vec![(ids([1]).remove(0), -60_000)], ..full },
        &shared,
    );
    for part in [
        "clock of node-1.",
        "after gc_grace",
        "waits for node-2",
        "all nodes at nyc",
        "here and at nyc",
    ] {
        assert!(text.contains(part), "{text}");
    }
    let text = advice(Facts { failing: ids([3]), ..well(3) }, &cache);
    assert!(!text.contains("cache"), "{text}");
}

#[test]
fn a_restart_is_advised_for_a_down_node() {
    let mut facts = Facts { down: down([4]), ..well(5) };
    facts.copies.fewest = (2, 3);
    let sentence = "All data is safe. Start node-4 again.";
    let view = check(&facts, Severity::Warn, "node-down", sentence);
    assert!(view.why.contains("at least 2 of its 3 copies"), "{view:?}");
    let replace = "starling cluster apply --replace node-4=NEW --dead node-4 --yes";
    assert_eq!(view.advice[2].command.as_deref(), Some(replace));
    // The transition waits for that node as well.
    let stuck = Change { waits_for: ids([4]), ..change([6]) };
    let view = verdict(&Facts { change: Some(stuck), ..facts });
    assert_eq!(view.also, ["The transition waits for node-4."]);
}

#[test]
fn a_second_node_of_the_same_name_is_no_reason_to_replace_the_first() {
    let sentence =
        "All data is safe. A second node calls itself node-1: start it with an --id of its own.";
    let facts = Facts { namesakes: ids([1]), ..well(3) };
    let view = check(&facts, Severity::Warn, "same-name", sentence);
    assert!(view.advice.is_empty(), "{view:?}");
}

#[test]
fn no_restart_is_advised_for_a_running_node() {
    let down = || Facts { down: vec![Away { node: ids([3]).remove(0), seconds: None }], ..well(3) };
    let moved = Facts { moved: vec![(ids([3]).remove(0), "10.0.0.9:7071".into())], ..down() };
    let sentence = "All data is safe. node-3 runs at 10.0.0.9:7071, and is not reached there: check the network.";
    assert!(check(&moved, Severity::Warn, "node-moved", sentence).also.is_empty());
    let sentence =
        "All data is safe. node-3 runs on an older copy of its data: keep all other nodes running.";
    let restored = Facts { restored: ids([3]), ..down() };
    assert!(check(&restored, Severity::Warn, "node-restored", sentence).also.is_empty());
}

#[test]
fn replacement_is_advised_for_a_lost_node() {
    let sentence = "All data is safe. Give node-4 back its place: its disk was lost.";
    let view =
        check(&Facts { emptied: ids([4]), ..well(5) }, Severity::Warn, "node-lost", sentence);
    let command = "starling cluster apply --replace node-4=node-4 --yes";
    assert_eq!(view.advice[0].command.as_deref(), Some(command));
    let sentence = "All data is safe. Remove node-4 and node-5: they are lost.";
    check(&Facts { given_up: ids([4, 5]), ..well(3) }, Severity::Warn, "node-lost", sentence);
}

#[test]
fn a_stuck_transition_names_the_blocking_node() {
    let mut stuck = Change { waits_for: ids([6]), ..change([6]) };
    let sentence = "All data is safe. The transition waits for node-6.";
    for (is_ending, command) in
        [(false, "starling cluster abort"), (true, "starling cluster apply --dead node-6 --yes")]
    {
        stuck.is_ending = is_ending;
        let facts = Facts { change: Some(stuck.clone()), ..well(5) };
        let view = check(&facts, Severity::Warn, "change-stuck", sentence);
        assert_eq!(view.advice[1].command.as_deref(), Some(command));
        assert!(view.also.is_empty(), "{view:?}");
    }
}

#[test]
fn an_abort_is_advised_only_if_the_dead_node_is_the_only_one_that_joins() {
    let command = |facts: &Facts| verdict(facts).advice.pop().unwrap().command.unwrap();
    let waiting = |node: u32, joining: &[u32]| Facts {
        change: Some(Change { waits_for: ids([node]), ..change(joining.iter().copied()) }),
        ..well(5)
    };
    let source = Facts { down: down([4]), ..waiting(4, &[6]) };
    assert_eq!(command(&source), "starling cluster apply --dead node-4 --yes");
    assert_eq!(command(&waiting(6, &[6, 7])), "starling cluster apply --dead node-6 --yes");
    assert_eq!(command(&waiting(6, &[6])), "starling cluster abort");
}

#[test]
fn no_other_node_may_stop_while_one_is_refilled() {
    let mut facts = Facts { filling: ids([4]), change: Some(change([4])), ..well(5) };
    facts.copies.fewest = (2, 3);
    let sentence = "All data is safe. node-4 is being filled: stop no other node.";
    let view = check(&facts, Severity::Warn, "node-filling", sentence);
    assert!(view.why.contains("12 of 256 partitions"), "{view:?}");
    assert!(view.also.is_empty(), "{view:?}");
}

#[test]
fn the_verdict_warns_only_against_the_stops_of_needed_nodes() {
    let filling = |may_stop| Facts { filling: ids([4]), may_stop, ..well(5) };
    let sentence = "All data is safe. node-4 is being filled: keep node-1 and node-2 running.";
    check(&filling(ids(3..=5)), Severity::Warn, "node-filling", sentence);
    let sentence = "All data is safe. node-4 is being filled.";
    check(&filling(ids(1..=5)), Severity::Warn, "node-filling", sentence);
}

#[test]
fn a_running_transition_needs_no_action() {
    let code = "change-running";
    let facts = Facts { change: Some(change([6])), ..well(5) };
    let sentence = "All data is safe. node-6 is joining, nothing to do.";
    let view = check(&facts, Severity::Info, code, sentence);
    assert!(
        view.why.contains("12 of 256 partitions are copied (3.0 MB), about 9 s to go."),
        "{view:?}"
    );
    let leaving = Change { leaving: ids([2, 3]), ..change([]) };
    let facts = Facts { change: Some(leaving), ..well(5) };
    let sentence = "All data is safe. node-2 and node-3 are leaving, nothing to do.";
    check(&facts, Severity::Info, code, sentence);
    let facts = Facts { change: Some(change([])), ..well(5) };
    let sentence = "All data is safe. Data is moving, nothing to do.";
    check(&facts, Severity::Info, code, sentence);
    let facts = Facts { change: Some(Change { is_comparing: true, ..change([]) }), ..well(5) };
    assert!(check(&facts, Severity::Info, code, sentence).why.starts_with("The data is copied."));
    let ending = Change { is_ending: true, ..change([]) };
    let facts = Facts { change: Some(ending), ..well(5) };
    let sentence = "All data is safe. A transition is ending, nothing to do.";
    check(&facts, Severity::Info, code, sentence);
}

#[test]
fn too_few_copies_are_reported_together_with_any_other_finding() {
    let mut facts = Facts { has_too_few_places: true, nodes_lacking: 2, ..well(1) };
    facts.copies.fewest = (1, 3);
    let sentence = "Too few copies. Add 2 more nodes.";
    check(&facts, Severity::Warn, "too-few-nodes", sentence);
    facts = Facts { nodes_lacking: 1, change: Some(change([2])), ..facts };
    let sentence = "Too few copies. node-2 is joining, nothing to do.";
    let view = check(&facts, Severity::Info, "change-running", sentence);
    assert_eq!(view.also, ["Add 1 more node."]);
}

#[test]
fn nodes_that_do_not_compare_may_differ() {
    let pair = |one, other| (ids([one]).remove(0), ids([other]).remove(0));
    let uncompared = vec![pair(1, 3), pair(2, 3)];
    let sentence = "Copies may differ. node-1 can't compare with node-3.";
    let facts = Facts { uncompared, ..well(3) };
    let view = check(&facts, Severity::Warn, "not-compared", sentence);
    assert!(view.why.ends_with("The same applies to 1 more pair."), "{view:?}");
}

#[test]
fn expired_certificates_are_reported_instead_of_down_nodes() {
    let ending = |ends: &[(u32, i64)]| -> Vec<(NodeId, i64)> {
        ends.iter().map(|(node, seconds)| (ids([*node]).remove(0), *seconds)).collect()
    };
    let day = 86_400;
    let facts = Facts { certificates: ending(&[(1, 20 * day), (3, 9 * day)]), ..well(3) };
    let sentence = "All data is safe. Renew the certificate of node-3: it expires in 9 days.";
    check(&facts, Severity::Warn, "certificate-expires", sentence);
    // node-3 runs, but the others can't connect to it.
    let expired = ending(&[(3, -day), (1, day)]);
    let facts = Facts { certificates: expired, down: down([3]), ..well(3) };
    let sentence = "All data is safe. Renew the certificate of node-3: it has expired.";
    let view = check(&facts, Severity::Warn, "certificate-expired", sentence);
    assert_eq!(view.also, ["Renew the certificate of node-1: it expires in 24 h."]);
    // All certificates were issued on the same day.
    let certificates = ending(&[(1, 0), (2, 0), (3, 0)]);
    let facts = Facts { certificates, ..without_quorum(3, [2, 3], &[2, 3]) };
    let sentence = "Data can't be reached. Renew the certificates of node-1, node-2 and node-3: they have expired.";
    let view = check(&facts, Severity::Bad, "certificate-expired", sentence);
    assert!(view.also.is_empty(), "{view:?}");
    // Another node is really down.
    let facts = Facts { certificates: ending(&[(3, -1)]), down: down([2, 3]), ..well(5) };
    assert_eq!(verdict(&facts).also, ["Start node-2 again."]);
}

#[test]
fn an_overloaded_node_is_named() {
    let sentence = "All data is safe. node-1 turns requests away: it is overloaded.";
    check(&Facts { overloaded: ids([1]), ..well(3) }, Severity::Warn, "overloaded", sentence);
}

#[test]
fn transient_situations_have_low_severity() {
    let sentence = "All data is safe. node-6 waits to be added.";
    let view =
        check(&Facts { candidates: ids([6]), ..well(5) }, Severity::Info, "candidate", sentence);
    let command = "starling cluster apply --join node-6 --yes";
    assert_eq!(view.advice[0].command.as_deref(), Some(command));
    let sentence = "All data is safe. node-4 is slow to answer: wait 5 seconds.";
    check(&Facts { suspects: ids([4]), ..well(5) }, Severity::Info, "suspect", sentence);
    let sentence = "All data is safe. node-4 is catching up, nothing to do.";
    check(&Facts { catching_up: ids([4]), ..well(5) }, Severity::Info, "catching-up", sentence);
    let work = "reading its hash trees: 31 %, about 40 s to go";
    let long_work = ids([2, 4, 4]).into_iter().map(|id| (id, work.to_owned())).collect();
    let sentence = format!("All data is safe. node-2 is {work}. node-4 is busy too.");
    check(&Facts { long_work, ..well(5) }, Severity::Info, "long-work", &sentence);
}

#[test]
fn all_candidates_are_added_in_one_transition() {
    let facts = Facts { candidates: ids([4, 5, 6]), ..well(3) };
    let sentence = "All data is safe. node-4, node-5 and node-6 wait to be added.";
    let view = check(&facts, Severity::Info, "candidate", sentence);
    let command = "starling cluster apply --join node-4 --join node-5 --join node-6 --yes";
    assert_eq!(view.advice[0].command.as_deref(), Some(command));
}

#[test]
fn a_sick_node_gets_no_finding_about_its_hints_or_its_exact_buckets() {
    let group = GroupFacts {
        bucket: Bucket::new("orders").expect("valid"),
        has_majority: true,
        has_all_writes: true,
        is_cut_apart: false,
        down: Vec::new(),
        differing: Vec::new(),
        offers: Vec::new(),
        lacks_copies: false,
        catching_up: ids([3]),
    };
    let lagging = Facts { groups: vec![group], ..well(3) };
    let sentence = "All data is safe. Exact bucket orders is not settled yet: stop no node.";
    check(&lagging, Severity::Info, "exact-bucket-unsettled", sentence);

    let node = ids([3]).remove(0);
    let sick = vec![SickNode { node, resource: Resource::DiskWrites, delays: None }];
    let facts = Facts { sick, catching_up: ids([3]), ..lagging };
    let sentence = "All data is safe. The disk of node-3 is slow or hangs.";
    assert!(check(&facts, Severity::Warn, "disk-slow", sentence).also.is_empty());
}

#[test]
fn secondary_findings_are_listed_worst_first() {
    let facts = Facts {
        down: down([4]),
        candidates: ids([6]),
        catching_up: ids([3]),
        silent: ids([2]),
        ..well(5)
    };
    let view = verdict(&facts);
    assert_eq!(view.sentence, "All data is safe. Start node-4 again.");
    assert_eq!(view.also[..2], ["node-6 waits to be added.", "node-3 is catching up."]);
    assert!(view.also[2].contains("node-2"), "{view:?}");
    // A secondary finding does not claim that the data is safe.
    let facts = Facts { candidates: ids([6]), ..without_quorum(5, [2, 4], &[2, 4]) };
    assert_eq!(verdict(&facts).also, ["node-6 waits to be added."]);
}

#[test]
fn a_running_transition_is_aborted_before_an_emptied_node_is_taken_back() {
    let stuck = Change { waits_for: ids([3]), ..change([4]) };
    let view = verdict(&Facts { change: Some(stuck), emptied: ids([3]), ..well(3) });
    let commands: Vec<&str> = view.advice.iter().filter_map(|it| it.command.as_deref()).collect();
    assert_eq!(commands, ["starling cluster abort"], "{view:?}");
}

#[test]
fn a_node_with_an_old_release_is_not_taken_for_stopped_or_cut_off() {
    let facts = Facts { down: down([3]), other_releases: ids([3]), ..well(3) };
    let sentence =
        "All data is safe. The release on node-3 can't work with that on node-1: upgrade.";
    assert!(check(&facts, Severity::Warn, "other-release", sentence).also.is_empty());
    let facts = Facts { other_releases: ids([2, 3]), ..without_quorum(3, [2, 3], &[2, 3]) };
    let sentence = "Data can't be reached. The release on node-2 and node-3 can't work with that on node-1: upgrade.";
    assert!(check(&facts, Severity::Bad, "other-release", sentence).also.is_empty());
}

#[test]
fn no_restart_is_advised_for_a_starting_node() {
    let starting = |stage| vec![(ids([3]).remove(0), stage)];
    let facts = Facts { down: down([3]), starting: starting(StartStage::Opening), ..well(3) };
    let sentence = "All data is safe. node-3 is opening its data, nothing to do.";
    assert!(check(&facts, Severity::Warn, "node-opening", sentence).also.is_empty());
    let facts = Facts { starting: starting(StartStage::Stuck("no space".into())), ..facts };
    let sentence = "All data is safe. node-3 can't open its data yet: remove the cause.";
    assert_eq!(check(&facts, Severity::Warn, "node-stuck", sentence).why, "node-3 says: no space.");
    let facts =
        Facts { starting: starting(StartStage::Opening), ..without_quorum(3, [2, 3], &[2, 3]) };
    let sentence = "Data can't be reached. node-3 is opening its data, nothing to do.";
    assert!(check(&facts, Severity::Bad, "node-opening", sentence).also.is_empty());
}

#[test]
fn the_advice_of_a_starting_node_comes_before_waiting() {
    let stage = StartStage::Waiting("start all nodes with `--new-cluster NAME`".into());
    let facts = Facts { down: down([3]), starting: vec![(ids([3]).remove(0), stage)], ..well(3) };
    let view =
        check(&facts, Severity::Warn, "node-starting", "All data is safe. node-3 is starting.");
    assert_eq!(view.why, "node-3 says: start all nodes with `--new-cluster NAME`.");
    assert_eq!(view.advice[0].text, "If node-3 names a step that applies, take it.");
    assert_eq!(view.advice[1].command.as_deref(), Some("starling cluster wait node-3"));
}

#[test]
fn wrong_clocks_and_slow_disks_are_named_with_their_figures() {
    let node = |i| ids([i]).remove(0);
    let facts = Facts { wrong_clocks: vec![(node(3), 599_990)], ..well(3) };
    let sentence = "All data is safe. The clock of node-3 is 10 min ahead: correct it.";
    check(&facts, Severity::Warn, "clock-wrong", sentence);
    let facts = Facts { slow_disks: vec![(node(3), 500)], ..well(3) };
    check(
        &facts,
        Severity::Warn,
        "disk-slow",
        "All data is safe. The disk of node-3 is slow: 500 ms a sync.",
    );
    let facts = Facts { wrong_clocks: vec![(node(1), -900), (node(2), 3_000)], ..well(5) };
    let sentence =
        "All data is safe. The clocks of node-1 and node-2 are wrong by up to 3 s: correct them.";
    check(&facts, Severity::Warn, "clock-wrong", sentence);
}

#[test]
fn a_token_that_expires_is_renewed_and_then_revoked() {
    let token = ExpiringToken {
        id: TokenId::new(0xab),
        name: "shop".into(),
        seconds: 432_000,
        is_renewed: false,
    };
    let facts = Facts { expiring_tokens: vec![token.clone()], ..well(3) };
    let sentence = "All data is safe. Renew the token shop: it expires in 5 days.";
    check(&facts, Severity::Warn, "token-expires", sentence);
    let facts =
        Facts { expiring_tokens: vec![ExpiringToken { is_renewed: true, ..token }], ..well(3) };
    let revoke = "starling token revoke 00000000000000ab";
    assert_eq!(verdict(&facts).advice[0].command.as_deref(), Some(revoke));
    // Scripts must see the warning in `worst`, even if the main finding is only informational.
    let view = verdict(&Facts { change: Some(change([4])), ..facts });
    assert_eq!((view.severity, view.worst), (Severity::Info, Severity::Warn));
}

#[test]
fn a_majority_with_empty_disks_needs_a_forced_recovery() {
    let facts = Facts { emptied: ids(2..=3), ..without_quorum(3, [], &[]) };
    let command = verdict(&facts).advice.remove(1).command;
    assert_eq!(
        command.as_deref(),
        Some("starling cluster recover --survivors node-1 --lost node-2,node-3 --yes")
    );
}

#[test]
fn a_failing_pull_is_not_blamed_on_the_other_site_while_this_one_takes_no_writes() {
    let mut full = Facts { full: ids([1, 2]), ..well(3) };
    full.copies.unwritable = 1_024;
    for (mut facts, action) in [
        (well(3), "check that site and the link."),
        (full, "this site has to take writes again."),
        (without_quorum(5, [4, 5], &[4]), "this site has to take writes again."),
    ] {
        let site = SiteName::new("nyc").expect("valid");
        let bucket = Bucket::new("b").expect("valid");
        for (age_ms, state) in [(60_000, "gets no changes from"), (0, "behind")] {
            let mut note = PullNote::default();
            note.trouble = Some((PullTrouble::Failing("why".into()), age_ms));
            note.behind_ms = Some(60_000);
            facts.pulls = vec![PullFacts {
                site: site.clone(),
                bucket: bucket.clone(),
                note,
                link: <_>::default(),
            }];
            let VerdictView { sentence, also, .. } = verdict(&facts);
            let told = also.last().unwrap_or(&sentence);
            assert!(told.ends_with(&format!("{state} site nyc: {action}")), "{told}");
        }
    }
}

#[test]
fn all_buckets_with_stuck_pulls_from_a_site_are_named() {
    let pull = |(bucket, age_ms)| {
        let mut note = PullNote::default();
        note.trouble = Some((PullTrouble::Failing("why".into()), age_ms));
        let site = SiteName::new("nyc").expect("valid");
        PullFacts { site, bucket: Bucket::new(bucket).expect("valid"), note, link: <_>::default() }
    };
    let pulls = [("a", 61_000), ("b", 62_000), ("c", 60_000), ("recent", 1_000)].map(pull).into();
    let told = format!("{:?}", verdict(&Facts { pulls, ..well(3) }));
    assert!(told.contains("Bucket b gets no changes"), "{told}");
    assert!(told.contains("Pulls from nyc are also stuck for a and c."), "{told}");
}

fn with_pull(change: impl FnOnce(&mut PullFacts)) -> Facts {
    let site = SiteName::new("nyc").expect("valid");
    let bucket = Bucket::new("b").expect("valid");
    let note = PullNote::default().after_report(None, false, Some(0));
    let mut pull = PullFacts {
        site,
        bucket,
        note,
        link: LinkNote { contact: Contact::Open, ..<_>::default() },
    };
    change(&mut pull);
    Facts { pulls: vec![pull], ..well(3) }
}

#[test]
fn a_rollback_is_reported_at_once_and_hides_the_stuck_pulls() {
    let stuck = |pull: &mut PullFacts| {
        pull.note.trouble = Some((PullTrouble::Failing("why".into()), 90_000))
    };
    let here = verdict(&Facts { is_rolled_back: true, ..with_pull(stuck) });
    assert!(
        here.sentence.ends_with("run `starling site rejoin` here.") && here.also.is_empty(),
        "{here:?}"
    );
    let there = verdict(&with_pull(|pull| pull.link.contact = Contact::RolledBack));
    assert!(there.sentence.ends_with("run `starling site rejoin` at nyc."), "{there:?}");
}

#[test]
fn a_long_copy_is_reported_in_both_directions() {
    let copying = PullNote::default().after_report(None, true, None).aged(80_000);
    let own = verdict(&with_pull(|pull| pull.note = copying.clone()));
    assert!(own.sentence.contains("Bucket b is being copied from site nyc"), "{own:?}");
    let reverse = verdict(&with_pull(|pull| pull.link.reverse = Some(copying.clone())));
    assert!(reverse.sentence.ends_with("of writes to bucket b: wait for its copy."), "{reverse:?}");
}

#[test]
fn another_sites_clock_is_blamed_only_while_the_local_clocks_agree() {
    let mut facts = with_pull(|pull| pull.link.clock_ahead_ms = Some(30_000));
    assert!(format!("{:?}", verdict(&facts)).contains("The clock of site nyc is"));
    facts.wrong_clocks = vec![(ids([2]).remove(0), -30_000)];
    assert!(!format!("{:?}", verdict(&facts)).contains("nyc"));
}
