use super::*;
use crate::client::OpenWrite;
use crate::history::{Guarantee, SiteFacts};
use crate::nodes::{Request, Response};
use Anomaly::*;
use Kind::*;

/// An operation on the key `k` that begins at `at` and takes 5 µs. Values are separated by commas.
fn op(kind: Kind, at: u64, values: &str) -> Operation {
    let values = values.split(',').filter(|it| !it.is_empty()).map(str::to_owned).collect();
    Operation {
        workload: String::new(),
        kind,
        begun_us: at,
        ended_us: at + 5,
        outcome: Outcome::Ok,
        items: vec![Item { key: "k".into(), values, ..Item::default() }],
        attempts: Vec::new(),
        page: None,
        guarantee: None,
        site: None,
    }
}

fn ending(outcome: Outcome, operation: Operation) -> Operation {
    Operation { outcome, ..operation }
}

fn revision(revision: u64, mut operation: Operation) -> Operation {
    operation.items[0].revision = revision;
    operation
}

fn history(workload: &str, operations: &[Operation]) -> History {
    let named = |it: &Operation| Operation { workload: workload.into(), ..it.clone() };
    let run = RunFacts { workloads: vec![workload.into()], ..RunFacts::default() };
    History { run, operations: operations.iter().map(named).collect() }
}

/// Each finding, with the times at which its operations began.
fn found(workload: &str, operations: &[Operation]) -> Vec<(Anomaly, Vec<u64>)> {
    let findings = judge(&history(workload, operations), false).findings;
    let times = |it: &Finding| it.operations.iter().map(|it| it.begun_us).collect();
    findings.iter().map(|finding| (finding.anomaly, times(finding))).collect()
}

/// Ten writes, each with its read, and the final observations.
fn sound() -> Vec<Operation> {
    let pair =
        |i: u64| [op(Write, 20 * i, &format!("v{i}")), op(Read, 20 * i + 10, &format!("v{i}"))];
    (0..10).flat_map(pair).chain([op(LastList, 300, "v9"), op(FollowerCopy, 310, "v9")]).collect()
}

#[test]
fn a_history_is_sound_only_with_enough_operations_and_all_final_observations() {
    let verdict =
        |operations: &[Operation]| judge(&history("one-writer", operations), false).verdict;
    assert_eq!(verdict(&sound()), Verdict::Sound);
    for missing in [1, 20, 21] {
        let mut operations = sound();
        operations.remove(missing);
        assert_eq!(verdict(&operations), Verdict::NotProved, "{missing}");
    }
    let mut unsettled = history("one-writer", &sound());
    unsettled.run.unsettled_keys = 1;
    assert_eq!(judge(&unsettled, false).verdict, Verdict::NotProved);
    assert_eq!(judge(&history("of-a-later-release", &sound()), false).verdict, Verdict::NotProved);
    assert_eq!(judge(&History::default(), false).verdict, Verdict::NotProved);
}

#[test]
fn a_register_shows_lost_writes_stale_reads_and_reads_that_go_back() {
    let with = |last| found("one-writer", &[op(Write, 0, "a"), op(Write, 10, "b"), last]);
    assert_eq!(with(op(Read, 12, "a")), []);
    assert_eq!(with(op(Read, 20, "a")), [(StaleRead, vec![0, 10, 20])]);
    assert_eq!(with(op(LastList, 20, "a")), [(LostWrite, vec![0, 10, 20])]);
    let vanished = Operation { items: Vec::new(), ..op(LastList, 20, "") };
    assert_eq!(with(vanished), [(LostWrite, vec![10, 20])]);
    let in_doubt = ending(Outcome::Unknown, op(Write, 0, "a"));
    let back = [in_doubt, op(Read, 10, "a"), op(Read, 20, "")];
    assert_eq!(found("one-writer", &back), [(WentBack, vec![0, 10, 20])]);
}

#[test]
fn a_write_in_doubt_may_arrive_late() {
    let before =
        [ending(Outcome::Unknown, op(Write, 0, "a")), op(Write, 10, "b"), op(Read, 20, "b")];
    for late in ["a", "a,b", "b"] {
        assert_eq!(found("one-writer", &[&before[..], &[op(LastList, 30, late)]].concat()), []);
    }
}

#[test]
fn a_deleted_or_replaced_value_must_not_come_back() {
    let deleted = [op(Write, 0, "a"), op(Write, 10, ""), op(Read, 20, ""), op(LastList, 30, "a")];
    assert_eq!(found("deletes", &deleted), [(CameBack, vec![0, 10, 30])]);
    assert_eq!(found("deletes", &deleted[..3]), []);
    let as_sibling = [op(Write, 0, "a"), op(Write, 10, "b"), op(Read, 20, "a,b")];
    assert_eq!(found("one-writer", &as_sibling), [(CameBack, vec![0, 10, 20])]);
}

#[test]
fn a_sibling_stays_until_a_write_replaces_it() {
    let before =
        [ending(Outcome::Unknown, op(Write, 0, "a")), op(Write, 10, "b"), op(Read, 20, "a,b")];
    let with = |more: &[Operation]| found("one-writer", &[&before[..], more].concat());
    assert_eq!(with(&[op(LastList, 30, "a")]), [(LostWrite, vec![10, 20, 30])]);
    assert_eq!(with(&[op(Read, 30, "b"), op(Read, 40, "a,b")]), [(WentBack, vec![0, 20, 30])]);
    assert_eq!(with(&[op(Write, 30, "c"), op(LastList, 40, "c")]), []);
}

#[test]
fn each_list_at_the_end_is_judged() {
    for workload in ["register", "sets", "one-writer"] {
        let empty = Operation { items: Vec::new(), ..op(LastList, 10, "") };
        let operations =
            [revision(1, op(Write, 0, "a")), empty, revision(1, op(LastList, 20, "a"))];
        assert_eq!(found(workload, &operations), [(LostWrite, vec![0, 10])], "{workload}");
    }
}

#[test]
fn a_write_in_doubt_hides_no_lost_write_of_an_exact_bucket() {
    let writes = [revision(1, op(Write, 0, "a")), revision(2, op(Write, 10, "b"))];
    let in_doubt = ending(Outcome::Unknown, op(Write, 20, "c"));
    let with = |last| found("register", &[&writes[..], &[in_doubt.clone(), last]].concat());
    assert_eq!(with(revision(3, op(LastList, 90, "c"))), []);
    assert_eq!(with(revision(1, op(LastList, 90, "a"))), [(LostWrite, vec![10, 90])]);
}

#[test]
fn a_follower_gets_no_lower_revision_no_deleted_value_and_no_smaller_set() {
    let back = [(FollowerWentBack, vec![50, 60])];
    let first = revision(1, op(Write, 0, "a"));
    let second = revision(2, op(Write, 1, "b"));
    let pages = [revision(2, op(Changes, 50, "b")), revision(1, op(Changes, 60, "a"))];
    assert_eq!(found("register", &[[first, second], pages].concat()), back);
    let deleted = [op(Write, 0, "a"), op(Write, 10, ""), op(Changes, 50, ""), op(Changes, 60, "a")];
    assert_eq!(found("deletes", &deleted), back);
    let set =
        [op(Write, 0, "a"), op(Write, 1, "a b"), op(Changes, 50, "a b"), op(Changes, 60, "a")];
    assert_eq!(found("sets", &set), back);
}

#[test]
fn reads_at_one_may_be_stale_unless_fresh_ones_are_expected() {
    let stale = history("one-writer", &[op(Write, 0, "a"), op(ReadAtOne, 10, "")]);
    assert!(judge(&stale, false).findings.is_empty());
    assert_eq!(judge(&stale, true).anomalies, [(StaleRead, 1)].into());
}

#[test]
fn no_read_shows_a_value_that_was_not_applied_or_never_written() {
    for kind in [Read, ReadAtOne, Changes] {
        let failed = [ending(Outcome::Failed, op(Write, 0, "a")), op(kind, 10, "a")];
        assert_eq!(found("one-writer", &failed), [(FailedWriteShown, vec![0, 10])]);
        assert_eq!(found("one-writer", &[op(kind, 10, "a")]), [(UnknownValue, vec![10])]);
        let early = [op(kind, 10, "a"), op(Write, 20, "a")];
        assert!(found("sets", &early).contains(&(UnknownValue, vec![10, 20])));
    }
}

#[test]
fn a_set_keeps_each_element_in_one_of_its_siblings() {
    let with = |last| {
        found("sets", &[op(Write, 0, "a"), op(Write, 10, "a b"), op(Write, 11, "a c"), last])
    };
    assert_eq!(with(op(LastList, 20, "a b,a c")), []);
    assert_eq!(with(op(LastList, 20, "a c")), [(LostWrite, vec![10, 20])]);
    assert_eq!(with(op(Read, 20, "a b")), [(StaleRead, vec![11, 20])]);
    let back = [ending(Outcome::Unknown, op(Write, 0, "a")), op(Read, 10, "a"), op(Read, 20, "")];
    assert_eq!(found("sets", &back), [(WentBack, vec![10, 20])]);
}

#[test]
fn an_exact_bucket_has_one_history() {
    let writes = [revision(1, op(Write, 0, "a")), revision(2, op(Write, 10, "b"))];
    let with = |more: &[Operation]| found("register", &[&writes[..], more].concat());
    let end = revision(2, op(LastList, 90, "b"));
    assert_eq!(with(&[revision(1, op(ReadAtOne, 20, "a")), end.clone()]), []);
    assert_eq!(with(&[revision(1, op(Read, 20, "a")), end.clone()]), [(StaleRead, vec![10, 20])]);
    assert_eq!(with(&[revision(1, op(LastList, 90, "a"))]), [(LostWrite, vec![10, 90])]);
    assert_eq!(with(&[revision(2, op(Write, 20, "c")), end]), [(WrongOrder, vec![10, 20])]);
}

#[test]
fn a_write_in_doubt_leaves_an_exact_bucket_unproved() {
    let with_revision =
        |it: Operation| revision(it.items[0].values[0][1..].parse::<u64>().unwrap() + 1, it);
    let mut operations: Vec<Operation> = sound().into_iter().map(with_revision).collect();
    assert_eq!(judge(&history("register", &operations), false).verdict, Verdict::Sound);
    operations.push(ending(Outcome::Unknown, op(Write, 250, "x")));
    assert_eq!(judge(&history("register", &operations), false).verdict, Verdict::NotProved);
}

#[test]
fn the_bank_keeps_its_total() {
    assert_eq!(found("bank", &[op(Write, 0, "500 a"), op(List, 10, "500 a")]), []);
    assert_eq!(
        found("bank", &[op(Write, 0, "499 a"), op(List, 10, "499 a")]),
        [(WrongTotal, vec![10])]
    );
}

#[test]
fn a_follower_may_skip_and_repeat_states_but_not_go_back() {
    let pages = |states: &[&str]| {
        let writes = [op(Write, 0, "a"), op(Write, 10, "b"), op(Write, 20, "c")];
        let pages = (100..).zip(states).map(|(at, state)| op(Changes, at, state));
        found("one-writer", &writes.into_iter().chain(pages).collect::<Vec<_>>())
    };
    assert_eq!(pages(&["", "a", "a", "c"]), []);
    assert_eq!(pages(&["b", "a"]), [(FollowerWentBack, vec![100, 101])]);
    assert_eq!(pages(&["b", ""]), [(FollowerWentBack, vec![100, 101])]);
    assert_eq!(pages(&["a", "b", "a,b"]), [(FollowerWentBack, vec![100, 101, 102])]);
}

#[test]
fn followers_and_replicas_end_with_the_state_of_the_bucket() {
    let with = |last| {
        found("deletes", &[op(Write, 0, "a"), op(Write, 10, ""), op(LastList, 20, ""), last])
    };
    assert_eq!(with(op(FollowerCopy, 30, "")), []);
    assert_eq!(with(op(FollowerCopy, 30, "a")), [(FollowerDiffers, vec![20, 30])]);
    assert_eq!(with(op(Replicas, 30, "a version")), [(ReplicasDiffer, vec![30])]);
}

#[test]
fn a_file_is_read_back_only_if_it_is_a_whole_history() {
    let history = history("one-writer", &sound());
    let mut file = Vec::new();
    history.write(&mut file).unwrap();
    assert_eq!(History::read(&file[..]).unwrap(), history);
    let text = String::from_utf8(file).unwrap();
    let edited = format!("\u{feff}{}\r\n", text.replace('\n', "\r\n"));
    assert_eq!(History::read(edited.as_bytes()).unwrap(), history);

    let error = |text: &str| History::read(text.as_bytes()).unwrap_err().to_string();
    let first_lines: Vec<&str> = text.lines().take(5).collect();
    assert_eq!(error(&first_lines.join("\n")), "it has 4 operations, and its first line says 22");
    assert_eq!(error(&text[..text.len() - 9]), "line 23 is damaged");
    assert!(error("{\"format\": 3}").contains("later release"));
    assert!(error("key,value\n").contains("not a file of"));
    assert_eq!(error(""), "it is empty");
}

#[test]
fn counters_have_to_match_their_edits() {
    let with = |kind, at, json: &str| {
        let mut operation = op(kind, at, "");
        operation.items[0].values = vec![json.into()];
        operation
    };
    let add = with(Write, 0, r#"{"add": {"/all": ["v5"], "/open": ["v5"]}}"#);
    let remove = with(
        Write,
        10,
        r#"{"add": {"/all": ["v7"], "/open": ["v7"]}, "remove": {"/open": ["v5"]}}"#,
    );
    for (read, expected) in [
        (r#"{"count": 2, "sum": 12, "all": ["v5", "v7"], "open": ["v7"]}"#, None),
        (r#"{"count": 3, "sum": 19, "all": ["v5", "v7"], "open": ["v7"]}"#, Some(WrongCount)),
        (r#"{"count": 1, "sum": 5, "all": ["v5"], "open": []}"#, Some(StaleRead)),
        (r#"{"count": 2, "sum": 12, "all": ["v5", "v7"], "open": []}"#, Some(LostWrite)),
        (r#"{"count": 2, "sum": 12, "all": ["v5", "v7"], "open": ["v5", "v7"]}"#, Some(CameBack)),
        (
            r#"{"count": 3, "sum": 21, "all": ["v5", "v7", "v9"], "open": ["v7"]}"#,
            Some(UnknownValue),
        ),
    ] {
        let found = found("counters", &[add.clone(), remove.clone(), with(Read, 20, read)]);
        assert_eq!(found.first().map(|(anomaly, _)| *anomaly), expected, "{read}");
    }
}

/// An operation whose value is JSON.
fn with_json(kind: Kind, at: u64, json: &serde_json::Value) -> Operation {
    let mut operation = op(kind, at, "");
    operation.items[0].values = vec![json.to_string()];
    operation
}

/// The edits 1, 2 and 4 of the workload `conditions`, followed by DELETEs whose holders have seen these numbers.
fn after_removals(removals: &[(u64, Outcome)], last: Operation) -> Vec<(Anomaly, Vec<u64>)> {
    let edits = [1, 2, 4]
        .map(|bit| with_json(Write, bit, &serde_json::json!({"increment": {"/edits": bit}})));
    let removals = (20..).zip(removals).map(|(at, (seen, outcome))| {
        let mut removal = ending(*outcome, op(Write, at, ""));
        removal.items[0].replaces = vec![seen.to_string()];
        removal
    });
    found("conditions", &Vec::from_iter(edits.into_iter().chain(removals).chain([last])))
}

fn showing(kind: Kind, at: u64, edits: u64) -> Operation {
    with_json(kind, at, &serde_json::json!({"edits": edits}))
}

#[test]
fn a_conditional_write_removes_only_the_edits_that_its_holder_has_seen() {
    let ok = Outcome::Ok;
    let nothing = |kind| op(kind, 50, "");
    assert_eq!(after_removals(&[(7, ok)], nothing(LastList)), []);
    assert_eq!(after_removals(&[(3, ok)], nothing(LastList)), [(LostWrite, vec![4, 20, 50])]);
    assert_eq!(after_removals(&[(3, ok)], nothing(Read)), [(StaleRead, vec![4, 20, 50])]);
    assert_eq!(after_removals(&[(3, ok)], nothing(ReadAtOne)), []);
    for unapplied in [Outcome::Refused, Outcome::Failed] {
        let found = after_removals(&[(3, ok), (7, unapplied)], nothing(LastList));
        assert_eq!(found, [(LostWrite, vec![4, 20, 50])]);
    }
    assert_eq!(after_removals(&[(7, ok)], showing(Read, 10, 3)), [(StaleRead, vec![4, 10])]);
}

#[test]
fn conditions_may_win_on_stale_replicas_twice_and_in_doubt() {
    let ok = Outcome::Ok;
    assert_eq!(after_removals(&[(3, ok)], showing(LastList, 50, 4)), []);
    assert_eq!(after_removals(&[(3, ok), (5, ok)], op(LastList, 50, "")), []);
    for left in [0, 7] {
        assert_eq!(after_removals(&[(7, Outcome::Unknown)], showing(LastList, 50, left)), []);
    }
    let pages = [showing(Changes, 0, 1), showing(Changes, 10, 3), showing(Changes, 20, 1)];
    assert_eq!(found("conditions", &pages), []);
}

#[test]
fn a_refused_retry_ends_the_doubt_only_in_an_exact_bucket() {
    let mut refusal = Response::default();
    refusal.status = 412;
    for (is_exact, expected) in [(true, Outcome::Refused), (false, Outcome::Unknown)] {
        let operation = ending(Outcome::Unknown, op(Write, 0, "a"));
        let mut write = OpenWrite { request: Request::get(String::new()), operation };
        assert!(write.note(&refusal, is_exact));
        assert_eq!(write.operation.outcome, expected);
    }
}

/// An operation at `one` in a session.
fn in_session(id: u64, kind: Kind, at: u64, values: &str) -> Operation {
    Operation { guarantee: Some(Guarantee::Session { id, at_one: true }), ..op(kind, at, values) }
}

#[test]
fn a_session_reads_its_writes_and_they_keep_their_order() {
    let writes = [in_session(1, Write, 0, "a"), in_session(1, Write, 10, "b")];
    let with = |last: &[Operation]| found("sessions", &[&writes[..], last].concat());
    let read = |id, values| in_session(id, ReadAtOne, 30, values);
    assert_eq!(with(&[read(1, "b"), read(2, "a"), read(3, "")]), []);
    assert_eq!(with(&[read(1, "a")]), [(StaleRead, vec![10, 30])]);
    assert_eq!(with(&[read(1, "")]), [(StaleRead, vec![10, 30])]);
    assert_eq!(with(&[read(1, "a,b")]), [(CameBack, vec![0, 10, 30])]);
    assert_eq!(
        with(&[in_session(2, ReadAtOne, 20, "b"), read(2, "a")]),
        [(WentBack, vec![20, 30])]
    );
    assert_eq!(with(&[in_session(2, Write, 20, "c"), read(1, "c")]), []);
}

#[test]
fn a_session_may_see_its_write_in_doubt_late_and_lose_a_write_at_one() {
    for late in ["a", "a,b", "b"] {
        let in_doubt = ending(Outcome::Unknown, in_session(1, Write, 0, "a"));
        let all = [in_doubt, in_session(1, Write, 10, "b"), in_session(1, ReadAtOne, 20, late)];
        assert_eq!(found("sessions", &all), []);
    }
    let vanished = |write| found("sessions", &[write, op(LastList, 10, "")]);
    assert_eq!(vanished(in_session(1, Write, 0, "a")), []);
    assert_eq!(vanished(op(Write, 0, "a")), [(LostWrite, vec![0, 10])]);
}

#[test]
fn a_read_may_be_stale_only_within_its_bound() {
    let read_at = |at| {
        let read =
            Operation { guarantee: Some(Guarantee::MaxStalenessMs(1)), ..op(ReadAtOne, at, "a") };
        found("sessions", &[op(Write, 0, "a"), op(Write, 10, "b"), read])
    };
    assert_eq!(read_at(1_015), []);
    assert_eq!(read_at(1_016), [(StaleRead, vec![10, 1_016])]);
}

#[test]
fn a_session_in_an_exact_bucket_holds_across_keys() {
    let mut other = revision(2, in_session(1, Write, 10, "b"));
    other.items[0].key = "other".into();
    let with =
        |read| found("exact-sessions", &[revision(1, op(Write, 0, "a")), other.clone(), read]);
    assert_eq!(with(revision(1, in_session(1, ReadAtOne, 20, "a"))), []);
    assert_eq!(with(in_session(2, ReadAtOne, 20, "")), []);
    assert_eq!(with(in_session(1, ReadAtOne, 20, "")), [(StaleRead, vec![0, 10, 20])]);
}

#[test]
fn sessions_are_not_proved_without_tokens() {
    assert_eq!(judge(&history("sessions", &sound()), false).verdict, Verdict::NotProved);
}

fn at(site: usize, operation: Operation) -> Operation {
    Operation { site: Some(site), ..operation }
}

/// Two sites that have caught up at 250.
fn of_two_sites(workload: &str, operations: &[Operation]) -> History {
    let mut history = history(workload, operations);
    history.run.sites = vec![SiteFacts { nodes: Vec::new(), caught_up_us: Some(250) }; 2];
    history
}

fn found_at_sites(workload: &str, operations: &[Operation]) -> Vec<Anomaly> {
    judge(&of_two_sites(workload, operations), false).anomalies.into_keys().collect()
}

#[test]
fn a_write_is_due_at_its_own_site_at_once_and_at_others_when_they_have_caught_up() {
    for workload in ["sets", "deletes", "shared-keys"] {
        let with = |read| found_at_sites(workload, &[at(1, op(Write, 0, "a")), read]);
        assert_eq!(with(at(2, op(Read, 10, ""))), [], "{workload}");
        assert_eq!(with(at(2, op(Read, 10, "a"))), [], "{workload}");
        assert_eq!(with(at(1, op(Read, 10, ""))), [StaleRead], "{workload}");
        assert_eq!(with(at(2, op(LastList, 300, ""))), [LostWrite], "{workload}");
    }
}

#[test]
fn a_delete_at_another_site_removes_exactly_the_values_that_it_saw() {
    let with = |outcome, last| {
        let mut delete = at(2, ending(outcome, op(Write, 20, "")));
        delete.items[0].replaces = vec!["a".into()];
        let [a, b, list] =
            [op(Write, 0, "a"), op(Write, 10, "b"), op(LastList, 300, last)].map(|it| at(1, it));
        found_at_sites("shared-keys", &[a, b, delete, list])
    };
    assert_eq!(with(Outcome::Ok, "b"), []);
    assert_eq!(with(Outcome::Ok, "a,b"), [CameBack]);
    assert_eq!(with(Outcome::Ok, ""), [LostWrite]);
    assert_eq!(with(Outcome::Unknown, "a,b"), []);
    assert_eq!(with(Outcome::Unknown, "b"), []);
    assert_eq!(with(Outcome::Failed, "b"), [LostWrite]);
}

#[test]
fn a_counter_has_the_increments_of_all_sites_once() {
    let json = |site, kind, time, value: serde_json::Value| {
        let mut operation = at(site, op(kind, time, ""));
        operation.items[0].values = vec![value.to_string()];
        operation
    };
    let add =
        |site| json(site, Write, 0, serde_json::json!({"add": {"/all": [format!("v{site}")]}}));
    let with = |count: u64, sum: u64, all: &[&str]| {
        let document = serde_json::json!({"count": count, "sum": sum, "all": all, "open": all});
        found_at_sites("counters", &[add(1), add(2), json(1, LastList, 300, document)])
    };
    assert_eq!(with(2, 3, &["v1", "v2"]), []);
    assert_eq!(with(3, 5, &["v1", "v2"]), [WrongCount]);
    assert_eq!(with(1, 1, &["v1"]), [LostWrite]);
}

#[test]
fn sites_have_to_agree_on_a_write_in_doubt() {
    let write = at(1, ending(Outcome::Unknown, op(Write, 0, "a")));
    let empty = Operation { items: Vec::new(), ..op(SiteCopy, 300, "") };
    let operations = [write, at(1, op(SiteCopy, 300, "a")), at(2, empty)];
    assert_eq!(found_at_sites("shared-keys", &operations), [SitesDiffer]);
}

#[test]
fn sites_are_sound_only_if_each_has_served_has_caught_up_and_was_compared() {
    let of_site = |site| {
        let load = (0..10).flat_map(|i| [op(Write, 20 * i, ""), op(Read, 20 * i + 10, "")]);
        let end = [LastList, FollowerCopy, SiteCopy].map(|kind| op(kind, 300, ""));
        load.chain(end).map(move |it| at(site, it))
    };
    let whole = of_two_sites("shared-keys", &Vec::from_iter(of_site(1).chain(of_site(2))));
    assert_eq!(judge(&whole, false).verdict, Verdict::Sound);
    for missing in [Write, Read, LastList, FollowerCopy, SiteCopy] {
        let mut history = whole.clone();
        history.operations.retain(|it| (it.site, it.kind) != (Some(2), missing));
        assert_eq!(judge(&history, false).verdict, Verdict::NotProved, "{missing:?}");
    }
    let mut behind = whole;
    behind.run.sites[1].caught_up_us = None;
    assert_eq!(judge(&behind, false).verdict, Verdict::NotProved);
}
