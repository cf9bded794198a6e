//! Races an undo or a touch against a client's write, once for each key. Even keys are documents, and odd ones use `lww`.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::conditions::json_content;
use super::{Delivery, Shared, ms};
use crate::properties::p17_merged_documents::WriteEnd;
use crate::properties::p22_clients_win::{ClientWrite, Rival};
use crate::scenario::has_touches;
use starling_node::operation::{Condition, Seen, Write, WriteKind};
use starling_protocol::causality::{Content, Context};
use starling_types::Level;

/// The number of races at a time. It is odd, so that each racer gets both kinds of key.
pub(super) const RACERS: usize = 7;

/// A key before its race.
struct RacedKey {
    key: usize,
    /// The undo's condition.
    unchanged: Condition,
    /// `None` if the key has no value.
    context: Option<Context>,
}

impl Shared {
    pub(super) async fn race_undos(self: Arc<Self>, racer: usize) {
        let world = &self.world;
        let mut random = StdRng::seed_from_u64(world.scenario.seed ^ 0x0d00_0000 ^ racer as u64);
        let mut keys = (racer..world.scenario.keys.len()).step_by(RACERS);
        let mut is_set_up = false;
        while !self.is_over.load(Ordering::Relaxed) {
            sleep(ms(random.random_range(1..1_000))).await;
            let node = random.random_range(0..world.machines.len());
            if !is_set_up {
                is_set_up = self.set_up(node, racer == 0).await;
                continue;
            }
            let Some(key) = keys.next() else { return };
            let Some(raced) = self.damage(key, &mut random).await else { continue };
            // A fault that begins in this pause can part the two writes.
            sleep(ms(random.random_range(0..3_000))).await;
            let undoing = self.undo_or_touch(&raced, random.random());
            tokio::join!(biased; undoing, self.write_beside(&raced, random.random()));
            self.read(node, key, Level::Quorum).await;
        }
    }

    /// Leaves a key absent, or gives it a value that may expire. `None` if that write is in doubt.
    async fn damage(&self, key: usize, random: &mut StdRng) -> Option<RacedKey> {
        let absent = RacedKey { key, unchanged: Condition::NothingLive, context: None };
        if random.random_bool(0.2) {
            return Some(absent);
        }
        let damaged = Some(json!({"title": "damaged", "same": 1}));
        let mut write = self.write_of(key, WriteKind::Whole, damaged, random);
        let expires = random.random_bool(0.2);
        if expires {
            write.lifespan = "1ms".parse().expect("valid");
        }
        let Delivery { doubts, response, .. } = self.deliver(&write, random).await;
        let (answer, context) = response.filter(|_| doubts == 0)?;
        if expires {
            return Some(absent);
        }
        let unchanged = Condition::SetIsOneOf(vec![answer.set?]);
        Some(RacedKey { key, unchanged, context: Some(context?) })
    }

    async fn undo_or_touch(&self, raced: &RacedKey, seed: u64) {
        let random = &mut StdRng::seed_from_u64(seed);
        let earlier = match raced.context {
            None => Some(json!({"title": "earlier", "same": 1})),
            Some(_) => random.random_bool(0.7).then(|| json!({"title": "earlier", "same": 1})),
        };
        let mut write = self.write_of(raced.key, WriteKind::Yielding, earlier, random);
        let has_lww_value = !raced.key.is_multiple_of(2) && raced.context.is_some();
        if has_lww_value && has_touches(self.world.scenario.seed) {
            write.kind = WriteKind::Touch;
        } else {
            write.mutation.conditions.push(raced.unchanged.clone());
        }
        // A replica that is cut off takes this level, as another site would.
        if random.random() {
            write.terms.level = Some(Level::One);
        }
        sleep(ms(random.random_range(0..10))).await;
        self.deliver(&write, random).await;
    }

    async fn write_beside(&self, raced: &RacedKey, seed: u64) {
        let random = &mut StdRng::seed_from_u64(seed);
        let is_document = raced.key.is_multiple_of(2);
        // The condition of an absent key holds after a deletion too.
        let (own, kind) = match random.random_range(0..4) {
            0 if raced.context.is_some() => (ClientWrite::Delete, WriteKind::Whole),
            1 if is_document && raced.context.is_some() => {
                (ClientWrite::DeleteTitle, WriteKind::Edit)
            }
            2 if is_document => (ClientWrite::SetTitle, WriteKind::Edit),
            _ => (ClientWrite::Put, WriteKind::Whole),
        };
        let mut write = self.write_of(raced.key, kind, own.body(), random);
        // A write that has only a context takes no turn.
        if let Some(context) = raced.context.clone().filter(|_| !is_document && random.random()) {
            write.mutation.seen = Seen::Token(context);
            write.intent = None;
        }
        sleep(ms(random.random_range(0..10))).await;
        if let WriteEnd::Acknowledged { .. } = self.deliver(&write, random).await.end {
            let rival = Rival { write: own, acknowledged: Instant::now() };
            self.stories.lock().entry(raced.key).or_default().rival = Some(rival);
        }
    }

    fn write_of(
        &self,
        key: usize,
        kind: WriteKind,
        body: Option<Value>,
        random: &mut StdRng,
    ) -> Write {
        let content = body.as_ref().map_or(Content::Tombstone, json_content);
        let write = self.named(key, (kind, content), Level::Quorum, random.random());
        Write { lifespan: "none".parse().expect("valid"), ..write }
    }
}
