//! Detects a reader's position that is ahead of the data, because all disks were restored to an earlier time
//! (correctness, section 13, rule 21).
//!
//! For this, a position has a *witness* for each node: the node's boot and disk position when the reader last read.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use super::Changes;
use super::lists::Asking;
use crate::exact::holders;
use crate::layout::Peer;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::{Answer, Mark, Request};
use starling_protocol::changes::{Witness, Witnesses};
use starling_protocol::exact::DiskTag;

/// The timeout for a node to confirm a witness. A silent node is asked again before the next page.
const ASK_TIMEOUT: Duration = Duration::from_millis(250);

impl Changes {
    /// Returns this node's current witness, or `None` if its disk was rolled back to before `seen`.
    pub(crate) fn answer_witness(&self, seen: Witness) -> Option<Witness> {
        let starts = &self.peers.starts;
        (starts.lacks_here(seen) != Some(true)).then(|| starts.own_mark().to_witness())
    }
}

impl Asking<'_> {
    /// The latest witness that this node has from a peer, or from itself.
    fn witness_of(&self, peer: &Arc<Peer>) -> Option<Witness> {
        let starts = &self.changes.peers.starts;
        let mark = match Arc::ptr_eq(peer, self.layout.this()) {
            true => Some(starts.own_mark()),
            false => starts.note_of(peer).map(|note| note.mark),
        };
        mark.map(Mark::to_witness)
    }

    /// Checks the witnesses of the nodes that have restarted since the reader last read. Each such node is asked
    /// whether its disk still has all writes up to the witness's disk position. If so, the node's new witness replaces
    /// the old one. Returns false if a disk was rolled back.
    pub(super) async fn confirm(&self, witnesses: &mut Witnesses) -> bool {
        let has_started = |peer: &&Arc<Peer>| {
            let seen = witnesses.get(&peer.incarnation.into());
            seen.is_some_and(|seen| {
                self.witness_of(peer).is_none_or(|now| !now.is_of_same_start(seen))
            })
        };
        let deadline = self.terms.deadline.min(Instant::now() + ASK_TIMEOUT);
        let ask = |peer: &Arc<Peer>| {
            let disk = DiskTag::from(peer.incarnation);
            let peer = Arc::clone(peer);
            let request = Request::Witness(witnesses[&disk]);
            async move {
                (
                    disk,
                    self.changes
                        .peers
                        .call(&self.layout.stamp, &peer, request, deadline, None)
                        .await,
                )
            }
        };
        let asked: Vec<_> =
            self.nodes().map(|(_, peer)| peer).filter(has_started).map(ask).collect();
        for (disk, answer) in join_all(asked).await {
            match answer {
                Ok(Answer::Witness(Some(now))) => drop(witnesses.insert(disk, now)),
                Ok(Answer::Witness(None)) if !self.has(PlantedBug::WitnessesIgnored) => {
                    return false;
                }
                _ => {}
            }
        }
        true
    }

    /// Advances each witness to its node's latest known disk position. A witness from an earlier boot stays unchanged
    /// until `confirm` has checked it.
    pub(super) fn renew(&self, witnesses: &mut Witnesses) {
        let listed = || self.layout.peers.iter().map(|peer| DiskTag::from(peer.incarnation));
        witnesses.retain(|disk, _| listed().any(|it| it == *disk));
        let set = self.is_exact().then(|| holders(self.layout, self.bucket));
        for peer in set.as_ref().map_or(&self.layout.peers[..], |set| &set.peers) {
            let Some(now) = self.witness_of(peer) else { continue };
            let seen = witnesses.entry(peer.incarnation.into()).or_insert(now);
            if seen.is_of_same_start(&now) {
                seen.sequence = seen.sequence.max(now.sequence);
            }
        }
    }
}
