//! A cover includes the versions that the client has seen, excludes all other survivors, and stays small.

use proptest::collection::vec;
use proptest::prelude::{any, proptest};

use super::super::tests::{actor, dot, histories, put, value};
use super::super::{Context, ContextToken, Dot, Record, Summary, TokenKey};
use super::{
    LEAST_CHARS, MAX_NEW_TOKEN_CHARS, TokenRoom, USUAL_CHARS, token_cover_after_write,
    token_cover_for_get, token_cover_for_version,
};
use starling_types::{Bucket, HlcStamp, Key, KeyPath};

fn room() -> TokenRoom {
    TokenRoom::default()
}

/// A client that sends each write with the token that its previous write returned.
#[derive(Clone, Default)]
struct Client {
    token: Context,
}

impl Client {
    fn write(&mut self, record: &mut Record, by: u64, text: &str) -> Dot {
        let replaced = self.token.intersect(record.dots());
        let own = record.update(&self.token, value(text), HlcStamp::default(), actor(by), 0);
        self.token = token_cover_after_write(record, &self.token, &replaced, own, room());
        own
    }
}

fn sync(replicas: &mut [Record]) {
    for from in 0..replicas.len() {
        let from = replicas[from].clone();
        for into in replicas.iter_mut() {
            assert_eq!(into.merge(&from).alarms, []);
        }
    }
}

proptest! {
    #[test]
    fn a_cover_after_a_write_excludes_unseen_survivors(
        records in histories(2), token_of in 0usize..2, others in vec(any::<bool>(), 3),
    ) {
        let mut record = records[0].clone();
        let stale = &records[token_of];
        let seen: Context = stale.dots().zip(others.iter().cycle())
            .filter_map(|(dot, chosen)| chosen.then_some(dot)).collect();
        let replaced = seen.intersect(record.dots());
        let own = record.update(&seen, value("own"), HlcStamp::default(), actor(9), 0);
        let _ = record.merge(&records[1]);
        let cover = token_cover_after_write(&record, &seen, &replaced, own, room());
        assert!(cover.contains(own) && cover.covers(&seen));
        let unseen: Vec<Dot> =
            record.dots().filter(|dot| *dot != own && !seen.contains(*dot)).collect();
        assert!(unseen.iter().all(|dot| !cover.contains(*dot)));
        let mut whole = cover.clone();
        whole.extend(unseen);
        assert_eq!(&whole, record.context(), "all that is superseded is named");
        let summary = Summary::from(&record);
        assert_eq!(cover, token_cover_after_write(&summary, &seen, &replaced, own, room()));
    }

    #[test]
    fn a_cover_of_one_version_excludes_all_different_siblings(records in histories(3)) {
        let record = &records[0];
        for shown in record.versions() {
            let cover = token_cover_for_version(record, shown.dot(), room()).expect("it survives");
            for version in record.versions() {
                let is_shown = version.content() == shown.content();
                assert_eq!(cover.contains(version.dot()), is_shown);
            }
        }
        assert_eq!(token_cover_for_version(record, dot(77, 1), room()), None);
        assert_eq!(&token_cover_for_get(record, room()), record.context());
    }

    /// Promise P6: a client that passes each write's token to its next write creates no siblings, even if the replicas
    /// have not synchronized.
    #[test]
    fn a_chain_of_writes_ends_in_its_last_value(steps in vec((0usize..3, any::<bool>()), 1..40)) {
        let mut replicas = vec![Record::absent(); 3];
        let mut client = Client::default();
        let mut last = None;
        for (at, syncs) in steps {
            last = Some(client.write(&mut replicas[at], at as u64, "value"));
            if syncs {
                sync(&mut replicas);
            }
        }
        sync(&mut replicas);
        assert!(replicas.iter().all(|record| record.dots().eq(last)));
    }

    /// Promise P6: two clients that each pass their token from write to write, and never read, leave one sibling each.
    #[test]
    fn two_chains_end_in_exactly_two_siblings(
        steps in vec((any::<bool>(), 0usize..3, any::<bool>()), 2..100),
    ) {
        let mut replicas = vec![Record::absent(); 3];
        let mut clients = [Client::default(), Client::default()];
        let mut last = [None, None];
        for (who, at, syncs) in steps {
            let who = usize::from(who);
            last[who] = Some(clients[who].write(&mut replicas[at], at as u64, "value"));
            if syncs {
                sync(&mut replicas);
            }
        }
        sync(&mut replicas);
        let mut expected: Vec<Dot> = last.into_iter().flatten().collect();
        expected.sort();
        assert!(replicas.iter().all(|record| record.dots().eq(expected.iter().copied())));
    }
}

#[test]
fn a_hundred_interleaved_writes_from_two_stale_contexts_end_in_two_siblings() {
    let mut record = Record::absent();
    put(&mut record, &Context::new(), 1, "first", 0);
    let stale = token_cover_for_get(&record, room());
    let mut clients = [Client { token: stale.clone() }, Client { token: stale }];
    for turn in 0..100 {
        clients[turn % 2].write(&mut record, 1, &format!("write {turn}"));
    }
    assert_eq!(record.versions().len(), 2);
}

#[test]
fn tokens_of_five_hundred_interleaved_writes_stay_at_a_few_entries() {
    let mut replicas = vec![Record::absent(); 3];
    let mut clients = [Client::default(), Client::default()];
    for turn in 0..500 {
        // Both clients rotate through the replicas at different rates, and the replicas synchronize.
        let at = (turn / 2 + turn % 2 * (turn / 7)) % 3;
        clients[turn % 2].write(&mut replicas[at], at as u64, &format!("write {turn}"));
        sync(&mut replicas);
        assert_eq!(replicas[0].versions().len(), 2.min(turn + 1));
        assert!(clients[turn % 2].token.entries() <= 4, "{:?}", clients[turn % 2].token);
    }
}

#[test]
fn a_token_stays_small_beside_a_sibling_that_is_never_read() {
    let mut record = Record::absent();
    let mut clients = [Client::default(), Client::default(), Client::default()];
    clients[2].write(&mut record, 1, "never written again");
    for turn in 0..500 {
        clients[turn % 2].write(&mut record, 1, &format!("write {turn}"));
        assert!(clients[turn % 2].token.entries() <= 3, "{:?}", clients[turn % 2].token);
    }
    assert_eq!(record.versions().len(), 3);
}

/// A record after `times` unclean restarts. Each restart left an actor; only the last value survives.
fn restarted(times: u64) -> Record {
    let mut record = Record::absent();
    for retired in 1..=times {
        let seen = record.context().clone();
        put(&mut record, &seen, retired << 50, &format!("value {retired}"), retired);
    }
    record
}

fn chars(cover: &Context) -> usize {
    let bucket = Bucket::new("b").expect("a bucket");
    let path = KeyPath { bucket, key: Key::new(&b"k"[..]).expect("a key") };
    ContextToken::seal(cover, &path, &TokenKey::from_secret(b"secret")).len()
}

#[test]
fn tokens_include_surviving_versions_with_any_number_of_actors() {
    let mut record = restarted(1_000);
    put(&mut record, &Context::new(), 500 << 50, "sibling", 0);
    let seen = token_cover_for_get(&record, room());
    assert!((USUAL_CHARS - 32..=USUAL_CHARS).contains(&chars(&seen)), "{}", chars(&seen));
    let own = put(&mut record, &seen, 1, "after reading", 2_000);
    assert_eq!(record.dots().collect::<Vec<_>>(), [own]);
    let cover = token_cover_after_write(&record, &seen, &[], own, room());
    assert!(chars(&cover) <= MAX_NEW_TOKEN_CHARS && cover.contains(own) && cover.covers(&seen));
}

#[test]
fn tokens_of_keys_with_fewer_actors_name_everything() {
    let record = restarted(220);
    assert_eq!(&token_cover_for_get(&record, room()), record.context());
}

#[test]
fn large_user_headers_shrink_the_token_down_to_its_minimum_budget() {
    let record = restarted(1_000);
    let chars_beside =
        |users_bytes| chars(&token_cover_for_get(&record, room().beside(users_bytes)));
    assert_eq!(chars_beside(400), chars_beside(0));
    for users_bytes in [1_000, 2_000] {
        let free = MAX_NEW_TOKEN_CHARS - users_bytes;
        assert!((free - 32..=free).contains(&chars_beside(users_bytes)));
    }
    assert!((LEAST_CHARS - 32..=LEAST_CHARS).contains(&chars_beside(4_000)));
}

/// The most siblings that `max_siblings` allows, by different actors among a thousand. The token must name them all.
#[test]
fn a_hundred_siblings_are_resolved_by_one_write() {
    let mut record = restarted(1_000);
    for sibling in 1..=99 {
        put(&mut record, &Context::new(), sibling << 40, &format!("sibling {sibling}"), 0);
    }
    let least = TokenRoom::of(0);
    let seen = token_cover_for_get(&record, least);
    assert!(chars(&seen) < 1_500, "{}", chars(&seen));
    for seen in [seen, token_cover_for_get(&record, room().beside(4_000))] {
        let mut record = record.clone();
        let own = put(&mut record, &seen, 7, "resolved", 2_000);
        assert_eq!(record.dots().collect::<Vec<_>>(), [own]);
    }
    let shown = record.versions()[40].dot();
    let of_one = token_cover_for_version(&record, shown, least).expect("it survives");
    let own = put(&mut record, &of_one, 7, "in place of one", 2_000);
    assert_eq!((record.versions().len(), record.version(shown)), (100, None));
    assert!(record.version(own).is_some());
}

/// A chain of writes that reach no quorum, each through a replica with a new actor.
#[test]
fn the_history_of_a_client_that_only_writes_is_kept_through_forty_new_actors() {
    let mut record = restarted(1_000);
    let read = token_cover_for_get(&record, room());
    let mut token = read.clone();
    let mut chain = Vec::new();
    for new in 1..=40 {
        let replaced = token.intersect(record.dots());
        let own = put(&mut record, &token, new << 30, &format!("write {new}"), 2_000 + new);
        token = token_cover_after_write(&record, &token, &replaced, own, room());
        chain.push(own);
        assert!(chars(&token) <= MAX_NEW_TOKEN_CHARS, "{}", chars(&token));
    }
    assert!(token.covers(&read) && chain.iter().all(|dot| token.contains(*dot)));
}
