//! Checks minimal tokens on three replicas with quorums of two. Quorum reads must match a naive model that tracks the
//! versions that each writer had seen.
//!
//! A write may reach only one replica, as after a 504, and its client continues with that write's token. A read returns
//! once two replicas hold its result. In this test, that also applies to the read that precedes a write without a
//! token. A real node does no read repair there; the `cover` module describes the consequences.

use std::collections::{BTreeMap, BTreeSet};

use proptest::collection::vec;
use proptest::prelude::{Just, ProptestConfig, Strategy, any, prop_oneof, proptest};

use super::super::{
    Context, Dot, Record, TokenRoom, token_cover_after_write, token_cover_for_get,
    token_cover_for_version,
};
use super::{actor, value};
use starling_types::HlcStamp;

const REPLICAS: usize = 3;
const CLIENTS: usize = 3;

type Dots = BTreeSet<Dot>;

#[derive(Clone, Copy, Debug)]
enum Step {
    /// A client reads all that two replicas hold.
    Read { client: usize, skips: usize },
    /// A client reads one of the versions that two replicas hold.
    ReadVersion { client: usize, skips: usize, nth: usize },
    /// A client writes with its token through a replica, and some other replicas receive the write.
    Write { client: usize, at: usize, receivers: u8 },
    /// A client writes without a token through replica `at`, which first reads from itself and from replica `at + 1 +
    /// skips`.
    WriteBlindly { client: usize, at: usize, skips: usize, receivers: u8 },
    /// One replica's record is merged into another's.
    Merge { from: usize, into: usize },
    /// A replica draws a new actor.
    Retire { at: usize },
}

fn any_step() -> impl Strategy<Value = Step> {
    let replica = || 0..REPLICAS;
    let client = || 0..CLIENTS;
    prop_oneof![
        2 => (client(), replica()).prop_map(|(client, skips)| Step::Read { client, skips }),
        1 => (client(), replica(), any::<usize>())
            .prop_map(|(client, skips, nth)| Step::ReadVersion { client, skips, nth }),
        5 => (client(), replica(), 0u8..8)
            .prop_map(|(client, at, receivers)| Step::Write { client, at, receivers }),
        1 => (client(), replica(), 0..REPLICAS - 1, 0u8..8)
            .prop_map(|(client, at, skips, receivers)| Step::WriteBlindly { client, at, skips, receivers }),
        2 => (replica(), replica()).prop_map(|(from, into)| Step::Merge { from, into }),
        2 => replica().prop_map(|at| Step::Retire { at }),
    ]
}

#[derive(Clone, Default)]
struct Client {
    token: Context,
    /// All versions that the client was shown, and transitively all that their writers were shown.
    knows: Dots,
}

struct World {
    room: TokenRoom,
    replicas: Vec<Record>,
    actors: Vec<u64>,
    clients: Vec<Client>,
    /// Every write, and what its client knew.
    writes: BTreeMap<Dot, Dots>,
}

impl World {
    fn new(room: TokenRoom) -> Self {
        Self {
            room,
            replicas: vec![Record::absent(); REPLICAS],
            actors: (0..REPLICAS as u64).collect(),
            clients: vec![Client::default(); CLIENTS],
            writes: BTreeMap::new(),
        }
    }

    fn run(&mut self, step: Step) {
        match step {
            Step::Read { client, skips } => {
                let record = self.read(skips);
                self.clients[client] = Client {
                    token: token_cover_for_get(&record, self.room),
                    knows: self.known_with(record.dots()),
                };
            }
            Step::ReadVersion { client, skips, nth } => {
                let record = self.read(skips);
                let count = record.versions().len();
                let Some(shown) = record.dots().nth(nth % count.max(1)) else { return };
                let cover = token_cover_for_version(&record, shown, self.room);
                self.clients[client] =
                    Client { token: cover.expect("it survives"), knows: self.known_with([shown]) };
            }
            Step::Write { client, at, receivers } => {
                let Client { token, knows } = self.clients[client].clone();
                let replaced = token.intersect(self.replicas[at].dots());
                self.write(client, at, &token, &token, replaced, knows);
                self.spread(at, receivers);
            }
            Step::WriteBlindly { client, at, skips, receivers } => {
                let read = self.read_both(at, (at + 1 + skips) % REPLICAS);
                let replaced: Vec<Dot> = read.dots().collect();
                let knows = self.known_with(replaced.iter().copied());
                self.write(client, at, read.context(), &Context::new(), replaced, knows);
                self.spread(at, receivers);
            }
            Step::Merge { from, into } => self.merge(from, into),
            Step::Retire { at } => {
                self.actors[at] = self.actors.iter().max().expect("there are replicas") + 1;
            }
        }
    }

    /// Reads from the two replicas other than `skips`. Both hold the result afterwards.
    fn read(&mut self, skips: usize) -> Record {
        self.read_both((skips + 1) % REPLICAS, (skips + 2) % REPLICAS)
    }

    /// Merges the records of two replicas; both hold the result afterwards.
    fn read_both(&mut self, a: usize, b: usize) -> Record {
        self.merge(a, b);
        self.merge(b, a);
        self.replicas[a].clone()
    }

    fn write(
        &mut self,
        client: usize,
        at: usize,
        seen: &Context,
        token: &Context,
        replaced: Vec<Dot>,
        knows: Dots,
    ) {
        let content = value(&format!("write {}", self.writes.len()));
        let by = actor(self.actors[at]);
        let record = &mut self.replicas[at];
        let own = record.update(seen, content, HlcStamp::default(), by, 0);
        let token = token_cover_after_write(record, token, &replaced, own, self.room);
        self.writes.insert(own, knows.clone());
        let knows = knows.into_iter().chain([own]).collect();
        self.clients[client] = Client { token, knows };
    }

    fn spread(&mut self, from: usize, receivers: u8) {
        (0..REPLICAS)
            .filter(|into| receivers >> into & 1 == 1)
            .for_each(|into| self.merge(from, into));
    }

    fn merge(&mut self, from: usize, into: usize) {
        let record = self.replicas[from].clone();
        assert_eq!(self.replicas[into].merge(&record).alarms, []);
    }

    fn merged(&self, a: usize, b: usize) -> Record {
        let mut merged = self.replicas[a].clone();
        let _ = merged.merge(&self.replicas[b]);
        merged
    }

    /// The given versions, plus all versions that their writers knew.
    fn known_with(&self, dots: impl IntoIterator<Item = Dot>) -> Dots {
        dots.into_iter().flat_map(|dot| self.writes[&dot].iter().copied().chain([dot])).collect()
    }

    fn is_replaced(&self, dot: Dot) -> bool {
        self.writes.values().any(|knew| knew.contains(&dot))
    }

    fn check(&self) {
        for (a, b) in [(0, 1), (0, 2), (1, 2)] {
            let shown: Dots = self.merged(a, b).dots().collect();
            for dot in &shown {
                let false_siblings: Vec<_> = shown.intersection(&self.writes[dot]).collect();
                assert!(false_siblings.is_empty(), "{dot} had seen {false_siblings:?}");
            }
        }
        for client in &self.clients {
            let named = self.writes.keys().filter(|dot| client.token.contains(**dot));
            for dot in named.filter(|dot| !client.knows.contains(dot)) {
                assert!(self.is_replaced(*dot), "{dot} survives unseen, and a token names it");
            }
        }
    }

    /// After merging all replicas, exactly the versions that no later writer had seen must survive.
    fn check_convergence(&self) {
        let mut all = self.merged(0, 1);
        let _ = all.merge(&self.replicas[2]);
        let surviving: Dots =
            self.writes.keys().copied().filter(|dot| !self.is_replaced(*dot)).collect();
        assert_eq!(all.dots().collect::<Dots>(), surviving);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(3_000))]

    #[test]
    fn short_tokens_show_no_false_sibling_to_a_quorum_and_hide_nothing(
        steps in vec(any_step(), 1..40), usual in prop_oneof![Just(0usize), 12usize..80],
    ) {
        let mut world = World::new(TokenRoom::of(usual));
        for step in steps {
            world.run(step);
            world.check();
        }
        world.check_convergence();
    }
}
