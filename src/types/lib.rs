//! Names and numbers of the domain, parsed once at the edge.
//!
//! A value of one of these types is valid by construction: private fields, checked constructors.
//!
//! This crate must never contain I/O, a clock, randomness, or a dependency on another crate of Starling.

mod access;
mod certificate;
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
    ACCESS_SINCE, ACCOUNTS_SINCE, ATTEMPTS_SINCE, BUNDLES_SINCE, CENSUS_SINCE, CHANGES_SINCE,
    CLOCK_VOTES_SINCE, DELTAS_SINCE, DOCUMENTS_SINCE, DROPS_SINCE, ERAS_SINCE, EXACT_SINCE,
    EXPIRY_SINCE, FEWER_TRIPS_SINCE, FIELD_CONDITIONS_SINCE, FILE_NOTICES_SINCE,
    FIRST_MESSAGE_VERSION, FIRST_VOTERS_SINCE, FREEING_SINCE, FeatureLevel, GUARD_SINCE,
    HEALTH_SINCE, HISTORY_AGES_SINCE, INCREMENTS_SINCE, INDEX_PREFIXES_SINCE, INDEXES_SINCE,
    KINDS_IN_TRANSITIONS_SINCE, LARGE_NODES_SINCE, LATEST_MARK_SINCE, LEADER_COUNTS_SINCE,
    LENIENT_JSON_SINCE, LIMITS_SINCE, LONE_TURNS_SINCE, LONG_INTEGERS_SINCE, LOST_SOURCES_SINCE,
    MANY_BUCKETS_SINCE, MessageVersions, MessageVersionsError, OUTLINES_SINCE, PACKS_SINCE,
    PAGE_REVISIONS_SINCE, RENEWAL_SINCE, ROOM_NOTICES_SINCE, Release, SESSIONS_SINCE,
    SHARED_SETTINGS_SINCE, SITE_HISTORY_SINCE, SITES_SINCE, STARTS_SINCE, STOP_STAGES_SINCE,
    STRICT_BOUNDS_SINCE, SUCCESSORS_SINCE, TOUCHES_SINCE, UNASKED_SINCE, VALUE_FILES_SINCE,
    WITNESSES_SINCE, WRITTEN_SINCE, YIELDING_SINCE,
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
