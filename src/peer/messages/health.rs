//! The messages about sick nodes (correctness, section 21).

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A part of a machine that can be slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Resource {
    Processor,
    DiskWrites,
    DiskReads,
    Network,
}

impl Resource {
    /// In the order of their discriminants.
    pub const ALL: [Self; 4] = [Self::Processor, Self::DiskWrites, Self::DiskReads, Self::Network];

    /// The name in the API and in metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Processor => "processor",
            Self::DiskWrites => "disk-writes",
            Self::DiskReads => "disk-reads",
            Self::Network => "network",
        }
    }

    pub const fn is_disk(self) -> bool {
        matches!(self, Self::DiskWrites | Self::DiskReads)
    }
}

/// A node's own statement on its health.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthNotice {
    /// The random number of the node's start.
    pub start: u64,
    /// Rises with each notice of that start.
    pub number: u32,
    /// `None` if the node is healthy.
    pub slow: Option<Resource>,
}

/// The figures by which a node has found itself sick.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Symptom {
    pub resource: Resource,
    pub own: Duration,
    pub others: Duration,
}

/// The writes that a disk has room for, the most first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DiskRoom {
    #[default]
    ForValues,
    ForDeletions,
    ForNothing,
}

/// A request about health.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum HealthAsk {
    /// Asks for a response at once.
    Ping,
    /// Asks for the receiver's present delay in a resource.
    Delay(Resource),
    /// Tells the sender's notice. The receiver responds once the writes that it has minted before have their outcomes.
    Tell(HealthNotice),
    /// Tells what the sender's disk has room for. Since version 17.
    Room(DiskRoom),
}

/// The response to a [`HealthAsk`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct HealthAnswer {
    pub notice: HealthNotice,
    /// Set for [`HealthAsk::Delay`], unless the receiver can't measure it.
    pub delay: Option<Duration>,
}
