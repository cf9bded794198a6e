//! Lists a whole bucket, fetching each page through a different node.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::{Client, ClientAnswer, shown_versions};
use crate::history::{ClientOutcome, Request};
use crate::scenario::Step;
use starling_node::operation::{List, ListAnswer, Selection, Service};
use starling_protocol::causality::Dot;
use starling_types::{Level, Order};

/// The page size. It is small, so that a list has several pages.
const PAGE: usize = 7;

/// The maximum number of page requests per list.
const TRIES: usize = 60;

/// The delay after a failed request.
const PAUSE: Duration = Duration::from_millis(200);

impl Client {
    /// Lists the bucket of a step's key.
    pub(super) async fn list(&mut self, step: &Step) {
        let number = self.world.history.begin(self.number, step.key, Request::List);
        let mut shown = BTreeMap::new();
        let mut cursor = None;
        let mut step = step.clone();
        for _ in 0..TRIES {
            step.node = (step.node + 1) % self.world.scenario.nodes;
            match self.page(&step, number, cursor.clone()).await {
                Some(page) => {
                    note(&mut shown, &page);
                    cursor = page.next;
                    if cursor.is_none() {
                        let is_quorum = self.is_quorum(&step);
                        return self.end(number, &step, ClientOutcome::Listed { shown, is_quorum });
                    }
                }
                None => self.world.pause(PAUSE).await,
            }
        }
        self.end(number, &step, ClientOutcome::Failed("the list did not finish".into()));
    }

    async fn page(
        &mut self,
        step: &Step,
        number: usize,
        cursor: Option<String>,
    ) -> Option<ListAnswer> {
        let selection = Selection {
            bucket: self.world.path(step.key).bucket,
            prefix: Bytes::new(),
            start: Bytes::new(),
            end: None,
            order: Order::Ascending,
        };
        let terms = self.terms(step, number);
        let list =
            List { selection, limit: PAGE, with_values: true, is_count: false, cursor, terms };
        let answer = self.send(step, number, move |node| {
            Box::pin(async move { ClientAnswer::Listed(Box::new(node.list(list).await)) })
        });
        match answer.await.ok()? {
            ClientAnswer::Listed(answer) => answer.ok(),
            _ => unreachable!("expected a list response"),
        }
    }

    /// Whether each key's read overlaps with all quorum writes.
    fn is_quorum(&self, step: &Step) -> bool {
        let scenario = &self.world.scenario;
        step.level == Level::Quorum && !scenario.may_lose_all_of(scenario.keys[step.key].bucket)
    }
}

/// Adds a page's keys and versions to `shown`.
fn note(shown: &mut BTreeMap<String, Vec<Dot>>, page: &ListAnswer) {
    for listed in &page.keys {
        let name = String::from_utf8_lossy(listed.key.as_bytes()).into_owned();
        let dots = shown_versions(&listed.shown).into_iter().map(|(dot, _)| dot);
        shown.insert(name, dots.collect());
    }
}
