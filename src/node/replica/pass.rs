//! The node-wide facts that the changes of a batch need. They are read once, so that a batch takes each lock once.

use std::sync::Arc;

use crate::layout::Layout;
use crate::replica::Replica;
use crate::replica::edit::ChangeOptions;
use crate::replica::locks::KeyGuard;
use crate::replica::vnodes::VnodesView;
use starling_protocol::causality::Hlc;
use starling_types::HlcStamp;

/// One pass over locked keys. It must not be kept across an `await`, where its facts could become outdated.
pub(super) struct Pass<'a> {
    replica: &'a Replica,
    pub layout: Arc<Layout>,
    pub vnodes: VnodesView,
    pub has_quarantine: bool,
    pub takes_writes: bool,
    /// Set by the first mint.
    clock: Option<MintClock>,
}

/// A copy of the node's clock. Two passes may give out the same stamp, but never for the same key.
struct MintClock {
    hlc: Hlc,
    copied: HlcStamp,
    wall_ms: u64,
}

impl<'a> Pass<'a> {
    /// Needs the keys' locks. While they are held, the epoch stays, and no purge or failed batch concerns these keys.
    pub(super) fn begin(replica: &'a Replica, _held: &KeyGuard) -> Self {
        Self {
            replica,
            layout: replica.layout.get().expect("the layout is set before records change"),
            vnodes: replica.vnodes.view(),
            has_quarantine: replica.quarantine.count() > 0,
            takes_writes: replica.disk.takes_writes(),
            clock: None,
        }
    }

    /// The stamp for a new version; `None` after the deadline. `after_s` is the date of the key's last change.
    pub(super) fn next_stamp(
        &mut self,
        after_s: Option<u64>,
        terms: &ChangeOptions,
    ) -> Option<HlcStamp> {
        let runtime = &self.replica.runtime;
        let is_in_time =
            || terms.deadline.is_none_or(|at| !runtime.is_too_late(at, terms.suspended));
        if self.clock.is_none() && is_in_time() {
            let copied = runtime.last_stamp();
            let wall_ms = runtime.agreed_ms();
            self.clock = Some(MintClock { hlc: Hlc::new(copied), copied, wall_ms });
        }
        self.clock.as_mut().map(|clock| clock.hlc.tick_after(clock.wall_ms, after_s))
    }
}

impl Drop for Pass<'_> {
    fn drop(&mut self) {
        if let Some(MintClock { hlc, copied, .. }) = &self.clock {
            self.replica.runtime.note_stamps(*copied, hlc.last());
        }
    }
}
