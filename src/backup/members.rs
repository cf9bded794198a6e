//! The requests of `backup create` to each node: take a hold, make a checkpoint, and download its files.
//!
//! During a *hold*, a node purges nothing, and keeps delivered hints and moved replicas. This makes it safe for the
//! nodes to take their checkpoints at different moments.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use http::StatusCode;
use serde::de::DeserializeOwned;
use serde_json::Value;
use starling_client::Answer;

use super::documents::BackupPlan;
use crate::properties::UntypedBuckets;
use starling_admin::client::{Client, Endpoints, LONGEST, json, problem, read, send};
use starling_admin::errors::in_one_line;
use starling_admin::supported::read_supported;
use starling_api::checkpoints::{CheckpointView, HoldView, SavedFile};
use starling_api::cluster::{ClusterView, NodeRole, NodeState};
use starling_types::{BackupId, NodeId};

/// The timeout for calls that are quick on a healthy node. It is short, so that the one-minute holds on the other nodes
/// don't expire while one node hangs.
const QUICK: Duration = Duration::from_secs(10);

/// A failure after which the backup begins again, with new checkpoints.
#[derive(Debug, thiserror::Error)]
#[error("{why}")]
pub(crate) struct BeginAgain {
    /// The node that has failed, if it was one node.
    pub node: Option<NodeId>,
    pub why: String,
}

#[derive(Clone, Debug)]
pub(crate) struct BackupMember {
    pub id: NodeId,
    client: Client,
}

impl BackupMember {
    /// Begins a hold. The inner error says why this node can take no part.
    pub(crate) async fn hold(&self, id: BackupId) -> anyhow::Result<Result<HoldView, String>> {
        let request = self.client.request("PUT", &format!("/v1/holds/{id}")).timeout(QUICK);
        let answer = match send(request).await {
            Ok(answer) => answer,
            Err(error) => return Ok(Err(in_one_line(&error))),
        };
        if matches!(answer.status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
            return Err(problem(&answer));
        }
        Ok(match parsed::<HoldView>(&answer) {
            Ok(hold) if hold.node == self.id => Ok(hold),
            Ok(hold) => Err(format!("{} responds at its address", hold.node)),
            Err(error) => Err(in_one_line(&error)),
        })
    }

    /// Fetches the description of the node's checkpoint.
    pub(crate) async fn checkpoint(&self, id: BackupId) -> Result<CheckpointView, BeginAgain> {
        self.call("GET", &format!("/v1/checkpoints/{id}")).await
    }

    /// Downloads a file, and calls `got` with the size of each chunk.
    pub(crate) async fn download(
        &self,
        id: BackupId,
        file: &SavedFile,
        got: impl Fn(u64),
    ) -> Result<Bytes, BeginAgain> {
        let mut content = Vec::with_capacity(file.bytes as usize);
        while (content.len() as u64) < file.bytes {
            let path = format!("/v1/checkpoints/{id}/{}?offset={}", file.name, content.len());
            let answer =
                self.client.send_again(|| self.client.request("GET", &path).timeout(LONGEST)).await;
            let answer = answer.map_err(|error| self.failed(&error))?;
            if !answer.status.is_success() {
                return Err(self.failed(&problem(&answer)));
            }
            if answer.body.is_empty() {
                return Err(
                    self.failed(&anyhow!("{} is shorter than its manifest says", file.name))
                );
            }
            got(answer.body.len() as u64);
            content.extend_from_slice(&answer.body);
        }
        Ok(content.into())
    }

    /// Deletes a hold or a checkpoint. A failure does not matter: the node deletes both by itself later.
    pub(crate) async fn release(&self, what: &str, id: BackupId) {
        let request = self.client.request("DELETE", &format!("/v1/{what}/{id}"));
        drop(send(request.timeout(QUICK)).await);
    }

    pub(crate) fn failed(&self, error: &anyhow::Error) -> BeginAgain {
        let why = format!("{}: {}", self.id, in_one_line(error));
        BeginAgain { node: Some(self.id.clone()), why }
    }

    async fn call<T: DeserializeOwned>(&self, method: &str, path: &str) -> Result<T, BeginAgain> {
        let answer = self.client.send_again(|| self.client.request(method, path)).await;
        let has_ended = answer.as_ref().is_ok_and(|it| it.status == StatusCode::NOT_FOUND);
        answer.and_then(|answer| parsed(&answer)).map_err(|error| {
            let failed = self.failed(&error);
            // A 404 means that the hold or checkpoint is gone. A new cluster state ends the holds of all nodes, so
            // don't blame this node.
            BeginAgain { node: failed.node.filter(|_| !has_ended), ..failed }
        })
    }
}

fn parsed<T: DeserializeOwned>(answer: &Answer) -> anyhow::Result<T> {
    read(&json(answer)?)
}

/// The nodes of one attempt.
pub(crate) struct BackupMembers {
    pub cluster_id: String,
    partitions: u32,
    feature_level: u8,
    /// In the order of their ids.
    pub present: Vec<BackupMember>,
    /// The nodes that take no part, and why.
    pub absent: BTreeMap<NodeId, String>,
}

impl BackupMembers {
    /// Fetches the nodes of the cluster, and leaves out those in `absent`.
    pub(crate) async fn find(
        nodes: &Endpoints,
        mut absent: BTreeMap<NodeId, String>,
    ) -> anyhow::Result<Self> {
        let client = nodes.client()?;
        let answer = client.send_again(|| client.request("GET", "/v1/cluster")).await?;
        let mut cluster = read_supported(&json(&answer)?)?;
        nodes.locate(&mut cluster).await;
        // A node that has lost its disk is listed twice. The map keeps its last entry, which is the current one.
        let listed: BTreeMap<_, _> = cluster.nodes.iter().map(|node| (&node.id, node)).collect();
        let mut present = Vec::new();
        for node in listed.into_values().filter(|node| node.role != NodeRole::Candidate) {
            let client = match node.state {
                NodeState::Down => Err(anyhow!("it is down")),
                _ => nodes.client_for(&cluster, node),
            };
            match client {
                _ if absent.contains_key(&node.id) => {}
                Ok(client) => present.push(BackupMember { id: node.id.clone(), client }),
                Err(error) => drop(absent.insert(node.id.clone(), in_one_line(&error))),
            }
        }
        let ClusterView { cluster_id, partitions, feature_level, .. } = cluster;
        Ok(Self { cluster_id, partitions, feature_level, present, absent })
    }

    /// Starts a hold on every node, and then makes the checkpoints. They are valid only if no hold has ended meanwhile.
    pub(crate) async fn make_checkpoints(
        &mut self,
        id: BackupId,
        begun_ms: u64,
    ) -> anyhow::Result<BackupPlan> {
        self.hold_all(id).await?;
        let first = self
            .present
            .first()
            .with_context(|| format!("no node can take part: {}", describe_absent(&self.absent)))?;
        let checkpoint = format!("/v1/checkpoints/{id}");
        let hold = format!("/v1/holds/{id}");
        let made = self.present.iter().map(|node| node.call::<CheckpointView>("PUT", &checkpoint));
        let made = try_join_all(made).await?;
        let UntypedBuckets { mut buckets, .. } = first.call("GET", "/v1/buckets").await?;
        for properties in buckets.values_mut().filter_map(Value::as_object_mut) {
            properties.remove("used_bytes");
        }
        // No bucket has this random name, so the response has the defaults.
        let defaults = first.call("GET", &format!("/v1/buckets/{id}")).await?;
        try_join_all(self.present.iter().map(|node| node.call::<HoldView>("GET", &hold))).await?;
        let mut nodes = BTreeMap::new();
        let mut groups = BTreeMap::new();
        for (node, checkpoint) in self.present.iter().zip(made) {
            nodes.insert(node.id.clone(), checkpoint.tables);
            groups.insert(node.id.clone(), checkpoint.groups);
        }
        Ok(BackupPlan {
            id,
            begun_ms,
            cluster_id: self.cluster_id.clone(),
            partitions: self.partitions,
            feature_level: self.feature_level,
            buckets,
            defaults,
            nodes,
            groups,
            absent: self.absent.clone(),
            is_shared: false,
            by_recorder: false,
            follows: BTreeSet::new(),
        })
    }

    /// Starts a hold on each node, and leaves out the nodes where that fails.
    async fn hold_all(&mut self, id: BackupId) -> anyhow::Result<()> {
        let holds = try_join_all(self.present.iter().map(|node| node.hold(id))).await?;
        let mut epochs = Vec::new();
        for (node, hold) in self.present.iter().zip(holds) {
            match hold {
                Ok(hold) if hold.cluster_id == self.cluster_id => epochs.push(hold.epoch),
                Ok(_) => {
                    drop(self.absent.insert(node.id.clone(), "it is in another cluster".into()))
                }
                Err(why) => drop(self.absent.insert(node.id.clone(), why)),
            }
        }
        self.present.retain(|node| !self.absent.contains_key(&node.id));
        if epochs.iter().min() != epochs.iter().max() {
            return Err(
                BeginAgain { node: None, why: "the cluster state is changing".into() }.into()
            );
        }
        Ok(())
    }

    /// Deletes the `holds` or the `checkpoints` of a backup on all nodes.
    pub(crate) async fn release(&self, what: &str, id: BackupId) {
        join_all(self.present.iter().map(|node| node.release(what, id))).await;
    }
}

/// Names the nodes that take no part, each with the reason.
pub(crate) fn describe_absent(absent: &BTreeMap<NodeId, String>) -> String {
    absent.iter().map(|(node, why)| format!("{node} ({why})")).collect::<Vec<_>>().join(", ")
}

/// Tells the cluster that a complete backup has just ended.
pub(crate) async fn note_backup(client: &Client) -> anyhow::Result<()> {
    let answer = client.send_again(|| client.request("POST", "/v1/backups").repeatable()).await?;
    if answer.status.is_success() { Ok(()) } else { Err(problem(&answer)) }
}
