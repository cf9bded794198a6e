//! The roots that vnodes had when this node adopted an epoch with former holders (correctness, section 7,
//! rule 15).
//!
//! A former holder takes no writes, so its root mostly equals the one that the present replicas had when that
//! epoch began; clients' writes have changed theirs since. Writes and merges lose nothing, and nothing of
//! such a partition is purged. So if a present replica has ever had the former holder's root, it lacks
//! nothing that the former holder has. This proves nothing once this node has dropped the vnode, or has found
//! anything missing or wrong.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use smallvec::SmallVec;

use crate::layout::Layout;
use crate::replica::trees::Trees;
use crate::replica::vnodes::Vnodes;
use starling_types::VnodeId;

/// How many epochs back roots are kept. A former holder that was down for longer lists what it holds.
const MOST: usize = 4;

/// See the module's head.
#[derive(Debug, Default)]
pub struct PastRoots(Mutex<EpochRoots>);

#[derive(Debug, Default)]
struct EpochRoots {
    /// The value of [`Vnodes::findings`] when the roots were noted.
    findings: u64,
    /// The newest first.
    roots: BTreeMap<VnodeId, SmallVec<[u64; MOST]>>,
}

impl PastRoots {
    /// Notes the roots of the vnodes that have former holders, and forgets the others. The gate has to be
    /// closed.
    pub fn keep(&self, layout: &Layout, vnodes: &Vnodes, trees: &Trees) {
        let shared: BTreeSet<VnodeId> = match layout.state.former.is_empty() {
            true => BTreeSet::new(),
            false => {
                let own = layout.own_vnodes().into_iter();
                own.filter(|vnode| layout.state.has_former(vnode.partition)).collect()
            }
        };
        let findings = vnodes.findings();
        let mut kept = self.lock();
        if kept.findings != findings {
            *kept = EpochRoots { findings, roots: BTreeMap::new() };
        }
        kept.roots.retain(|vnode, _| shared.contains(vnode));
        for vnode in shared {
            if let Some(root) = trees.known_root(vnode) {
                let roots = kept.roots.entry(vnode).or_default();
                roots.truncate(MOST - 1);
                roots.insert(0, root);
            }
        }
    }

    /// Whether a vnode had this root when one was noted. Always false during a transition: a node that
    /// receives a vnode needs all that is here now.
    pub fn had(&self, layout: &Layout, vnodes: &Vnodes, vnode: VnodeId, root: u64) -> bool {
        let kept = self.lock();
        layout.state.transition.is_none()
            && kept.findings == vnodes.findings()
            && kept.roots.get(&vnode).is_some_and(|roots| roots.contains(&root))
    }

    fn lock(&self) -> MutexGuard<'_, EpochRoots> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
