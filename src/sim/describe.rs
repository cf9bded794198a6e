//! Messages and batches as text, for traces.

use starling_peer::PeerAddress;
use starling_peer::messages::{Envelope, Gossip, KeyAsk, Reply, Request, decode};
use starling_storage::schema::parse_record_key;
use starling_storage::{Batch, BatchEntry, Space};
use starling_types::{KeyPath, MessageVersions, Release};

const SPOKEN: MessageVersions = Release::THIS.messages;

/// Formats a network message.
pub(crate) fn message(from: &PeerAddress, to: &PeerAddress, bytes: &[u8]) -> String {
    let from = node(from);
    let to = node(to);
    let what = if let Ok(envelope) = decode::<Envelope>(bytes, SPOKEN) {
        request(&envelope.request)
    } else if decode::<Gossip>(bytes, SPOKEN).is_ok() {
        "gossip".into()
    } else {
        match decode::<Reply>(bytes, SPOKEN) {
            Ok(Ok(answer)) => shortened(&format!("{answer:?}")),
            Ok(Err(refusal)) => format!("refused: {refusal}"),
            Err(_) => format!("{} bytes", bytes.len()),
        }
    };
    format!("{from} > {to}: {what}")
}

fn node(address: &PeerAddress) -> String {
    let text = address.to_string();
    let port = text.rsplit(':').next().and_then(|port| port.parse::<usize>().ok());
    port.map_or(text, |port| format!("node-{}", port.saturating_sub(9_000)))
}

fn request(request: &Request) -> String {
    match request {
        Request::Bundle(bundle) => {
            let asks: Vec<String> = bundle.requests.iter().map(|it| ask(&it.ask)).collect();
            asks.join(", ")
        }
        other => shortened(&format!("{other:?}")),
    }
}

fn ask(ask: &KeyAsk) -> String {
    match ask {
        KeyAsk::Read { path, part, .. } => format!("read {} {part:?}", key(path)),
        KeyAsk::Turn { path, is_over: false, .. } => format!("turn {}", key(path)),
        KeyAsk::LoneTurn { path, .. } => format!("lone turn {}", key(path)),
        KeyAsk::Turn { path, .. } => format!("end of turn {}", key(path)),
        KeyAsk::Merge { path, .. } | KeyAsk::MergeFromReserve { path, .. } => {
            format!("merge {}", key(path))
        }
        KeyAsk::Mint(write) | KeyAsk::MintAsLastResort(write) | KeyAsk::MintAfterRead(write, _) => {
            format!("write {} at {:?}", key(&write.mutation.path), write.level)
        }
    }
}

fn key(path: &KeyPath) -> String {
    format!("{}/{}", path.bucket.as_str(), path.key.as_bytes().escape_ascii())
}

fn shortened(text: &str) -> String {
    text.chars().take(120).collect()
}

/// Serialises all entries of a batch for the trace's hash.
pub(crate) fn batch_bytes(node: usize, batch: &Batch) -> Vec<u8> {
    let mut bytes = vec![node as u8];
    let mut add = |kind: u8, space: Space, parts: [&[u8]; 2]| {
        bytes.push(kind);
        bytes.extend(space.name().as_bytes());
        for part in parts {
            bytes.extend((part.len() as u64).to_le_bytes());
            bytes.extend(part);
        }
    };
    for change in batch.changes() {
        match change {
            BatchEntry::Put { space, key, value } => add(0, *space, [key, value]),
            BatchEntry::Delete { space, key } => add(1, *space, [key, &[]]),
            BatchEntry::DeleteRange { space, start, end } => add(2, *space, [start, end]),
        }
    }
    bytes
}

/// Formats a batch that a node writes to its disk.
pub(crate) fn batch(node: usize, batch: &Batch) -> String {
    let changes = batch.changes().iter().map(|change| match change {
        BatchEntry::Put { space: Space::Records, key, .. } => format!("put {}", record(key)),
        BatchEntry::Put { space, key, .. } => {
            format!("put {} {}", space.name(), key.escape_ascii())
        }
        BatchEntry::Delete { space: Space::Records, key } => format!("delete {}", record(key)),
        BatchEntry::Delete { space, key } => {
            format!("delete {} {}", space.name(), key.escape_ascii())
        }
        BatchEntry::DeleteRange { space, .. } => format!("delete a range of {}", space.name()),
    });
    let changes: Vec<String> = changes.collect();
    format!("node-{}: {}", node + 1, changes.join(", "))
}

fn record(bytes: &bytes::Bytes) -> String {
    parse_record_key(bytes)
        .map_or_else(|_| bytes.escape_ascii().to_string(), |(_, path)| key(&path))
}
