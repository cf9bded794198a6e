//! Reads the present state of the window's keys, and writes their earlier one.

use std::cell::Cell;
use std::collections::HashMap;

use anyhow::{anyhow, bail};
use http::StatusCode;
use serde_json::{Value, json};

use super::decision::{KeyPlan, MAYBE_DELETED, UndoRules, WRITTEN_MEANWHILE};
use super::window::{Window, WindowKey};
use crate::history::file::KeyState;
use starling_admin::client::{Client, KeyName, problem, quoted_key};
use starling_admin::errors::NotUnique;
use starling_admin::errors::Refused;
use starling_admin::pages::{read_large, read_of, run_batch, run_batch_with};
use starling_api::batch::{FailedOperation, OperationResult};
use starling_api::keys::KeyView;
use starling_types::{Key, Level};

const QUORUM: &str = "consistency=quorum&sloppy=false";

/// How often a key that keeps changing is read and written.
pub(super) const ATTEMPTS: usize = 50;

/// The size of a batch of writes. A larger write is sent alone.
const BATCH_BYTES: usize = 512 << 10;

/// The size of the writes that are planned at once. Values may have grown since the window.
const PLANNED_BYTES: usize = 8 << 20;

/// The outcome of an atomic batch.
pub(super) enum AtomicEnd {
    Written,
    /// A key has changed since it was read.
    Outdated,
    /// The bucket has rejected it for this reason.
    Rejected(anyhow::Error),
}

pub(super) struct UndoWriter<'a> {
    pub client: &'a Client,
    pub rules: UndoRules<'a>,
    /// The last idempotency key. It starts at a random number.
    pub last_id: Cell<u128>,
}

impl UndoWriter<'_> {
    /// Reads the keys, and gives the plan for each to `planned`. The plans heed the latest changes in `window`.
    pub(super) async fn plan<'k>(
        &self,
        window: Option<&Window>,
        keys: &[&'k WindowKey],
        mut planned: impl FnMut(&'k WindowKey, KeyPlan) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let read = |key: &&WindowKey| read_of(self.rules.bucket, &key.key);
        let mut large = Vec::new();
        let reading =
            run_batch_with(self.client, QUORUM, keys.iter().map(read).collect(), |at, result| {
                let plan = match result {
                    OperationResult::Failed(failed) => match failed.status {
                        404 => self.plan_absent(keys[at], failed.context.as_deref()),
                        413 => {
                            large.push(at);
                            return Ok(());
                        }
                        _ => return Err(failure(&keys[at].key, &failed)),
                    },
                    found => {
                        let view: KeyView = serde_json::from_value(serde_json::to_value(found)?)?;
                        let now = KeyState::try_from(view)?;
                        let refreshed =
                            window.map(|it| it.refreshed(keys[at], &now)).transpose()?;
                        self.rules.decide(refreshed.as_deref().unwrap_or(keys[at]), Some(&now))
                    }
                };
                planned(keys[at], plan)
            });
        reading.await?;
        for at in large {
            planned(keys[at], self.plan_large(keys[at]).await?)?;
        }
        Ok(())
    }

    /// No condition tells two deletions apart. But with the read's context, the write replaces no later deletion, and
    /// yields to it.
    fn plan_absent(&self, key: &WindowKey, context: Option<&str>) -> KeyPlan {
        let mut plan = self.rules.decide(key, None);
        if let Some(first) =
            plan.operations.first_mut().filter(|_| self.rules.limits.needs_yielding())
        {
            first["context"] = context.into();
        }
        plan
    }

    /// Plans a key whose present value does not fit into a batch. The history has that value, unless it was written later.
    async fn plan_large(&self, key: &WindowKey) -> anyhow::Result<KeyPlan> {
        let path = format!(
            "{}?{QUORUM}",
            KeyName::new(self.rules.bucket.clone(), key.key.clone()).path("kv")
        );
        let response = self.client.send_again(|| self.client.request("HEAD", &path)).await?;
        if let Some(to) = key.to.as_ref().filter(|to| response.header("etag") == Some(&to.etag)) {
            return Ok(self.rules.decide(key, Some(to)));
        }
        let now = read_large(self.client, self.rules.bucket, &key.key, Level::Quorum).await?;
        Ok(self.rules.decide(key, now.map(KeyState::try_from).transpose()?.as_ref()))
    }

    /// Undoes each key by itself, and gives its last plan to `ended`.
    pub(super) async fn write_each(
        &self,
        window: &Window,
        keys: &[WindowKey],
        mut ended: impl FnMut(KeyPlan) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut groups: Vec<(usize, Vec<&WindowKey>)> = vec![(1, keys.iter().collect())];
        while let Some((attempt, keys)) = groups.pop() {
            let mut plans = Vec::new();
            let mut postponed = Vec::new();
            let mut bytes = 0;
            let planning = self.plan(Some(window), &keys, |key, mut plan| {
                if attempt == ATTEMPTS && !plan.operations.is_empty() {
                    plan.give_up("it keeps changing; run the command again, or pause its clients");
                }
                if plan.operations.is_empty() {
                    return ended(plan);
                }
                if bytes < PLANNED_BYTES {
                    bytes += plan
                        .operations
                        .iter()
                        .filter_map(|it| it["value"].as_str())
                        .map(str::len)
                        .sum::<usize>();
                    plans.push((key, plan));
                } else {
                    postponed.push(key);
                }
                Ok(())
            });
            planning.await?;
            groups
                .extend(postponed.chunks(plans.len().max(1)).map(|keys| (attempt, keys.to_vec())));
            self.spare_deleted(window, &mut plans).await?;
            for (_, plan) in plans.extract_if(.., |(_, plan)| plan.operations.is_empty()) {
                ended(plan)?;
            }
            let outdated = self.write(plans, &mut ended).await?;
            groups.extend((!outdated.is_empty()).then_some((attempt + 1, outdated)));
        }
        Ok(())
    }

    /// Gives up the plans for absent keys that a client has deleted again just before they were read.
    async fn spare_deleted(
        &self,
        window: &Window,
        plans: &mut [(&WindowKey, KeyPlan)],
    ) -> anyhow::Result<()> {
        let revives = |plan: &KeyPlan| !plan.operations[0]["if_none_match"].is_null();
        if plans.iter().any(|(_, plan)| revives(plan)) {
            window.catch_up(self.client, self.rules.bucket).await?;
        }
        for (_, plan) in plans.iter_mut().filter(|(_, plan)| revives(plan)) {
            if window.later(plan.key.as_bytes())?.is_some() {
                plan.give_up(WRITTEN_MEANWHILE);
            } else if !self.rules.with_deleted && window.may_be_deleted(plan.key.as_bytes())? {
                plan.give_up(MAYBE_DELETED);
            }
        }
        Ok(())
    }

    /// Reads the keys of yielding writes again, because such a write succeeds even if a client's write wins.
    async fn confirm(
        &self,
        written: Vec<(&WindowKey, KeyPlan)>,
        mut ended: impl FnMut(KeyPlan) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let keys: Vec<&WindowKey> = written.iter().map(|(key, _)| *key).collect();
        let mut plans: HashMap<&[u8], KeyPlan> =
            written.into_iter().map(|(key, plan)| (key.key.as_bytes(), plan)).collect();
        let correct = |key: &WindowKey, after: KeyPlan| {
            let mut plan = plans.remove(key.key.as_bytes()).expect("each key is read once");
            plan.correct_by(after, self.rules.limits.has_documents);
            ended(plan)
        };
        // The latest changes would include the undo's own writes.
        self.plan(None, &keys, correct).await
    }

    /// Carries the plans out. Returns the keys that have changed since they were read.
    async fn write<'k>(
        &self,
        mut plans: Vec<(&'k WindowKey, KeyPlan)>,
        mut ended: impl FnMut(KeyPlan) -> anyhow::Result<()>,
    ) -> anyhow::Result<Vec<&'k WindowKey>> {
        let mut outdated = Vec::new();
        let mut unconfirmed = Vec::new();
        let yields = self.rules.limits.needs_yielding();
        let parameters = format!("{QUORUM}{}", if yields { "&yield=true" } else { "" });
        while !plans.is_empty() {
            let operations = self.next_batch(&mut plans);
            let sent: Vec<_> = plans.drain(..operations.len()).collect();
            let results = run_batch(self.client, &parameters, operations).await?;
            for ((key, mut plan), result) in sent.into_iter().zip(results) {
                match result {
                    OperationResult::Failed(failed) if failed.status == 412 => outdated.push(key),
                    OperationResult::Failed(failed)
                        if failed.status == 413 || failed.code == NotUnique::CODE =>
                    {
                        plan.give_up(&failed.detail);
                        ended(plan)?;
                    }
                    OperationResult::Failed(failed) => return Err(failure(&plan.key, &failed)),
                    _ if !plan.operations.is_empty() => plans.push((key, plan)),
                    _ if yields => unconfirmed.push((key, plan)),
                    _ => ended(plan)?,
                }
            }
        }
        self.confirm(unconfirmed, ended).await?;
        Ok(outdated)
    }

    /// Takes the next write out of each of the first plans.
    fn next_batch(&self, plans: &mut [(&WindowKey, KeyPlan)]) -> Vec<Value> {
        let mut operations = Vec::new();
        let mut bytes = 0;
        for (_, plan) in plans {
            bytes += plan.operations[0].to_string().len();
            if bytes > BATCH_BYTES && !operations.is_empty() {
                break;
            }
            let mut operation = plan.operations.remove(0);
            operation["idempotency_key"] = self.next_id().into();
            operations.push(operation);
        }
        operations
    }

    pub(super) async fn write_atomically(
        &self,
        operations: Vec<Value>,
    ) -> anyhow::Result<AtomicEnd> {
        let body = json!({"atomic": true, "operations": operations});
        let id = self.next_id();
        let request = || self.client.request("POST", "/v1/batch?timeout=30s").repeatable();
        let response =
            self.client.send_again(|| request().header("idempotency-key", &id).json(&body)).await?;
        Ok(match response.status {
            StatusCode::OK => AtomicEnd::Written,
            StatusCode::PRECONDITION_FAILED => AtomicEnd::Outdated,
            StatusCode::BAD_REQUEST | StatusCode::CONFLICT | StatusCode::PAYLOAD_TOO_LARGE => {
                AtomicEnd::Rejected(problem(&response))
            }
            _ => bail!(problem(&response)),
        })
    }

    fn next_id(&self) -> String {
        self.last_id.update(|id| id.wrapping_add(1));
        format!("{:032x}", self.last_id.get())
    }
}

fn failure(key: &Key, failed: &FailedOperation<'_>) -> anyhow::Error {
    let mut refused = Refused::of_operation(failed);
    // An undo always needs a quorum.
    refused.detail = failed.detail.trim_end_matches(", or ask for a lower level").into();
    anyhow!(refused).context(format!("key {}", quoted_key(key)))
}
