//! Remembers each vnode's hash tree root from the start of an epoch, so that a former holder can cheaply check that its
//! data was handed over (correctness, section 7, rule 15).
//!
//! A former holder receives no more writes. So its root usually equals the root that the current replicas had at the
//! start of the epoch, although clients' writes have changed theirs since. Writes and merges lose nothing, and a
//! partition is not purged while it has former holders. So a current replica that has ever had the former holder's root
//! has all of that holder's data. This no longer holds once this node has dropped the vnode, or has found missing or
//! wrong data.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use smallvec::SmallVec;

use crate::layout::Layout;
use crate::replica::trees::Trees;
use crate::replica::vnodes::Vnodes;
use starling_types::VnodeId;

/// The number of rings for which roots are kept. A former holder that was down for more of them has to compare its keys
/// instead of its root.
const MAX_REMEMBERED: usize = 4;

#[derive(Debug, Default)]
pub(crate) struct PastRoots(Mutex<EpochRoots>);

#[derive(Debug, Default)]
struct EpochRoots {
    /// The value of [`Vnodes::findings`] when the roots were noted.
    findings: u64,
    /// The newest first.
    roots: BTreeMap<VnodeId, SmallVec<u64, MAX_REMEMBERED>>,
}

impl PastRoots {
    /// In a new ring, records the roots of the vnodes that have former holders. Forgets the other vnodes. The caller
    /// must block all record changes with `close_gate`.
    pub(crate) fn keep(&self, layout: &Layout, is_new_ring: bool, vnodes: &Vnodes, trees: &Trees) {
        let shared: BTreeSet<VnodeId> = match layout.state.former.is_empty() {
            true => BTreeSet::new(),
            false => {
                let own = layout.own_vnodes().into_iter();
                own.filter(|vnode| layout.state.has_former(vnode.partition)).collect()
            }
        };
        let findings = vnodes.findings();
        let mut kept = self.0.lock();
        if kept.findings != findings {
            *kept = EpochRoots { findings, roots: BTreeMap::new() };
        }
        kept.roots.retain(|vnode, _| shared.contains(vnode));
        for vnode in shared.into_iter().filter(|_| is_new_ring) {
            if let Some(root) = trees.known_root(vnode) {
                let roots = kept.roots.entry(vnode).or_default();
                roots.truncate(MAX_REMEMBERED - 1);
                roots.insert(0, root);
            }
        }
    }

    /// Whether `root` is one of the vnode's recorded roots. Always false during a transition: a node that receives a
    /// vnode needs all of its current data.
    pub(crate) fn had(&self, layout: &Layout, vnodes: &Vnodes, vnode: VnodeId, root: u64) -> bool {
        let kept = self.0.lock();
        layout.state.transition.is_none()
            && kept.findings == vnodes.findings()
            && kept.roots.get(&vnode).is_some_and(|roots| roots.contains(&root))
    }
}
