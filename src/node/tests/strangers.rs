//! Authorization of peer requests on authenticated connections.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::world::{World, id, path};
use crate::Node;
use starling_peer::messages::{
    Asker, Carried, Envelope, ListAsk, Part, Recovery, Refusal, Reply, Request, UpgradeAsk, decode,
    encode,
};
use starling_peer::{Caller, Handler};
use starling_protocol::cluster::{Change, ClusterState};
use starling_types::{
    Bucket, DataIncarnation, KeyRange, NodeId, Order, PartitionId, PurgeNumber, Release,
    ReplicationFactor, VnodeId,
};

const VERSION: u8 = Release::THIS.messages.newest();

/// Recorded messages between nodes of release 0.6.0.
const SENT: &str = include_str!("../../../tests/fixtures/0.6.0/messages.txt");

fn bytes_of(digits: &str) -> Vec<u8> {
    let digit = |byte: u8| char::from(byte).to_digit(16).expect("hex") as u8;
    let (pairs, _) = digits.as_bytes().as_chunks();
    pairs.iter().map(|&[high, low]| digit(high) << 4 | digit(low)).collect()
}

/// The number of distinct request names that `requests` returns.
const KINDS: usize = 45;

/// One request of each kind that nodes have sent, and some others, by name.
fn requests(state: ClusterState) -> BTreeMap<&'static str, Request> {
    let sent = SENT.lines().filter_map(|line| line.strip_prefix("request "));
    let sent = sent.map(|digits| {
        let envelope: Envelope = decode(&bytes_of(digits), Release::THIS.messages).expect("read");
        envelope.request
    });
    let mut all: BTreeMap<_, _> = sent.map(|request| (request.kind().0, request)).collect();
    let table = ReplicationFactor::new(3).expect("valid");
    let bucket = Bucket::new("b").expect("valid");
    let vnode = VnodeId { table, partition: PartitionId::new(0) };
    let purge = PurgeNumber::default();
    let after = None;
    let carried = Carried { record: Bytes::new(), purge };
    let sent_away = Change { leave: [id(1)].into(), ..Change::default() };
    let later = vec![
        Request::Hint { target: id(1), path: path("b", "k"), record: carried },
        Request::Take { path: path("b", "k"), table },
        Request::Digests { vnode, to: table, after: after.clone(), root: None },
        Request::Husks { vnode, to: table, after },
        Request::Fetch { vnode, paths: Vec::new() },
        Request::Adopt { vnode, purge },
        Request::Deliver(Vec::new()),
        Request::Apply(Box::new(sent_away)),
        Request::Recover(Box::new(Recovery { state, survivors: Vec::new() })),
        Request::Upgrade(UpgradeAsk::Tell),
        Request::List(Box::new(ListAsk {
            bucket: bucket.clone(),
            range: KeyRange::all(),
            order: Order::Ascending,
            vnodes: Vec::new(),
            max_records: 1,
            max_bytes: 1,
        })),
        Request::Holdings { bucket },
        Request::ReadHints { path: path("b", "k"), table, part: Part::Record, hinted: true },
        Request::Status,
        Request::Progress,
        Request::AcceptLoss,
        Request::Describe,
        Request::State,
    ];
    all.extend(later.into_iter().map(|request| (request.kind().0, request)));
    all
}

async fn ask(node: &Arc<Node>, caller: &NodeId, from: &NodeId, request: Request) -> Reply {
    let envelope = Envelope {
        from: from.clone(),
        incarnation: DataIncarnation::new(7),
        to: None,
        stamp: node.layout.get().map(|layout| layout.stamp),
        timeout_ms: 1_000,
        request_id: None,
        request,
    };
    let bytes: Bytes = encode(&envelope, VERSION).expect("encodable");
    let reply = Arc::clone(node).call(Caller::Proven(caller.clone()), bytes).await;
    decode(&reply, Release::THIS.messages).expect("an answer")
}

#[tokio::test(start_paused = true)]
async fn a_non_member_can_only_greet_and_ask_to_join() {
    let world = World::new(1).started().await;
    let node = &world.member(1).node;
    let stranger = NodeId::new("stranger").expect("valid");
    let requests = requests(world.state(1));
    assert_eq!(requests.len(), KINDS, "{:?}", requests.keys());
    for (name, request) in requests {
        let asker = request.asker();
        let reply = ask(node, &stranger, &stranger, request).await;
        match asker {
            // A non-member may apply only its own join. This request removes node 1.
            Asker::AnyNode if name == "apply" => {
                assert!(matches!(reply, Err(Refusal::Stranger)), "{name}: {reply:?}");
            }
            Asker::AnyNode => {
                assert!(!matches!(reply, Err(Refusal::Stranger)), "{name}: {reply:?}");
            }
            Asker::MemberInAnyState | Asker::Member => assert!(reply.is_err(), "{name}: {reply:?}"),
        }
    }
    assert_eq!(world.state(1).nodes.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_certificate_cannot_impersonate_another_node() {
    let world = World::new(2).started().await;
    let node = &world.member(1).node;
    for (name, request) in requests(world.state(1)) {
        let reply = ask(node, &id(2), &id(1), request).await;
        assert!(matches!(reply, Err(Refusal::Stranger)), "{name}: {reply:?}");
    }
    let nothing = Request::Apply(Box::default());
    let reply = ask(node, &id(2), &id(2), nothing).await;
    assert!(!matches!(reply, Err(Refusal::Stranger)), "{reply:?}");
    assert!(ask(node, &id(2), &id(2), Request::State).await.is_ok());
}
