//! Buckets as a whole: their properties, their kind, their indexes and quotas, and their end.
//!
//! - `properties` changes a bucket, and `views` shows it.
//! - `kind` changes the properties that need an empty bucket, and `exact_founding` founds the Raft group of an exact one.
//! - `used_names` lets `kind` do without nodes that are down.
//! - `indexes` runs queries and reports builds, and `former_indexes` removes those that were replaced.
//! - `quotas` adds up sizes.
//! - `drops` removes a bucket from all nodes.

mod drops;
mod exact_founding;
mod former_indexes;
mod indexes;
mod kind;
mod properties;
mod quotas;
mod used_names;
mod views;

use std::sync::Arc;

use self::drops::BucketDrops;
pub(crate) use self::drops::REMOVAL_TASK;
use self::exact_founding::GroupFounder;
pub(crate) use self::former_indexes::FormerIndexRounds;
use self::kind::BucketKinds;
pub(crate) use self::properties::EditTerms;
use self::quotas::Quotas;
pub(crate) use self::used_names::UsedNameRounds;
use crate::cluster::{Cluster, Register};
use crate::coordinator::Coordinator;
use crate::exact::Exact;
use crate::layout::CurrentLayout;
use crate::parts::CoreParts;
use crate::peers::Peers;
use crate::replica::Replica;
use crate::runtime::Runtime;
use crate::sites::Sharing;

pub(crate) struct Buckets {
    runtime: Arc<Runtime>,
    layout: Arc<CurrentLayout>,
    replica: Arc<Replica>,
    peers: Arc<Peers>,
    register: Arc<Register>,
    coordinator: Arc<Coordinator>,
    exact: Arc<Exact>,
    sharing: Arc<Sharing>,
    pub kinds: Arc<BucketKinds>,
    pub founder: Arc<GroupFounder>,
    pub drops: Arc<BucketDrops>,
    pub quotas: Arc<Quotas>,
}

impl Buckets {
    pub(crate) fn new(
        parts: &CoreParts,
        cluster: &Cluster,
        coordinator: &Arc<Coordinator>,
        exact: &Arc<Exact>,
        sharing: &Arc<Sharing>,
    ) -> Self {
        let CoreParts { runtime, layout, replica, peers, .. } = parts.clone();
        let Cluster { register, epochs, .. } = cluster;
        let founder = Arc::new(GroupFounder::new(parts, register, exact));
        Self {
            runtime,
            layout,
            replica,
            peers,
            register: Arc::clone(register),
            coordinator: Arc::clone(coordinator),
            exact: Arc::clone(exact),
            sharing: Arc::clone(sharing),
            kinds: Arc::new(BucketKinds::new(parts, register, exact, &founder)),
            founder,
            drops: Arc::new(BucketDrops::new(parts, register, epochs, exact)),
            quotas: Arc::new(Quotas::new(parts, exact)),
        }
    }
}
