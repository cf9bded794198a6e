//! The calls that one client request makes to replicas. Requests about many keys go to each node in one message.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, timeout_at};

use crate::layout::{Peer, ReplicaSet};
use crate::peers::Peers;
use crate::peers::calls::{CallTerms, PeerFailure};
use crate::runtime::Phase;
use starling_peer::messages::{Answer, Carried, Packed, Part, Refusal, Reply, Request, Versioned};
use starling_protocol::quorum::ReplicaIndex;
use starling_storage::BoxFuture;
use starling_types::{KeyPath, ReplicationFactor};

/// The size limit of one message, so that it does not block other messages for long.
const MAX_BYTES: usize = 1 << 20;

/// A longer request goes in a message of its own.
const LONGEST_PACKED: usize = 65 << 10;

/// The retry interval for a replica that a transition has just added, and that does not serve yet.
const NEW_REPLICA_AFTER: Duration = Duration::from_millis(20);

/// The result of a call.
pub type Answered = Result<Answer, PeerFailure>;

/// Calls in flight. Each has a tag, which is returned with its response.
///
/// Open calls continue after this is dropped, so that the transport can detect a silent node.
pub struct Calls<T: Send + 'static> {
    peers: Arc<Peers>,
    terms: CallTerms,
    /// The calls are about more than one key.
    is_packing: bool,
    unsent: Vec<Message<T>>,
    open: FuturesUnordered<BoxFuture<'static, Arrived<T>>>,
    arrived: std::vec::IntoIter<(T, Answered)>,
}

/// The responses in one message.
enum Arrived<T> {
    One(T, Answered),
    Many(Vec<(T, Answered)>),
}

/// Requests to one node that are sent together.
struct Message<T> {
    peer: Arc<Peer>,
    packing: Packing,
    bytes: usize,
    tags: Vec<T>,
    requests: Vec<Request>,
}

/// How requests become one message.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Packing {
    Batch,
    /// List requests share a message only if their vnodes have the same replication factor.
    ///
    /// While a bucket's n changes, a node may hold two vnodes of one partition. A response has a size limit, so in a
    /// shared message the first vnode could use it up every time. The second would never be listed.
    List(ReplicationFactor),
}

impl<T: Send + 'static> Calls<T> {
    /// Creates an empty set of calls for a request with `keys` keys.
    pub fn new(peers: &Arc<Peers>, terms: CallTerms, keys: usize) -> Self {
        Self {
            peers: Arc::clone(peers),
            terms,
            is_packing: keys > 1,
            unsent: Vec::new(),
            open: FuturesUnordered::new(),
            arrived: Vec::new().into_iter(),
        }
    }

    /// Asks a node. The request is sent by [`Self::next`], together with other requests to that node.
    pub fn ask(&mut self, peer: &Arc<Peer>, tag: T, request: Request) {
        let Some(packing) = self.is_packing.then(|| Packing::of(&request)).flatten() else {
            return self.ask_alone(peer, tag, request);
        };
        let bytes = request.length();
        let has_room = |message: &Message<T>| {
            Arc::ptr_eq(&message.peer, peer)
                && message.packing == packing
                && message.bytes + bytes <= MAX_BYTES
        };
        let at = self.unsent.iter().position(has_room).unwrap_or_else(|| {
            let (peer, tags, requests) = (Arc::clone(peer), Vec::new(), Vec::new());
            self.unsent.push(Message { peer, packing, bytes: 0, tags, requests });
            self.unsent.len() - 1
        });
        let message = &mut self.unsent[at];
        message.bytes += bytes;
        message.tags.push(tag);
        message.requests.push(request);
    }

    /// Sends a request in a message of its own. Unlike a batched request, it may wait on the receiver for a turn or for
    /// memory.
    pub fn ask_alone(&mut self, peer: &Arc<Peer>, tag: T, request: Request) {
        let (peers, peer, terms) = (Arc::clone(&self.peers), Arc::clone(peer), self.terms.clone());
        self.open.push(Box::pin(async move {
            let CallTerms { at, deadline, request_id } = terms;
            Arrived::One(tag, peers.call(&at, &peer, request, deadline, request_id).await)
        }));
    }

    /// Sends a replica a record to merge.
    pub fn give(
        &mut self,
        (set, replica): (&ReplicaSet, ReplicaIndex),
        tag: T,
        path: KeyPath,
        record: Carried,
    ) {
        let (peer, table) = (set.peer(replica), set.vnode_at(replica).table);
        let request = Request::Merge { path, table, record, answers: false };
        if replica.0 < set.n() {
            return self.ask(peer, tag, request);
        }
        let (peers, peer, terms) = (Arc::clone(&self.peers), Arc::clone(peer), self.terms.clone());
        self.run(tag, async move { call_new_replica(&peers, &terms, &peer, request).await });
    }

    /// Runs `work` alongside the calls, and returns its result like a response.
    pub fn run(&mut self, tag: T, work: impl Future<Output = Answered> + Send + 'static) {
        self.open.push(Box::pin(async move { Arrived::One(tag, work.await) }));
    }

    /// Whether every response was consumed.
    pub fn is_empty(&self) -> bool {
        self.arrived.len() == 0 && self.unsent.is_empty() && self.open.is_empty()
    }

    /// The next response; `None` if no call is left. New requests are sent only after all responses of a message are
    /// consumed, so that follow-up requests share a message too.
    pub async fn next(&mut self) -> Option<(T, Answered)> {
        loop {
            if let Some(answer) = self.arrived.next() {
                return Some(answer);
            }
            self.send();
            match self.open.next().await? {
                Arrived::One(tag, answer) => return Some((tag, answer)),
                Arrived::Many(answers) => self.arrived = answers.into_iter(),
            }
        }
    }

    /// Like [`Self::next`], but also `None` if no answer has come by this time.
    pub async fn next_until(&mut self, until: Instant) -> Option<(T, Answered)> {
        match self.arrived.next() {
            Some(answer) => Some(answer),
            None => timeout_at(until, self.next()).await.ok().flatten(),
        }
    }

    /// Moves all calls to a background task, which runs until they end or the node stops.
    pub fn finish_elsewhere(mut self, note: impl FnMut(T, Answered) + Send + 'static) {
        self.send();
        self.let_go(note);
    }

    fn send(&mut self) {
        while let Some(message) = self.unsent.pop() {
            self.open.push(Box::pin(message.send(Arc::clone(&self.peers), self.terms.clone())));
        }
    }

    fn let_go(&mut self, mut note: impl FnMut(T, Answered) + Send + 'static) {
        if self.open.is_empty() {
            return;
        }
        let (open, phase) = (std::mem::take(&mut self.open), self.peers.runtime.phase());
        self.peers.runtime.tasks.adopt(async move {
            let stopping = phase.wait_for(|phase| *phase == Phase::Stopping);
            let mut open = std::pin::pin!(open.take_until(stopping));
            while let Some(arrived) = open.next().await {
                match arrived {
                    Arrived::One(tag, answer) => note(tag, answer),
                    Arrived::Many(all) => all.into_iter().for_each(|(tag, one)| note(tag, one)),
                }
            }
        });
    }
}

impl<T: Send + 'static> Drop for Calls<T> {
    fn drop(&mut self) {
        self.let_go(|_, _| {});
    }
}

impl Packing {
    /// `None` for a request that goes alone.
    fn of(request: &Request) -> Option<Self> {
        match request {
            Request::List(ask) => Some(Self::List(ask.vnodes.first()?.0.table)),
            _ if request.length() > LONGEST_PACKED => None,
            Request::Read { part: Part::Outline, .. } => None,
            Request::Read { hinted: false, .. }
            | Request::Turn { is_over: false, .. }
            | Request::Merge { .. }
            | Request::Write(_)
            | Request::Mint(_)
            | Request::MintExtended(_) => Some(Self::Batch),
            _ => None,
        }
    }
}

impl<T> Message<T> {
    async fn send(self, peers: Arc<Peers>, terms: CallTerms) -> Arrived<T> {
        let Self { peer, packing, tags, requests, .. } = self;
        let answers = match packing {
            Packing::Batch => call_batch(&peers, &terms, &peer, requests).await,
            Packing::List(_) => call_lists(&peers, &terms, &peer, requests).await,
        };
        Arrived::Many(tags.into_iter().zip(answers).collect())
    }
}

async fn call(peers: &Arc<Peers>, terms: &CallTerms, peer: &Peer, request: Request) -> Answered {
    peers.call(&terms.at, peer, request, terms.deadline, terms.request_id.clone()).await
}

/// Sends many requests in one message. Each has an answer of its own.
async fn call_batch(
    peers: &Arc<Peers>,
    terms: &CallTerms,
    peer: &Peer,
    requests: Vec<Request>,
) -> Vec<Answered> {
    if let Some(this) = peers.this_if(peer) {
        let replies = this.answer_all(requests, terms.clone()).await;
        return replies.into_iter().map(|reply| reply.map_err(PeerFailure::Refused)).collect();
    }
    let batch = Request::Batch(requests.iter().map(Packed::of).collect());
    let since = batch.since();
    let failure = match call(peers, terms, peer, batch).await {
        Ok(Answer::Batch(replies)) if replies.len() == requests.len() => {
            let answers: Vec<Answered> = replies.iter().map(unpacked).collect();
            let stale = PeerFailure::Refused(Refusal::StaleEpoch);
            if answers.iter().any(|answer| answer.as_ref().err() == Some(&stale)) {
                peers.catch_up(&terms.at, peer, terms.deadline).await;
            }
            return answers;
        }
        Ok(_) => PeerFailure::WrongAnswer,
        Err(failure) => failure,
    };
    let takes_no_batches = failure.is_unbegun() && peers.transport.version(&peer.address()) < since;
    let was_behind = failure == PeerFailure::Refused(Refusal::Unlearnt);
    let alone = requests.into_iter().map(async |request| {
        // Resend each request alone if the peer doesn't support batches, or lacked this epoch. In the second case, skip
        // forwarded writes: the peer has recorded their operation ids, and would refuse them as duplicates.
        match takes_no_batches || (was_behind && request.forwarded().is_none()) {
            true => call(peers, terms, peer, request).await,
            false => Err(failure.clone()),
        }
    });
    join_all(alone).await
}

fn unpacked(reply: &Packed<Reply>) -> Answered {
    reply.open().map_err(|_| PeerFailure::WrongAnswer)?.map_err(PeerFailure::Refused)
}

/// Combines list requests that differ only in their vnode into one request. Once the response reaches its size limits,
/// the remaining requests get no page.
async fn call_lists(
    peers: &Arc<Peers>,
    terms: &CallTerms,
    peer: &Peer,
    requests: Vec<Request>,
) -> Vec<Answered> {
    let count = requests.len();
    let joined = requests.into_iter().reduce(|mut all, next| {
        if let (Request::List(all), Request::List(next)) = (&mut all, next) {
            all.vnodes.extend(next.vnodes);
        }
        all
    });
    match call(peers, terms, peer, joined.expect("a message has a request")).await {
        Ok(Answer::Listed(pages)) => {
            let mut pages = pages.into_iter();
            (0..count).map(|_| Ok(Answer::Listed(pages.next().into_iter().collect()))).collect()
        }
        Ok(_) => vec![Err(PeerFailure::WrongAnswer); count],
        Err(failure) => vec![Err(failure); count],
    }
}

/// A replica that was just added may not serve yet, so it is asked again until the deadline.
async fn call_new_replica(
    peers: &Arc<Peers>,
    terms: &CallTerms,
    peer: &Peer,
    request: Request,
) -> Answered {
    loop {
        let answer = call(peers, terms, peer, request.clone()).await;
        let is_not_there_yet = match &answer {
            Err(PeerFailure::Transport(error)) => error.is_not_sent(),
            Err(PeerFailure::Refused(refusal)) => *refusal == Refusal::NotServing,
            _ => false,
        };
        if !is_not_there_yet || Instant::now() + NEW_REPLICA_AFTER >= terms.deadline {
            return answer;
        }
        tokio::time::sleep(NEW_REPLICA_AFTER).await;
    }
}
