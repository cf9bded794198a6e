//! E6: a shop in an exact bucket, with conditions on fields, counts, and indexes that have a prefix.
//!
//! Several clerks try to ship the same order. The batch that ships it also opens a new order, so the number of open orders
//! never changes. Orders have the address of the only user, and receipts look like open orders. Only the prefixes keep
//! them out of the indexes.

mod badges;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::try_join_all;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value as Json, json};
use tokio::time::sleep;

use super::Stage;
use super::clients::{ExactClients, TRIES, path, terms};
use crate::evidence::Violation;
use starling_node::Node;
use starling_node::operation::{
    Atomic, AtomicAnswer, AtomicOperation, AtomicResult, BucketPatch, ExactFailure, IndexQuery,
    List, ListAnswer, Mutation, OperationError, QueryParts, Seen, Selection, Service, Write,
    WriteKind,
};
use starling_protocol::causality::{Content, Intent, Value};
use starling_types::{IndexName, Lifespan, Order};

const NAME: &str = "E6 shop";

/// The beginning of all keys of the shop.
pub(super) const SHOP: &str = "shop/";
const ORDERS: &str = "shop/order/";
const USER: &str = "shop/user/ada";
const MAIL: &str = "ada@example.org";

const OPEN_ORDERS: u64 = 5;
const CLERKS: u64 = 4;

pub(super) struct Shop {
    stage: Stage,
    /// The revision at which the user was written. Checks must not change it.
    user_revision: u64,
    ledger: Mutex<Ledger>,
}

/// The orders, as the clerks know them.
#[derive(Default)]
struct Ledger {
    open: BTreeSet<u64>,
    /// The orders that any clerk has tried to ship.
    tried: BTreeSet<u64>,
    /// Each shipped order, with the clerk who has succeeded.
    shipped: BTreeMap<u64, u64>,
}

fn ensure(holds: bool, text: impl FnOnce() -> String) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation::new(NAME, text())) }
}

fn order_key(order: u64) -> String {
    format!("{ORDERS}{order}")
}

fn operation(stage: &Stage, kind: WriteKind, key: &str, json: &Json) -> AtomicOperation {
    let content = Content::Value(Value { body: json.to_string().into(), ..Value::default() });
    let path = path(&stage.bucket, key);
    let seen = Seen::OwnRead;
    let write = Write::new(Mutation { path, content, seen, conditions: Vec::new() }, terms(None));
    let lifespan = if kind == WriteKind::Edit { Lifespan::Kept } else { Lifespan::Endless };
    AtomicOperation::Write(Box::new(Write { kind, lifespan, ..write }))
}

fn put_open(stage: &Stage, key: &str) -> AtomicOperation {
    operation(stage, WriteKind::Whole, key, &json!({"status": "open", "mail": MAIL}))
}

fn any_member(stage: &Stage, random: &mut StdRng) -> usize {
    *stage.members().choose(random).expect("there are members")
}

/// Repeats a batch through random nodes until its outcome is known.
async fn commit(
    stage: &Stage,
    operations: Vec<AtomicOperation>,
    random: &mut StdRng,
) -> Result<AtomicAnswer, Violation> {
    let intent = Some(Intent { key: random.random(), request: 0 });
    for _ in 0..TRIES {
        let operations = operations.clone();
        let sending = stage.through(any_member(stage, random), async move |node, bucket| {
            node.atomic(Atomic { bucket, operations, intent, account: None, terms: terms(None) })
                .await
        });
        if let Some(Ok(answer)) = sending.await {
            return Ok(answer);
        }
        sleep(Duration::from_millis(150)).await;
    }
    Err(Violation::new(NAME, "a batch gets no response"))
}

fn revision_of(result: &AtomicResult) -> Option<u64> {
    if let AtomicResult::Wrote(wrote) = result { wrote.revision } else { None }
}

fn refusal_of(result: &AtomicResult) -> Option<&ExactFailure> {
    match result {
        AtomicResult::Refused(OperationError::Exact(failure)) => Some(failure),
        _ => None,
    }
}

impl Shop {
    /// Stores the user and the first orders, and then declares the indexes, so that their builds meet other keys too.
    pub(super) async fn open(stage: &Stage, random: &mut StdRng) -> Result<Self, Violation> {
        let keys = [USER.into()].into_iter().chain((0..OPEN_ORDERS).map(order_key));
        let stored = commit(stage, keys.map(|key| put_open(stage, &key)).collect(), random).await?;
        let indexes = json!({
            "by-mail": {"fields": ["/mail"], "unique": true, "prefix": "shop/user/"},
            "by-status": {"fields": ["/status"], "prefix": ORDERS},
        });
        let patch = BucketPatch { indexes: Some(indexes), ..BucketPatch::default() };
        let declare = async move |node: Arc<Node>, bucket| {
            node.patch_bucket(bucket, patch).await.is_ok_and(|(_, goes_on)| !goes_on)
        };
        stage.operate("declares the shop's indexes", declare).await?;
        let ledger = Ledger { open: (0..OPEN_ORDERS).collect(), ..Ledger::default() };
        let user_revision =
            revision_of(&stored.results[0]).expect("nothing refuses the first batch");
        Ok(Self { stage: stage.clone(), user_revision, ledger: Mutex::new(ledger) })
    }

    /// Runs the clerks until the other clients are done, and then compares the orders with the ledger.
    pub(super) async fn run(self, clients: Arc<ExactClients>, seed: u64) -> Result<(), Violation> {
        let clerks =
            try_join_all((0..CLERKS).map(|clerk| self.work(&clients, clerk, seed ^ clerk)));
        tokio::try_join!(clerks, badges::run(&self.stage, &clients, seed ^ (CLERKS + 1)))?;
        // With a clerk's seed, this would repeat that clerk's `Idempotency-Key`s.
        self.check_orders(&mut StdRng::seed_from_u64(seed ^ CLERKS)).await
    }

    async fn work(&self, clients: &ExactClients, clerk: u64, seed: u64) -> Result<(), Violation> {
        let mut random = StdRng::seed_from_u64(seed);
        while !clients.are_done.load(Ordering::Relaxed) {
            match random.random_range(0..10) {
                0..3 => self.count_open(&mut random).await?,
                3 => self.count_all(&mut random).await?,
                4 => self.add_twin(&mut random).await?,
                _ => self.ship(clerk, &mut random).await?,
            }
            // The clerks slow down as the bucket grows. The simulator copies a bucket in tiny pages, so a large one would
            // not settle in time.
            let longest_ms = 60 + 4 * self.ledger.lock().shipped.len() as u64;
            sleep(Duration::from_millis(random.random_range(0..longest_ms))).await;
        }
        Ok(())
    }

    async fn ship(&self, clerk: u64, random: &mut StdRng) -> Result<(), Violation> {
        let stage = &self.stage;
        let order = *self.ledger.lock().open.first().expect("orders are open");
        self.ledger.lock().tried.insert(order);
        let check = json!({"expect": {"/mail": MAIL, "/banned": null}});
        let ship =
            json!({"expect": {"/status": "open"}, "set": {"/status": "shipped", "/by": clerk}});
        let operations = vec![
            operation(stage, WriteKind::Edit, USER, &check),
            operation(stage, WriteKind::Edit, &order_key(order), &ship),
            put_open(stage, &order_key(order + OPEN_ORDERS)),
            put_open(stage, &format!("{SHOP}receipt/{}", order % OPEN_ORDERS)),
        ];
        let AtomicAnswer { is_done, results, .. } = commit(stage, operations, random).await?;
        if !is_done {
            let names_status = matches!(refusal_of(&results[1]), Some(ExactFailure::Field(it, _)) if it.field == "/status");
            return ensure(names_status, || format!("order {order} is refused with {results:?}"));
        }
        ensure(revision_of(&results[0]) == Some(self.user_revision), || {
            "a check has written its key".into()
        })?;
        let mut ledger = self.ledger.lock();
        ledger.open.remove(&order);
        ledger.open.insert(order + OPEN_ORDERS);
        let first = ledger.shipped.insert(order, clerk);
        ensure(first.is_none(), || {
            format!("clerks {first:?} and {clerk} have both shipped order {order}")
        })
    }

    /// Tries to add a second user with the same address.
    async fn add_twin(&self, random: &mut StdRng) -> Result<(), Violation> {
        let answer =
            commit(&self.stage, vec![put_open(&self.stage, "shop/user/eve")], random).await?;
        let is_refused = matches!(refusal_of(&answer.results[0]), Some(ExactFailure::NotUnique(_)));
        ensure(is_refused, || format!("a second user with the address gets {answer:?}"))
    }

    /// Reads a page of the orders: of all, or by the index those that are open.
    async fn page(&self, list: List, is_open: bool, random: &mut StdRng) -> Option<ListAnswer> {
        let reading = self.stage.through(any_member(&self.stage, random), async move |node, _| {
            if !is_open {
                return node.list(list).await.ok();
            }
            let parts = QueryParts { equal: Some(r#"["open"]"#.into()), ..QueryParts::default() };
            let query = IndexQuery::new(IndexName::new("by-status").ok()?, &parts).ok()?;
            node.find(list, query).await.ok()
        });
        reading.await.flatten()
    }

    fn count_of(&self, prefix: &'static str, limit: usize, cursor: Option<String>) -> List {
        let bucket = self.stage.bucket.clone();
        let selection = Selection {
            bucket,
            prefix: prefix.into(),
            start: "".into(),
            end: None,
            order: Order::Ascending,
        };
        List { selection, limit, with_values: false, is_count: true, cursor, terms: terms(None) }
    }

    async fn count_open(&self, random: &mut StdRng) -> Result<(), Violation> {
        let Some(page) = self.page(self.count_of("", 100, None), true, random).await else {
            return Ok(());
        };
        ensure(page.counted as u64 == OPEN_ORDERS && page.next.is_none(), || {
            format!("the count of open orders is {page:?}")
        })
    }

    async fn count_all(&self, random: &mut StdRng) -> Result<(), Violation> {
        let least = OPEN_ORDERS as usize + self.ledger.lock().shipped.len();
        let mut count = 0;
        let mut cursor = None;
        loop {
            let Some(page) = self.page(self.count_of(ORDERS, 50, cursor), false, random).await
            else {
                return Ok(());
            };
            count += page.counted;
            cursor = page.next;
            if cursor.is_none() {
                break;
            }
        }
        let most = OPEN_ORDERS as usize + self.ledger.lock().tried.len();
        ensure((least..=most).contains(&count), || {
            format!("{count} orders are counted, not {least} to {most}")
        })
    }

    /// Each order that a clerk has tried must be shipped, and by the clerk who was told so.
    async fn check_orders(&self, random: &mut StdRng) -> Result<(), Violation> {
        let (tried, shipped) = {
            let ledger = self.ledger.lock();
            (ledger.tried.clone(), ledger.shipped.clone())
        };
        for orders in Vec::from_iter(tried).chunks(500) {
            let check = |order: &u64| {
                let check = json!({"expect": {"/status": "shipped", "/by": shipped.get(order)}});
                operation(&self.stage, WriteKind::Edit, &order_key(*order), &check)
            };
            let answer = commit(&self.stage, orders.iter().map(check).collect(), random).await?;
            let wrong = orders.iter().zip(&answer.results).find(|(_, it)| refusal_of(it).is_some());
            ensure(answer.is_done, || format!("an order differs from the ledger: {wrong:?}"))?;
        }
        ensure(!shipped.is_empty(), || "no order was shipped".into())
    }
}
