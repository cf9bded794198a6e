//! Names and numbers of the domain, parsed once at the edge.
//!
//! A value of one of these types is valid by construction: private fields, checked constructors.
//!
//! This crate must never contain I/O, a clock, randomness, or a dependency on another crate of Starling.

mod access;
mod certificate;
pub mod dates;
pub mod duration;
mod ids;
mod key;
mod level;
mod limits;
mod names;
pub mod printable;
mod range;
mod release;
mod ring;
mod separator;
pub mod shell;
mod stamp;
pub mod text;
mod trace_parent;
mod ttl;
mod web_origin;
mod weight;

pub use access::{
    AuthMode, BucketPattern, BucketPatternError, CallerName, Right, RightError, Rights, RightsError,
};
pub use certificate::{ClientCertificate, Serial, SerialError};
pub use ids::{
    ActorId, BackupId, BootNumber, ClusterId, DataIncarnation, Epoch, GroupId, InvitationId,
    LayoutVersion, OperationId, PurgeNumber, RecoveryNumber, RequestId, RequestIdError, TokenId,
};
pub use key::{Key, KeyError, KeyPath, MAX_KEY_BYTES};
pub use level::{Level, LevelError, ReadLevel, WriteLevel};
pub use limits::{Limit, LimitError, Limits};
pub use names::{Bucket, IndexName, NameError, NodeId, SiteName, Zone};
pub use range::{KeyRange, Order};
pub use release::{
    FeatureLevel, GUARD_SINCE, MessageVersions, MessageVersionsError, ROOM_NOTICES_SINCE, Release,
    SHARED_SETTINGS_SINCE, STRICT_BOUNDS_SINCE, SUCCESSORS_SINCE,
};
pub use ring::{
    PartitionCount, PartitionCountError, PartitionId, ReplicationFactor, ReplicationFactorError,
    Token, VnodeId,
};
pub use separator::{Separator, SeparatorError};
pub use stamp::HlcStamp;
pub use trace_parent::TraceParent;
pub use ttl::{Expiring, Lifespan, Ttl, TtlError};
pub use web_origin::{WebOrigin, WebOriginError};
pub use weight::{Weight, WeightError};
