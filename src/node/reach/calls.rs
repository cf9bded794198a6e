//! The calls that one driver makes to replicas. Requests about many keys go to each node in one message.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, timeout_at};

use crate::layout::{Peer, ReplicaSet};
use crate::peers::Peers;
use crate::peers::calls::{CallOptions, PeerFailure};
use crate::runtime::Phase;
use starling_peer::messages::{
    Answer, Bundle, Carried, KeyAnswer, KeyAsk, KeyReply, KeyRequest, Part, Refusal, Request,
    Versioned,
};
use starling_protocol::quorum::ReplicaIndex;
use starling_storage::BoxFuture;
use starling_types::{KeyPath, ReplicationFactor, RequestId};

/// The size limit of one message, so that it does not block other messages for long.
const MAX_BYTES: usize = 1 << 20;

/// A longer request goes in a message of its own.
const LONGEST_PACKED: usize = 65 << 10;

/// A message has room for this many requests before it grows.
const USUAL_KEYS: usize = 32;

/// The retry interval for a replica that a transition has just added, and that does not serve yet.
const NEW_REPLICA_AFTER: Duration = Duration::from_millis(20);

/// The result of a call.
pub(crate) type Answered = Result<CallAnswer, PeerFailure>;

/// The response to a [`Question`].
#[derive(Clone, Debug)]
pub(crate) enum CallAnswer {
    Key(KeyAnswer),
    Other(Answer),
}

impl From<Answer> for CallAnswer {
    /// Gives a fallback's responses the form of a replica's.
    fn from(answer: Answer) -> Self {
        match answer {
            Answer::Record(record, purge) => Self::Key(KeyAnswer::Record(record, purge)),
            Answer::Outline(outline) => Self::Key(KeyAnswer::Outline(outline)),
            Answer::Heads(heads) => Self::Key(KeyAnswer::Heads(heads)),
            Answer::Digest(digest) => Self::Key(KeyAnswer::Digest(digest)),
            Answer::Kept => Self::Key(KeyAnswer::Merged),
            other => Self::Other(other),
        }
    }
}

/// Calls in flight. Each has a tag, which is returned with its response.
///
/// Open calls continue after this is dropped, so that the transport can detect a silent node.
pub(crate) struct Calls<T: Send + 'static> {
    peers: Arc<Peers>,
    terms: CallOptions,
    /// How many keys the calls are about.
    keys: usize,
    unsent: Vec<Message<T>>,
    open: FuturesUnordered<BoxFuture<'static, Arrived<T>>>,
    arrived: std::vec::IntoIter<(T, Answered)>,
}

/// The responses in one message.
enum Arrived<T> {
    One(T, Answered),
    Many(Vec<(T, Answered)>),
    /// The other requests have to be sent again, because their records were not cached.
    Partly(Vec<(T, Answered)>, Box<Message<T>>),
}

/// Requests to one node that are sent together.
struct Message<T> {
    peer: Arc<Peer>,
    packing: Packing,
    bytes: usize,
    tags: Vec<T>,
    /// The requests of a [`Packing::Bundle`].
    keys: Vec<KeyRequest>,
    /// The requests of a [`Packing::List`].
    lists: Vec<Request>,
}

/// How requests become one message.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Packing {
    /// Reads don't share a message with changes, because they would wait for the commit.
    Bundle { is_read: bool },
    /// List requests share a message only if their vnodes have the same replication factor.
    ///
    /// While a bucket's n changes, a node may hold two vnodes of one partition. A response has a size limit, so in a
    /// shared message the first vnode could use it up every time. The second would never be listed.
    List(ReplicationFactor),
}

/// A request for [`Calls`].
pub(crate) enum Question {
    Key(KeyRequest),
    /// With the client's request, if it is not the one of the calls.
    Other(Request, Option<RequestId>),
}

impl Question {
    /// Names the client's request, if the calls are for several.
    #[must_use]
    pub(crate) fn of(mut self, client: Option<&RequestId>) -> Self {
        let (Self::Key(KeyRequest { request_id, .. }) | Self::Other(_, request_id)) = &mut self;
        *request_id = client.cloned();
        self
    }

    /// Asks a replica to merge a record.
    pub(crate) fn merge(
        (set, replica): (&ReplicaSet, ReplicaIndex),
        path: KeyPath,
        record: Carried,
    ) -> Self {
        KeyAsk::Merge { path, table: set.vnode_at(replica).table, record }.into()
    }

    /// How the question shares a message, and its size there. `None` if it goes alone.
    fn packing(&self) -> Option<(Packing, usize)> {
        let ask = match self {
            Self::Key(request) => &request.ask,
            Self::Other(list @ Request::List(ask), _) => {
                return Some((Packing::List(ask.vnodes.first()?.0.table), list.length()));
            }
            Self::Other(..) => return None,
        };
        let is_read = match ask {
            KeyAsk::MergeFromReserve { .. }
            | KeyAsk::Read { part: Part::Outline, .. }
            | KeyAsk::Turn { is_over: true, .. } => {
                return None;
            }
            KeyAsk::Read { .. } | KeyAsk::Turn { .. } | KeyAsk::LoneTurn { .. } => true,
            KeyAsk::Merge { .. }
            | KeyAsk::Mint(_)
            | KeyAsk::MintAsLastResort(_)
            | KeyAsk::MintAfterRead(..) => false,
        };
        Some((Packing::Bundle { is_read }, ask.length()))
            .filter(|(_, bytes)| *bytes <= LONGEST_PACKED)
    }

    async fn ask_alone(self, peers: &Arc<Peers>, terms: &CallOptions, peer: &Peer) -> Answered {
        match self {
            Self::Key(request) => {
                let bundle = Bundle { requests: vec![request], may_wait: true };
                call_bundle(peers, terms, peer, bundle).await.swap_remove(0)
            }
            Self::Other(request, own) => {
                let request_id = own.or_else(|| terms.request_id.clone());
                let call = peers.call(&terms.at, peer, request, terms.deadline, request_id);
                Box::pin(call).await.map(CallAnswer::from)
            }
        }
    }
}

impl From<KeyAsk> for Question {
    fn from(ask: KeyAsk) -> Self {
        Self::Key(KeyRequest { ask, request_id: None })
    }
}

impl From<Request> for Question {
    fn from(request: Request) -> Self {
        Self::Other(request, None)
    }
}

impl<T: Send + 'static> Calls<T> {
    /// Creates an empty set of calls about `keys` keys.
    pub(crate) fn new(peers: &Arc<Peers>, terms: CallOptions, keys: usize) -> Self {
        Self {
            peers: Arc::clone(peers),
            terms,
            keys,
            unsent: Vec::new(),
            open: FuturesUnordered::new(),
            arrived: Vec::new().into_iter(),
        }
    }

    /// Asks a node. The request is sent by [`Self::next`], together with other requests to that node.
    pub(crate) fn ask(&mut self, peer: &Arc<Peer>, tag: T, question: impl Into<Question>) {
        let question = question.into();
        let Some((packing, bytes)) = (self.keys > 1).then(|| question.packing()).flatten() else {
            return self.ask_alone(peer, tag, question);
        };
        let has_room = |message: &Message<T>| {
            Arc::ptr_eq(&message.peer, peer)
                && message.packing == packing
                && message.bytes + bytes <= MAX_BYTES
        };
        let at = self.unsent.iter().position(has_room).unwrap_or_else(|| {
            let peer = Arc::clone(peer);
            let usual = self.keys.min(USUAL_KEYS);
            let tags = Vec::with_capacity(usual);
            let keys = Vec::with_capacity(usual);
            self.unsent.push(Message { peer, packing, bytes: 0, tags, keys, lists: Vec::new() });
            self.unsent.len() - 1
        });
        let message = &mut self.unsent[at];
        message.bytes += bytes;
        message.tags.push(tag);
        match question {
            Question::Key(request) => message.keys.push(request),
            Question::Other(request, _) => message.lists.push(request),
        }
    }

    /// Sends a request in a message of its own. Only then may it wait on the receiver for a turn or for memory.
    pub(crate) fn ask_alone(&mut self, peer: &Arc<Peer>, tag: T, question: impl Into<Question>) {
        let peers = Arc::clone(&self.peers);
        let peer = Arc::clone(peer);
        let terms = self.terms.clone();
        let question = question.into();
        self.run(tag, async move { question.ask_alone(&peers, &terms, &peer).await });
    }

    /// Sends a replica a record to merge.
    pub(crate) fn give(
        &mut self,
        to: (&ReplicaSet, ReplicaIndex),
        tag: T,
        path: KeyPath,
        record: Carried,
    ) {
        self.ask_replica(to, tag, Question::merge(to, path, record));
    }

    /// Like [`Self::ask`]. A replica that a transition has just added may not serve yet, so it is asked again until the
    /// deadline.
    pub(crate) fn ask_replica(
        &mut self,
        (set, replica): (&ReplicaSet, ReplicaIndex),
        tag: T,
        question: Question,
    ) {
        let peer = set.peer(replica);
        match question {
            Question::Key(request) if replica.0 >= set.n() => {
                let peers = Arc::clone(&self.peers);
                let peer = Arc::clone(peer);
                let terms = self.terms.clone();
                self.run(
                    tag,
                    async move { call_new_replica(&peers, &terms, &peer, request).await },
                );
            }
            question => self.ask(peer, tag, question),
        }
    }

    /// Whether a message to this node is yet to be sent, so that one more request costs little.
    pub(crate) fn has_unsent(&self, peer: &Arc<Peer>) -> bool {
        self.unsent.iter().any(|message| Arc::ptr_eq(&message.peer, peer))
    }

    /// Runs `work` alongside the calls, and returns its result like a response.
    pub(crate) fn run(&mut self, tag: T, work: impl Future<Output = Answered> + Send + 'static) {
        self.open.push(Box::pin(async move { Arrived::One(tag, work.await) }));
    }

    /// Whether every response was consumed.
    pub(crate) fn is_empty(&self) -> bool {
        self.arrived.len() == 0 && self.unsent.is_empty() && self.open.is_empty()
    }

    /// The next response; `None` if no call is left. New requests are sent only after all responses of a message are
    /// consumed, so that follow-up requests share a message too.
    pub(crate) async fn next(&mut self) -> Option<(T, Answered)> {
        loop {
            if let Some(answer) = self.arrived.next() {
                return Some(answer);
            }
            self.send();
            match self.open.next().await? {
                Arrived::One(tag, answer) => return Some((tag, answer)),
                Arrived::Many(answers) => self.arrived = answers.into_iter(),
                Arrived::Partly(answers, rest) => {
                    self.arrived = answers.into_iter();
                    self.unsent.push(*rest);
                }
            }
        }
    }

    /// Like [`Self::next`], but also `None` if no answer has come by this time.
    pub(crate) async fn next_until(&mut self, until: Instant) -> Option<(T, Answered)> {
        match self.next_of_message() {
            Some(answer) => Some(answer),
            None => timeout_at(until, self.next()).await.ok().flatten(),
        }
    }

    /// The next response in the message that arrived last.
    pub(crate) fn next_of_message(&mut self) -> Option<(T, Answered)> {
        self.arrived.next()
    }

    /// Moves all calls to a background task, which runs until they end or the node stops.
    pub(crate) fn finish_elsewhere(mut self, note: impl FnMut(T, Answered) + Send + 'static) {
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
        let open = std::mem::take(&mut self.open);
        let phase = self.peers.runtime.phase();
        self.peers.runtime.tasks.adopt(async move {
            let stopping = phase.wait_for(|phase| *phase == Phase::Stopping);
            let mut open = std::pin::pin!(open.take_until(stopping));
            while let Some(arrived) = open.next().await {
                match arrived {
                    Arrived::One(tag, answer) => note(tag, answer),
                    Arrived::Many(all) | Arrived::Partly(all, _) => {
                        all.into_iter().for_each(|(tag, one)| note(tag, one));
                    }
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

impl<T> Message<T> {
    async fn send(self, peers: Arc<Peers>, terms: CallOptions) -> Arrived<T> {
        let is_gathered = self.keys.iter().any(|it| it.request_id.is_some());
        if is_gathered && self.packing == (Packing::Bundle { is_read: true }) {
            return self.send_gathered_reads(&peers, &terms).await;
        }
        let Self { peer, packing, tags, keys: requests, lists, .. } = self;
        let answers = match packing {
            Packing::Bundle { .. } => {
                call_bundle(&peers, &terms, &peer, Bundle { requests, may_wait: false }).await
            }
            Packing::List(_) => Box::pin(call_lists(&peers, &terms, &peer, lists)).await,
        };
        Arrived::Many(tags.into_iter().zip(answers).collect())
    }

    /// Sends the reads and the requests for turns of several clients. The replica may put off those that wait for its disk.
    async fn send_gathered_reads(mut self, peers: &Arc<Peers>, terms: &CallOptions) -> Arrived<T> {
        let bundle = Bundle { requests: self.keys.clone(), may_wait: false };
        let answers = call_bundle(peers, terms, &self.peer, bundle).await;
        let asked = std::mem::take(&mut self.tags).into_iter().zip(std::mem::take(&mut self.keys));
        let mut answered = Vec::with_capacity(answers.len());
        for ((tag, request), answer) in asked.zip(answers) {
            if matches!(answer, Err(PeerFailure::Refused(Refusal::Later))) {
                self.tags.push(tag);
                self.keys.push(request);
            } else {
                answered.push((tag, answer));
            }
        }
        if self.tags.is_empty() {
            return Arrived::Many(answered);
        }
        // A full message takes no further request. That might be of a cached key.
        self.bytes = MAX_BYTES;
        Arrived::Partly(answered, Box::new(self))
    }
}

fn call<'a>(
    peers: &'a Arc<Peers>,
    terms: &'a CallOptions,
    peer: &'a Peer,
    request: Request,
) -> impl Future<Output = Result<Answer, PeerFailure>> + 'a {
    peers.call(&terms.at, peer, request, terms.deadline, terms.request_id.clone())
}

/// Sends requests about keys in one message. Each has a response of its own.
async fn call_bundle(
    peers: &Arc<Peers>,
    terms: &CallOptions,
    peer: &Peer,
    bundle: Bundle,
) -> Vec<Answered> {
    let count = bundle.requests.len();
    let replies = match call(peers, terms, peer, Request::Bundle(bundle)).await {
        Ok(Answer::Bundle(replies)) if replies.len() == count => replies,
        other => return vec![Err(other.err().unwrap_or(PeerFailure::WrongAnswer)); count],
    };
    let answered = |reply: KeyReply| reply.map(CallAnswer::Key).map_err(PeerFailure::Refused);
    let answers: Vec<Answered> = replies.into_iter().map(answered).collect();
    let mut is_stale = false;
    for answer in &answers {
        match answer {
            Err(PeerFailure::Refused(Refusal::StaleEpoch)) => is_stale = true,
            Err(PeerFailure::Refused(Refusal::Sick(notice))) => peers.adopt_notice(peer, *notice),
            _ => {}
        }
    }
    if is_stale {
        Box::pin(peers.catch_up(&terms.at, peer, terms.deadline)).await;
    }
    answers
}

/// Combines list requests that differ only in their vnode into one request. Once the response reaches its size limits,
/// the remaining requests get no page.
async fn call_lists(
    peers: &Arc<Peers>,
    terms: &CallOptions,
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
            let next = |_| Ok(Answer::Listed(pages.next().into_iter().collect()).into());
            (0..count).map(next).collect()
        }
        Ok(_) => vec![Err(PeerFailure::WrongAnswer); count],
        Err(failure) => vec![Err(failure); count],
    }
}

async fn call_new_replica(
    peers: &Arc<Peers>,
    terms: &CallOptions,
    peer: &Peer,
    request: KeyRequest,
) -> Answered {
    loop {
        let answer = Question::Key(request.clone()).ask_alone(peers, terms, peer).await;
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
