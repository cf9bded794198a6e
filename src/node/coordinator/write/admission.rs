//! The checks that refuse a write before any replica is asked.

use std::sync::Arc;

use super::bundle::WriteDriver;
use super::exit::ExitReason;
use super::pending::PendingWrite;
use crate::coordinator::refuse_unavailable;
use crate::layout::Peer;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::DiskRoom;
use starling_protocol::causality::{Content, Resolve};
use starling_protocol::document::{DocumentError, WriteKind};
use starling_protocol::operation::OperationError;
use starling_protocol::quorum::{Quorum, ReplicaIndex};
use starling_types::{Bucket, Level};

/// Checks that a bucket takes a client's write.
pub(super) fn check_bucket(driver: &WriteDriver, bucket: &Bucket) -> Result<(), ExitReason> {
    let state = &driver.layout.state;
    if state.features.is_closed(bucket) {
        driver.layout.refuse_dropping(bucket)?;
        return Err(ExitReason::Closed);
    }
    if state.features.is_declared_only() && !state.has_properties(bucket) {
        if !driver.runtime().settings.buckets.contains_key(bucket) {
            return Err(OperationError::Undeclared(bucket.clone()).into());
        }
        if state.is_unlisted(bucket) {
            let why = format!(
                "the cluster has yet to hear of bucket {bucket} in this node's settings; retry in a moment"
            );
            return Err(OperationError::NotReady(why).into());
        }
    }
    Ok(())
}

/// Refuses a write that does not fit the kind of its bucket, or its level.
pub(super) fn check_kind(pending: &PendingWrite) -> Result<(), OperationError> {
    let bucket = &pending.path().bucket;
    let needs_documents = || Err(DocumentError::Off(bucket.clone()).into());
    let needs_level = |why: &str| Err(OperationError::Level(why.into()));
    match pending.write.kind {
        _ if pending.is_document && pending.is_sloppy => needs_level(&format!(
            "bucket {bucket} holds documents, which only replicas can write; leave out sloppy, and use another level than any"
        )),
        _ if pending.is_document => Ok(()),
        WriteKind::Edit => needs_documents(),
        WriteKind::Increment if pending.resolve != Resolve::Lww => needs_documents(),
        WriteKind::Increment if pending.level == Level::Any => {
            needs_level("only a replica can increment; use another level than any")
        }
        // The read could miss a newer value, even one that this node has just acknowledged.
        WriteKind::Touch if !pending.needs_majority() => {
            needs_level("a touch in one step needs a quorum")
        }
        _ => Ok(()),
    }
}

/// Refuses a write whose level needs a replica that is down, or one with a full disk. In the second case the other replicas
/// would store the write, and no read could repair it.
pub(super) fn check_replicas(
    driver: &WriteDriver,
    pending: &PendingWrite,
) -> Result<(), OperationError> {
    let set = &*pending.counted_set(&driver.layout);
    let quorums = pending.set.write_quorums(pending.level);
    refuse_unavailable(set, &quorums)?;
    let write = &pending.write;
    let is_deletion =
        write.mutation.content == Content::Tombstone && write.kind != WriteKind::Touch;
    let needed = if is_deletion { DiskRoom::ForDeletions } else { DiskRoom::ForValues };
    let has_room = |peer: &Arc<Peer>| peer.health.room() <= needed;
    let is_full = |it: &ReplicaIndex| set.is_up(*it) && !has_room(set.peer(*it));
    let Some(full) = set.indices().find(is_full) else { return Ok(()) };
    let fallbacks = if pending.is_sloppy { driver.layout.fallbacks(set) } else { Vec::new() };
    let spares = fallbacks.into_iter().filter(has_room).count();
    let is_short = |quorum: &Quorum| {
        let takes = |it: &ReplicaIndex| quorum.members.has(*it) && set.is_up(*it) && !is_full(it);
        set.indices().filter(takes).count() + spares < usize::from(quorum.required)
    };
    // A minter that is full refuses by itself, and that is enough for a write that needs one copy.
    if !quorums.iter().any(|it| it.required > 1 && is_short(it))
        || driver.has(PlantedBug::FullReplicasCounted)
    {
        return Ok(());
    }
    driver.runtime().metrics.writes_refused_disk_full();
    Err(OperationError::DiskFull { node: set.peer(full).id.clone() })
}
