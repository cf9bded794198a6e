//! Settings: a file, the environment and flags become one validated [`Settings`].
//!
//! The later source wins: file, then `STARLING_` variables, then flags. All errors are reported at once, each with its
//! source, its key and the valid values. A loaded [`Settings`] is well formed. Problems that only a running node can
//! detect, such as a taken port or a foreign data directory, are not checked here.
//!
//! This crate must never contain the state of a running node, or open its ports or its store.

mod access;
mod check;
mod collector;
mod environment;
mod error;
mod file;
mod invitation;
mod load;
mod memory_limit;
mod memory_plan;
mod section;
mod settings;
mod shared;
mod value;

pub use collector::{CollectorUrl, CollectorUrlError};
pub use error::{Origin, Problem, SettingError, SettingsErrors};
pub use invitation::INVITED_FILE;
pub use load::{Loaded, Overrides};
pub use memory_limit::{MemoryLimit, SetBy};
pub use memory_plan::MemoryPlan;
pub use settings::{
    AuditSettings, BucketSettings, HintSettings, InitialNode, LogFormat, LogSettings,
    MembershipSettings, MetricsSettings, ReadRepair, RepairSettings, Secret, Settings,
    StorageSettings, StreamingSettings, TlsSettings, TraceSettings,
};

#[cfg(test)]
mod tests;
