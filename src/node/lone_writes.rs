//! Lets a simulation put a write on chosen replicas. No hint and no repair follows, as if the coordinator had died.

use std::time::Duration;

use tokio::time::Instant;

use crate::Node;
use crate::layout::Place;
use crate::replica::edit::{ChangeOptions, Edit, Next, Stored};
use starling_peer::messages::{Carried, Refusal};
use starling_protocol::causality::{Context, New};
use starling_types::KeyPath;

struct LoneWrite {
    new: New,
    replaces: bool,
}

impl Edit for LoneWrite {
    type Refused = Refusal;

    fn next(self, now: &Stored) -> Result<Next, Refusal> {
        let seen = if self.replaces { now.record.context().clone() } else { Context::new() };
        Ok(Next::Write { new: self.new, seen })
    }
}

impl Node {
    /// Writes to this node's replica only, and returns the record. The write overwrites the stored versions if
    /// `replaces` is set, and otherwise becomes their sibling.
    pub async fn write_alone(&self, path: KeyPath, new: New, replaces: bool) -> Option<Carried> {
        let place = Place::new(self.layout.get()?.state.vnode_of(&path), path);
        let edit = LoneWrite { new, replaces };
        let terms = ChangeOptions::default();
        let (changed, committing) = self.replica.change(&place, edit, &terms).await.ok()?;
        committing.await.ok()?;
        changed.carried
    }

    /// Merges a record into this node's replica alone.
    pub async fn merge_alone(&self, path: KeyPath, record: Carried) -> Option<()> {
        let layout = self.layout.get()?;
        let place = Place::new(layout.state.vnode_of(&path), path);
        let deadline = Instant::now() + Duration::from_secs(5);
        self.replica.merge(&layout.stamp, &place, record, &layout.this().id, deadline).await.ok()
    }
}
