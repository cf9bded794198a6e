//! Changes the properties that need an empty bucket: `group_by`, `exact` and `documents` (`protocol/cluster/groups.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::exact_founding::GroupFounder;
use crate::cluster::{ProposeError, Register};
use crate::exact::Exact;
use crate::layout::{CurrentLayout, Layout, Peer};
use crate::operation::{Freshness, RequestOptions, TopologyError};
use crate::parts::CoreParts;
use crate::peers::Peers;
use crate::peers::calls::PeerFailure;
use crate::runtime::Runtime;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use starling_peer::messages::{Answer, Holdings, Refusal, Request, VnodeSet};
use starling_protocol::cluster::groups::{
    Arrangement, Emptiness, closed, opened, refuse_moving, regrouped_by,
};
use starling_protocol::cluster::sites::refuse_other_kind;
use starling_protocol::cluster::{ChangeError, ClusterState};
use starling_types::dates;
use starling_types::{Bucket, NodeId, RequestId, Separator, VnodeId};

/// The timeout for a node to report whether it holds data of the bucket.
const ASK_TIMEOUT: Duration = Duration::from_secs(5);

/// How soon a node that does not serve in this epoch yet is asked again.
const ASK_AGAIN: Duration = Duration::from_millis(100);

/// How long an update keeps yielding to concurrent updates, and the minimum delay before it retries.
const YIELD_FOR: Duration = Duration::from_secs(20);
const YIELD_MS: u64 = 20;

/// How often to check for buckets that an update has closed to writes. If a bucket is closed at two checks in a row,
/// the update is considered abandoned.
const LOOK_EVERY: Duration = Duration::from_secs(15);

/// The incomplete vnodes of each node that has reported them.
type IncompleteVnodes = BTreeMap<NodeId, VnodeSet>;

pub(crate) struct BucketKinds {
    runtime: Arc<Runtime>,
    layout: Arc<CurrentLayout>,
    peers: Arc<Peers>,
    register: Arc<Register>,
    exact: Arc<Exact>,
    founder: Arc<GroupFounder>,
}

/// Reopens buckets that were left closed because a node died during the update.
struct KindRounds {
    kinds: Arc<BucketKinds>,
    /// The buckets that were closed at the last check.
    closed: BTreeSet<Bucket>,
}

impl Recurring for KindRounds {
    const NAME: &'static str = "groups";
    const LOW_PRIORITY: bool = false;

    async fn due(&mut self) {
        sleep(LOOK_EVERY).await;
    }

    async fn round(&mut self, _report: &Report) -> RoundOutcome {
        let layout = self.kinds.layout.get().expect("a serving node has a layout");
        let before =
            std::mem::replace(&mut self.closed, layout.state.features.closed().cloned().collect());
        if self.closed.is_empty() {
            return RoundOutcome::Done;
        }
        // If the bucket was closed a second time meanwhile, that update starts over.
        for bucket in self.closed.intersection(&before).filter(|_| layout.is_first_voter()) {
            self.kinds.open(bucket).await;
        }
        RoundOutcome::Waiting("the change of a bucket's group_by, exact or documents".into())
    }
}

impl BucketKinds {
    pub(crate) fn new(
        parts: &CoreParts,
        register: &Arc<Register>,
        exact: &Arc<Exact>,
        founder: &Arc<GroupFounder>,
    ) -> Self {
        let CoreParts { runtime, layout, peers, .. } = parts.clone();
        Self {
            runtime,
            layout,
            peers,
            register: Arc::clone(register),
            exact: Arc::clone(exact),
            founder: Arc::clone(founder),
        }
    }

    /// Starts a task that reopens the buckets that abandoned updates left closed. The task runs until the node stops.
    pub(crate) fn start(self: &Arc<Self>) {
        self.runtime.run(KindRounds { kinds: Arc::clone(self), closed: BTreeSet::new() });
    }

    /// Changes `group_by`, `exact` and `documents` of an empty bucket; `None` keeps a property. Concurrent updates of
    /// the cluster state only delay this one. With `accepts_loss`, nodes that don't respond later remove their data of
    /// the bucket.
    pub(super) async fn change(
        self: &Arc<Self>,
        bucket: &Bucket,
        separator: Option<Option<Separator>>,
        is_exact: Option<bool>,
        has_documents: Option<bool>,
        accepts_loss: bool,
    ) -> Result<(), TopologyError> {
        let until = Instant::now() + YIELD_FOR;
        loop {
            let layout = self.layout.serving()?;
            layout.refuse_dropping(bucket)?;
            let present = Arrangement::of(&layout.state, bucket);
            let wanted = Arrangement {
                separator: separator.clone().unwrap_or_else(|| present.separator.clone()),
                is_exact: is_exact.unwrap_or(present.is_exact),
                has_documents: has_documents.unwrap_or(present.has_documents),
            };
            refuse_other_kind(&layout.state, bucket, &wanted)?;
            if wanted.is_exact && wanted.has_documents {
                return Err(TopologyError::Wrong(
                    "a bucket is exact or holds documents, not both; an exact bucket already accepts edits. Set the other \
                     property to false"
                        .into(),
                ));
            }
            if wanted == present {
                return Ok(());
            }
            match self.change_from(&layout, bucket, &wanted, accepts_loss, until).await {
                Err(TopologyError::EpochChanged) if Instant::now() < until => {}
                // Another client has made the same change meanwhile, and has written its first key.
                Err(TopologyError::NotEmpty(_))
                    if Arrangement::of(&self.layout.serving()?.state, bucket) == wanted =>
                {
                    return Ok(());
                }
                outcome => return outcome,
            }
            self.make_way().await;
        }
    }

    async fn make_way(&self) {
        let more = self.runtime.random.u64() % YIELD_MS;
        sleep(Duration::from_millis(YIELD_MS + more)).await;
    }

    /// Closes a bucket, has all nodes confirm that it is empty, and updates it.
    async fn change_from(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        bucket: &Bucket,
        wanted: &Arrangement,
        accepts_loss: bool,
        until: Instant,
    ) -> Result<(), TopologyError> {
        refuse_moving(&layout.state, bucket)?;
        // Check first, to avoid closing a bucket that is not empty.
        self.refuse_held(layout, bucket, accepts_loss).await?;
        match self.register.propose(|state| closed(state, bucket)).await {
            // Continue if the bucket is already closed: the node that closed it may be gone.
            Ok(_) | Err(ProposeError::Change(ChangeError::Closed(_))) => {}
            Err(error) => return Err(error.into()),
        }
        let is_closed = || {
            self.layout.get().is_some_and(|it| it.state.features.closed().any(|it| it == bucket))
        };
        let changed = loop {
            match self.regroup(bucket, wanted, accepts_loss).await {
                // Retry without reopening the bucket. Reopening and closing each change the epoch, so concurrent
                // updates would keep making one another fail.
                Err(TopologyError::EpochChanged) if is_closed() && Instant::now() < until => {
                    self.make_way().await;
                }
                outcome => break outcome,
            }
        };
        if changed.is_err() && is_closed() {
            self.open(bucket).await;
        }
        if changed.is_ok() && wanted.is_exact {
            // If this fails, the `exact-founding` task retries in a moment.
            self.founder.found(bucket, false).await;
        }
        changed
    }

    /// Sets `group_by`, `exact` and `documents` of a closed bucket if all nodes confirm, in the same cluster state,
    /// that it is empty.
    async fn regroup(
        self: &Arc<Self>,
        bucket: &Bucket,
        wanted: &Arrangement,
        accepts_loss: bool,
    ) -> Result<(), TopologyError> {
        let layout = self.layout.serving()?;
        refuse_moving(&layout.state, bucket)?;
        let emptiness = self.refuse_held(&layout, bucket, accepts_loss).await?;
        let decided = self.register.propose(|state| match state.stamp() == layout.stamp {
            // `regrouped` fails if the bucket is no longer closed: another node may have reopened it before `layout`
            // was read. Return `EpochChanged`, so that `change` starts over.
            true => match regrouped_by(state, bucket, wanted.clone(), emptiness) {
                Err(ChangeError::Nothing | ChangeError::Site(_)) => Err(ChangeError::EpochChanged),
                next => next,
            },
            false => Err(ChangeError::EpochChanged),
        });
        decided.await.map(drop).map_err(TopologyError::from)
    }

    /// Reopens a closed bucket for writes.
    async fn open(self: &Arc<Self>, bucket: &Bucket) {
        if let Err(error) = self.register.propose(|state| opened(state, bucket)).await {
            tracing::warn!(%bucket, %error, "a bucket was not opened again yet");
        }
    }

    /// Fails unless the nodes confirm in this state that they hold no data of the bucket.
    async fn refuse_held(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        bucket: &Bucket,
        accepts_loss: bool,
    ) -> Result<Emptiness, TopologyError> {
        if layout.state.features.exact(bucket).is_some() {
            return self.refuse_keys(bucket).await.map(|()| Emptiness::Known);
        }
        // Ask first: a replica may become complete after it has reported an empty bucket.
        let consent = match accepts_loss {
            true => Some(self.incomplete_vnodes(layout).await),
            false => None,
        };
        let asked = layout.peers.iter().map(|peer| async move {
            let held = self.ask(layout, peer, bucket).await;
            held.map_err(|()| peer.id.clone())
        });
        let mut held: Option<Holdings> = None;
        let mut absent = BTreeSet::new();
        for answer in join_all(asked).await {
            match answer {
                Ok(None) => {}
                Ok(Some(more)) => held = Some(held.unwrap_or_default().and(more)),
                Err(_) if self.layout.is_past(&layout.stamp) => {
                    return Err(TopologyError::EpochChanged);
                }
                Err(node) => drop(absent.insert(node)),
            }
        }
        // If the bucket has values, waiting for a silent node would not help.
        match held {
            Some(held) if held.has_values || absent.is_empty() => {
                Err(TopologyError::NotEmpty(self.not_empty(bucket, &held)))
            }
            Some(_) => Err(silent(bucket, &absent, "")),
            None if absent.is_empty() && first_dead(&layout.state).is_none() => {
                Ok(Emptiness::Confirmed)
            }
            None => match without_asking(&layout.state, bucket, &absent, consent.as_ref()) {
                Err(_) if self.layout.is_past(&layout.stamp) => Err(TopologyError::EpochChanged),
                decided => decided,
            },
        }
    }

    /// Asks the live nodes which of their vnodes may lack acknowledged writes.
    async fn incomplete_vnodes(&self, layout: &Arc<Layout>) -> IncompleteVnodes {
        let deadline = Instant::now() + ASK_TIMEOUT;
        let ask = async |peer: &Arc<Peer>| match self
            .peers
            .call_in_ring(layout, peer, &Request::Status, deadline)
            .await
        {
            Ok(Answer::Status(status)) => Some((peer.id.clone(), status.incomplete)),
            _ => None,
        };
        let up = layout.peers.iter().filter(|peer| layout.is_up(peer));
        join_all(up.map(ask)).await.into_iter().flatten().collect()
    }

    /// Fails unless the group of an exact bucket confirms that no key has a value.
    async fn refuse_keys(&self, bucket: &Bucket) -> Result<(), TopologyError> {
        let request_id = RequestId::from_random(self.runtime.random.u128());
        let terms = RequestOptions {
            level: None,
            sloppy: None,
            deadline: Instant::now() + ASK_TIMEOUT,
            request_id,
            freshness: Freshness::default(),
        };
        match self.exact.count_keys(bucket, &terms).await {
            Ok(0) => Ok(()),
            Ok(_) => Err(TopologyError::NotEmpty(format!(
                "bucket {bucket} is not empty, so exact, documents and group_by can't change until all of its keys are deleted{}",
                drop_advice(bucket)
            ))),
            Err(_) if !self.exact.has(bucket) => Err(TopologyError::EpochChanged),
            Err(_) => Err(TopologyError::Silent(format!(
                "bucket {bucket} has no leader that could confirm that it is empty; see `starling cluster status`"
            ))),
        }
    }

    async fn ask(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        peer: &Arc<Peer>,
        bucket: &Bucket,
    ) -> Result<Option<Holdings>, ()> {
        layout.is_up(peer).then_some(()).ok_or(())?;
        let deadline = Instant::now() + ASK_TIMEOUT;
        loop {
            let request = Request::Holdings { bucket: bucket.clone() };
            match self.peers.call(&layout.stamp, peer, request, deadline, None).await {
                Ok(Answer::Holdings(held)) => return Ok(held),
                // A node that has just been added is still starting, or one of the two nodes is still storing a state.
                Err(PeerFailure::Refused(
                    Refusal::NotServing | Refusal::Unlearnt | Refusal::StaleEpoch,
                )) if Instant::now() < deadline && !self.layout.is_past(&layout.stamp) => {
                    sleep(ASK_AGAIN).await;
                }
                _ => return Err(()),
            }
        }
    }

    /// The error message for a bucket that is not empty. It says when the bucket will be empty.
    fn not_empty(&self, bucket: &Bucket, held: &Holdings) -> String {
        let grace = self.layout.grace_ms(bucket).div_ceil(60_000);
        let until = if held.has_values {
            format!(
                "until all of its keys are deleted and purged: some {grace} min (gc_grace, or a day with changes or documents) after that, and a day \
                 more for keys that were written with an Idempotency-Key. To keep the keys, set up a new bucket, and move them there \
                 with `starling export` and `starling import`"
            )
        } else if held.has_hints {
            "until its hints are delivered to the nodes that were down (see GET /v1/repair)".into()
        } else {
            let at = dates::short_rfc3339(self.runtime.clock.wall_ms() + held.grace_left_ms);
            format!("until its deleted keys are purged, soon after {at}")
        };
        let advice = drop_advice(bucket);
        let delay = match self.layout.get().is_some_and(|it| it.state.transition.is_some()) {
            true => ". Purges and drops wait for the end of the running transition",
            false => "",
        };
        format!(
            "bucket {bucket} is not empty, so exact, documents and group_by can't change {until}{advice}{delay}"
        )
    }
}

fn drop_advice(bucket: &Bucket) -> String {
    format!(". `starling bucket drop {bucket}` removes the bucket and all its keys at once")
}

/// A node that the running transition does without. It counts as absent, because an abort lets it return.
fn first_dead(state: &ClusterState) -> Option<&NodeId> {
    state.transition.as_ref()?.dead.first()
}

/// Decides whether a bucket that is empty on all other nodes can change without the `absent` ones and the dead ones.
/// `consent` is set if an operator accepts a loss.
fn without_asking(
    state: &ClusterState,
    bucket: &Bucket,
    absent: &BTreeSet<NodeId>,
    consent: Option<&IncompleteVnodes>,
) -> Result<Emptiness, TopologyError> {
    // Otherwise the absent nodes could hold quorum writes, or show an empty bucket to a quorum read.
    let has_quorums = |counts: &dyn Fn(&NodeId, VnodeId) -> bool| {
        state.table(state.factor_of(bucket)).is_some_and(|table| {
            state.partitions.iter().all(|partition| {
                let is_there = |id: &&NodeId| {
                    !absent.contains(id)
                        && state.node(id).is_some_and(|node| state.may_live(node))
                        && counts(id, VnodeId { table: table.factor(), partition })
                };
                2 * table.replicas(partition).filter(is_there).count()
                    > table.replica_count(partition)
            })
        })
    };
    let refuse = |advice: &str| match first_dead(state).filter(|_| absent.is_empty()) {
        Some(dead) => Err(TopologyError::Running(format!(
            "a transition is running without the data directory of {dead}, which can't confirm that it holds nothing of \
             bucket {bucket}; try again when the transition has ended{advice}"
        ))),
        None => Err(silent(bucket, absent, advice)),
    };
    if !has_quorums(&|_, _| true) {
        return refuse("");
    }
    match consent {
        _ if state.is_unused(bucket) => Ok(Emptiness::Known),
        // An absent node would no longer know that its records are documents, so it could not set them aside.
        _ if state.features.has_documents(bucket) => refuse(""),
        Some(incomplete)
            if has_quorums(&|id, vnode| incomplete.get(id).is_some_and(|it| !it.has(vnode))) =>
        {
            Ok(Emptiness::Assumed)
        }
        Some(_) => refuse(
            ". Other replicas still lack data, so writes at quorum may be only there, and --accept-loss does not cover those",
        ),
        None => refuse(&consent_advice(state, bucket)),
    }
}

fn consent_advice(state: &ClusterState, bucket: &Bucket) -> String {
    let features = &state.features;
    let why = match features.used_names().filter(|used| used.is_complete) {
        Some(_) => {
            format!("declared_only does not help, because bucket {bucket} could take writes before")
        }
        None if features.is_declared_only() => {
            "With declared_only, new names need no consent once all nodes have been up together"
                .into()
        }
        None => "If declared_only is switched on while all nodes are up, new names need no consent"
            .into(),
    };
    format!(
        ". Or add --accept-loss (?accept_loss=true) to `starling bucket create` or `backup restore`: if that node returns with keys of the \
         bucket, it moves them into a file. {why}"
    )
}

fn silent(bucket: &Bucket, absent: &BTreeSet<NodeId>, advice: &str) -> TopologyError {
    let node = absent.first().map_or("a node", NodeId::as_str);
    TopologyError::Silent(format!(
        "{node} does not answer, and all nodes have to confirm that they hold nothing of bucket {bucket}; try again \
         once it is back{advice}"
    ))
}
