//! Reads the present state of the window's keys, and writes their earlier one.

use std::cell::Cell;

use anyhow::{anyhow, bail};
use http::StatusCode;
use serde_json::{Value, json};

use super::decision::{KeyPlan, UndoRules};
use super::window::WindowKey;
use crate::backup::history::file::KeyState;
use crate::client::{Client, problem, quoted_key};
use crate::exit::NotUnique;
use crate::limits;
use crate::pages::{read_of, run_batch, run_batch_with, send_again};
use starling_api::batch::{FailedOperation, OperationResult};
use starling_api::keys::KeyView;
use starling_types::Key;

const QUORUM: &str = "consistency=quorum&sloppy=false";

/// How often a key that keeps changing is read and written.
pub const ATTEMPTS: usize = 50;

/// The size of a batch of writes. A larger write is sent alone.
const BATCH_BYTES: usize = 512 << 10;

/// The outcome of an atomic batch.
pub enum AtomicEnd {
    Written,
    /// A key has changed since it was read.
    Outdated,
    /// The bucket has rejected it for this reason.
    Rejected(anyhow::Error),
}

pub struct UndoWriter<'a> {
    pub client: &'a Client,
    pub rules: UndoRules<'a>,
    /// The last idempotency key. It starts at a random number.
    pub last_id: Cell<u128>,
}

impl UndoWriter<'_> {
    /// Reads the keys, and gives the plan for each to `planned`, with the key's index.
    pub async fn plan(
        &self,
        keys: &[WindowKey],
        mut planned: impl FnMut(usize, KeyPlan) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let read = |key: &WindowKey| read_of(self.rules.bucket, &key.key);
        let reading =
            run_batch_with(self.client, QUORUM, keys.iter().map(read).collect(), |at, result| {
                let plan = match result {
                    OperationResult::Failed(failed) => match failed.status {
                        404 => self.rules.decide(&keys[at], None),
                        413 => KeyPlan::skipping(
                            &keys[at],
                            None,
                            "its present value is too large for an undo, and is not shown",
                        ),
                        _ => return Err(failure(&keys[at].key, &failed)),
                    },
                    found => {
                        let view: KeyView = serde_json::from_value(serde_json::to_value(found)?)?;
                        self.rules.decide(&keys[at], Some(&KeyState::try_from(view)?))
                    }
                };
                planned(at, plan)
            });
        reading.await
    }

    /// Undoes each key by itself, and gives its last plan to `ended`.
    pub async fn write_each(
        &self,
        mut keys: Vec<WindowKey>,
        mut ended: impl FnMut(KeyPlan) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        for attempt in 1..=ATTEMPTS {
            let (mut plans, mut is_outdated) = (Vec::new(), vec![false; keys.len()]);
            let planning = self.plan(&keys, |at, mut plan| {
                if attempt == ATTEMPTS && !plan.operations.is_empty() {
                    plan.give_up("it keeps changing; run the command again, or pause its clients");
                }
                if plan.operations.is_empty() {
                    return ended(plan);
                }
                plans.push((at, plan));
                Ok(())
            });
            planning.await?;
            while !plans.is_empty() {
                let operations = self.next_batch(&mut plans);
                let sent: Vec<_> = plans.drain(..operations.len()).collect();
                for ((at, mut plan), result) in
                    sent.into_iter().zip(run_batch(self.client, QUORUM, operations).await?)
                {
                    match result {
                        OperationResult::Failed(failed) if failed.status == 412 => {
                            is_outdated[at] = true
                        }
                        OperationResult::Failed(failed)
                            if failed.status == 413 || failed.code == NotUnique::CODE =>
                        {
                            plan.give_up(&failed.detail);
                            ended(plan)?;
                        }
                        OperationResult::Failed(failed) => return Err(failure(&plan.key, &failed)),
                        _ if plan.operations.is_empty() => ended(plan)?,
                        _ => plans.push((at, plan)),
                    }
                }
            }
            keys = keys
                .into_iter()
                .zip(is_outdated)
                .filter_map(|(key, is_outdated)| is_outdated.then_some(key))
                .collect();
        }
        Ok(())
    }

    /// Takes the next write out of each of the first plans.
    fn next_batch(&self, plans: &mut [(usize, KeyPlan)]) -> Vec<Value> {
        let (mut operations, mut bytes) = (Vec::new(), 0);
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

    pub async fn write_atomically(&self, operations: Vec<Value>) -> anyhow::Result<AtomicEnd> {
        let (body, id) = (json!({"atomic": true, "operations": operations}), self.next_id());
        let request = || self.client.request("POST", "/v1/batch?timeout=30s").repeatable();
        let response =
            send_again(|| Ok(request().header("idempotency-key", &id).json(&body))).await?;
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
    anyhow!(
        "key {}: {} ({}){}",
        quoted_key(key),
        failed.detail,
        failed.code,
        limits::advice(&failed.code)
    )
}
