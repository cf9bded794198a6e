//! The *follower*: a client that reads the change feed for one workload's keys, switching nodes for each page.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::sleep;

use crate::client::TIMEOUT;
use crate::history::{Attempt, Item, Kind, Operation, Outcome};
use crate::nodes::{Request, elements, item_of};
use crate::run::Run;
use crate::workloads::Workload;

/// The time between two pages.
pub(crate) const PAUSE: Duration = Duration::from_millis(250);

/// The page sizes, used in rotation. Small pages test resuming from the middle of the feed.
const LIMITS: [usize; 4] = [3, 1_000, 30, 1_000];

/// A longer position is sent as the body of a POST. Only large clusters have one.
const LONGEST_IN_URL: usize = 2_000;

const BEGINNING: &str = "beginning";

pub(crate) struct Follower<'a> {
    run: &'a Run,
    pub workload: &'static Workload,
    position: String,
    requests: usize,
    /// The follower's copy of the data, built from the feed. Deleted keys are removed.
    copy: BTreeMap<String, Item>,
    /// The keys received since the feed was reset. All other keys are removed once the follower has caught up. `None`
    /// outside a reset.
    renewed: Option<BTreeSet<String>>,
}

impl<'a> Follower<'a> {
    pub(crate) fn new(run: &'a Run, workload: &'static Workload) -> Self {
        let position = BEGINNING.into();
        let copy = BTreeMap::new();
        Self { run, workload, position, requests: 0, copy, renewed: None }
    }

    /// Follows until the run stops.
    pub(crate) async fn run(&mut self) {
        while self.run.progress.stop.run_until_cancelled(sleep(PAUSE)).await.is_some() {
            self.next_page().await;
        }
    }

    pub(crate) fn copy(&self) -> Vec<Item> {
        self.copy.values().cloned().collect()
    }

    /// Requests one page. Returns whether the follower has caught up; `None` if the request has failed.
    pub(crate) async fn next_page(&mut self) -> Option<bool> {
        let run = self.run;
        let prefix = self.run.prefix_of(self.workload);
        self.requests += 1;
        let bucket = run.bucket(self.workload.bucket);
        let limit = LIMITS[self.requests % LIMITS.len()];
        let target = format!("/v1/changes/{bucket}?values=true&limit={limit}&prefix={prefix}");
        let request = match self.position.len() > LONGEST_IN_URL {
            true => Request::new(reqwest::Method::POST, target).text(&self.position),
            false => Request::get(format!("{target}&since={}", self.position)),
        };
        let begun_us = run.now_us();
        let response = run.nodes().send(self.requests, &request, TIMEOUT).await;
        let page = response.json();
        let next = page["next"].as_str().filter(|_| response.status == 200)?;
        let is_first = std::mem::replace(&mut self.position, next.into()) == BEGINNING;
        run.history().run.resets += u64::from(page["reset"] == true && !is_first);

        let items: Vec<Item> =
            elements(&page["changes"]).iter().map(|entry| item_of(entry, &prefix)).collect();
        let is_caught_up = page["caught_up"] == true;
        self.apply(&items, page["reset"] == true, is_caught_up);
        if !items.is_empty() {
            let node = run.nodes().url(self.requests).into();
            let ended_us = run.now_us();
            let attempts = vec![Attempt { node, begun_us, ended_us, error: None, hurried: false }];
            let operation = self.workload.operation(Kind::Changes, begun_us);
            run.record(Operation { ended_us, outcome: Outcome::Ok, items, attempts, ..operation });
        }
        Some(is_caught_up)
    }

    fn apply(&mut self, items: &[Item], is_reset: bool, is_caught_up: bool) {
        if is_reset {
            self.renewed = Some(BTreeSet::new());
        }
        for item in items {
            if item.values.is_empty() {
                self.copy.remove(&item.key);
            } else {
                self.copy.insert(item.key.clone(), item.clone());
            }
            if let Some(renewed) = &mut self.renewed {
                renewed.insert(item.key.clone());
            }
        }
        if let Some(renewed) = self.renewed.take_if(|_| is_caught_up) {
            self.copy.retain(|key, _| renewed.contains(key));
        }
    }
}
