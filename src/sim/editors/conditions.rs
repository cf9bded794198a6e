//! Editors that use the ETag and the context of each write's response as conditions.
//!
//! They have keys of their own, which nobody deletes without a condition. Edit 7 adds 2^7 to `/edits`. So the number in
//! its response names all edits that its client has seen. Each conditional write removes `/edits`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::join_all;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{Delivery, Shared, ms, terms};
use crate::properties::p17_merged_documents::WriteEnd;
use crate::properties::p21_narrow_conditions::{EditSet, Removal};
use crate::scenario::EDITED_KEYS;
use starling_node::operation::{Condition, EtagSet, Mutation, Seen, Write, WriteKind};
use starling_protocol::causality::{Content, Context, Intent, MOST_RECEIPTS, Value};
use starling_types::{Level, Lifespan};

/// Each edit of a key needs a bit of a positive `i64`.
const MAX_EDITS: usize = 63;

/// The key has to keep the receipts of all its writes.
const MAX_REMOVALS: usize = MOST_RECEIPTS - MAX_EDITS;

/// A token from a write's response, with the edits that its holder has seen.
struct HeldToken {
    token: Token,
    seen: EditSet,
}

enum Token {
    Etag(EtagSet),
    Context(Box<Context>),
}

pub(super) fn json_content(json: &serde_json::Value) -> Content {
    Content::Value(Value { body: json.to_string().into(), ..Value::default() })
}

fn any_level(random: &mut StdRng) -> Level {
    if random.random_bool(0.25) { Level::One } else { Level::Quorum }
}

impl Shared {
    /// Sends several edits at once, so that they share a round. Then tries all tokens of the key in random order.
    pub(super) async fn work_with_conditions(self: Arc<Self>, editor: u64) {
        let world = &self.world;
        let mut is_set_up = false;
        let mut random = StdRng::seed_from_u64(world.scenario.seed ^ 0xc0d1_0000 ^ editor);
        let mut held: BTreeMap<usize, Vec<HeldToken>> = BTreeMap::new();
        while !self.is_over.load(Ordering::Relaxed) {
            sleep(ms(random.random_range(1..3_000))).await;
            let node = random.random_range(0..world.machines.len());
            if !is_set_up {
                is_set_up = self.set_up(node, false).await;
                continue;
            }
            let key = random.random_range(EDITED_KEYS..world.scenario.keys.len());
            let level = any_level(&mut random);
            let count = random.random_range(1..=6);
            let edits = (0..count).map(|_| self.add_edit(key, level, random.random()));
            let mut tokens = held.remove(&key).unwrap_or_default();
            tokens.extend(join_all(edits).await.into_iter().flatten());
            tokens.shuffle(&mut random);
            for token in tokens {
                let next = self.remove_if(key, token, &mut random).await;
                held.entry(key).or_default().extend(next);
            }
            self.read(node, key, Level::Quorum).await;
        }
    }

    async fn add_edit(&self, key: usize, level: Level, seed: u64) -> Vec<HeldToken> {
        let number = {
            let mut stories = self.stories.lock();
            let edits = &mut stories.entry(key).or_default().conditions.edits;
            if edits.len() == MAX_EDITS {
                return Vec::new();
            }
            edits.push(None);
            edits.len() - 1
        };
        let content = json_content(&json!({"increment": {"/edits": 1_i64 << number}}));
        let write = self.named(key, (WriteKind::Edit, content), level, seed);
        let (end, tokens) = self.collect_tokens(&write, &mut StdRng::seed_from_u64(seed)).await;
        if matches!(end, WriteEnd::Acknowledged { is_quorum: true, .. }) {
            self.stories.lock().entry(key).or_default().conditions.edits[number] =
                Some(Instant::now());
        }
        tokens
    }

    /// Sends a DELETE, a PUT or an edit with the token as its condition.
    async fn remove_if(&self, key: usize, held: HeldToken, random: &mut StdRng) -> Vec<HeldToken> {
        let seed: u64 = random.random();
        let change = match random.random_range(0..3) {
            0 => (WriteKind::Whole, Content::Tombstone),
            1 => (WriteKind::Whole, json_content(&json!({"put": seed}))),
            _ => (WriteKind::Edit, json_content(&json!({"delete": ["/edits"]}))),
        };
        let mut write = self.named(key, change, any_level(random), seed);
        match held.token {
            Token::Etag(set) => write.mutation.conditions.push(Condition::SetIsOneOf(vec![set])),
            Token::Context(context) => write.mutation.seen = Seen::Token(*context),
        }
        {
            let mut stories = self.stories.lock();
            let removals = &mut stories.entry(key).or_default().conditions.removals;
            if removals.len() == MAX_REMOVALS {
                return Vec::new();
            }
            removals.insert(seed, Removal { begun: Instant::now(), seen: held.seen });
        }
        let (end, tokens) = self.collect_tokens(&write, random).await;
        if end == WriteEnd::NotApplied {
            self.stories.lock().entry(key).or_default().conditions.removals.remove(&seed);
        }
        tokens
    }

    /// Builds a write whose `Idempotency-Key` is `name`.
    pub(super) fn named(
        &self,
        key: usize,
        (kind, content): (WriteKind, Content),
        level: Level,
        name: u64,
    ) -> Write {
        let path = self.world.path(key);
        let mutation = Mutation { path, content, seen: Seen::OwnRead, conditions: Vec::new() };
        let intent = Some(Intent { key: name.into(), request: 1 });
        let lifespan = Lifespan::Kept;
        Write { kind, intent, lifespan, ..Write::new(mutation, terms(level, ms(0), 0)) }
    }

    /// Sends a write, and sometimes repeats it after its success. Returns the tokens of all responses.
    async fn collect_tokens(
        &self,
        write: &Write,
        random: &mut StdRng,
    ) -> (WriteEnd, Vec<HeldToken>) {
        let Delivery { end, response, .. } = self.deliver(write, random).await;
        let mut responses = Vec::from_iter(response);
        if !responses.is_empty() && random.random_bool(0.2) {
            sleep(ms(random.random_range(0..100))).await;
            responses.extend(self.deliver(write, random).await.response);
        }
        let tokens = responses.into_iter().flat_map(|(answer, context)| {
            let seen = answer.counters.get("/edits").copied().unwrap_or(0);
            let tokens = [answer.set.map(Token::Etag), context.map(Box::new).map(Token::Context)];
            tokens.into_iter().flatten().map(move |token| HeldToken { token, seen })
        });
        (end, tokens.collect())
    }
}
