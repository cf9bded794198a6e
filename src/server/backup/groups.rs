//! Exact buckets in checkpoints. All calls block on the disk.

use std::path::Path;

use anyhow::Context as _;
use futures_util::FutureExt;

use starling_api::checkpoints::{SavedGroup, SavedMember};
use starling_node::{ExactMembership, StoredBucket};
use starling_protocol::causality::{Content, New, Version};
use starling_protocol::exact::MemberId;
use starling_rocks::CheckpointReader;
use starling_types::{GroupId, Key};

/// For each exact bucket in `all`, reads the log position and the voters of this node's Raft member from the checkpoint
/// in `folder`.
pub(super) fn describe(
    folder: &Path,
    all: Vec<ExactMembership>,
) -> anyhow::Result<Vec<SavedGroup>> {
    let reader = CheckpointReader::open(folder, 64)?;
    let group = |ExactMembership { bucket, group, member }| {
        let member = member.map(|member| describe_member(&reader, group, member)).transpose();
        let member = member.with_context(|| format!("can't read the exact bucket {bucket}"))?;
        Ok(SavedGroup { bucket, id: group.to_string(), member: member.flatten() })
    };
    all.into_iter().map(group).collect()
}

fn describe_member(
    reader: &CheckpointReader,
    group: GroupId,
    member: MemberId,
) -> anyhow::Result<Option<SavedMember>> {
    let Some(stored) = open(reader, group)? else { return Ok(None) };
    let (generation, last) = stored.rank;
    let voters = at_once(stored.voters())?.into_iter();
    Ok(Some(SavedMember {
        id: member.to_string(),
        position: vec![generation, last.term, last.index],
        voters: voters.map(|set| set.iter().map(MemberId::to_string).collect()).collect(),
    }))
}

/// Opens a Raft group's exact bucket in a checkpoint, with its whole log applied. `None` if the checkpoint lacks it.
pub(super) fn open(
    reader: &CheckpointReader,
    group: GroupId,
) -> anyhow::Result<Option<StoredBucket<'_>>> {
    Ok(at_once(StoredBucket::open(reader, group))?)
}

/// The keys of an exact bucket that had a value at `now_ms`, in key order.
pub(super) fn keys(
    stored: StoredBucket<'_>,
    group: GroupId,
    now_ms: u64,
) -> impl Iterator<Item = anyhow::Result<(Key, Vec<Version>)>> {
    let mut page = Vec::new().into_iter();
    let mut last = None;
    std::iter::from_fn(move || {
        loop {
            if page.len() == 0 {
                match at_once(stored.values(last.as_ref())) {
                    Ok(values) => page = values.into_iter(),
                    Err(error) => return Some(Err(error.into())),
                }
            }
            let (key, head, value) = page.next()?;
            last = Some(key.clone());
            if let Some(dot) = head.dot(group).filter(|_| !head.has_expired(now_ms)) {
                let new = New { expires_ms: head.expires_ms, ..New::from(Content::Value(value)) };
                return Some(Ok((key, vec![Version::new(dot, head.stamp, new)])));
            }
        }
    })
}

fn at_once<T>(read: impl Future<Output = T>) -> T {
    read.now_or_never().expect("the reads of a checkpoint block, so their futures are ready")
}
