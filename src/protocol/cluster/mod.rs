//! The cluster state: one versioned document that says who is in the cluster and who holds what
//! (correctness, section 7).
//!
//! [`formation`] creates epoch 1 from a list that all founding nodes share. [`change`] derives candidates for the next
//! epoch, and the [`register`] chooses exactly one. Messages carry a [`StateStamp`], so that nodes with different
//! states never work together.

mod bucket;
pub mod change;
mod declared;
mod delta;
pub mod drops;
mod features;
mod feeds;
pub mod formation;
pub mod groups;
mod guard;
mod indexes;
mod invitations;
mod leftovers;
mod limits;
mod losses;
mod moves;
mod per_bucket;
pub mod register;
pub mod renewal;
mod revoked;
pub mod site_history;
pub mod sites;
mod state;
mod tokens;
mod written;

pub use bucket::BucketProperties;
pub use change::{Change, ChangeError, Joiner};
pub use declared::{MOST_USED_NAMES, UsedNames, with_declared};
pub use delta::{StampedState, StateDelta};
pub use features::{Features, edited, raised, with_ttl};
pub use feeds::with_changes;
pub use guard::Guard;
pub use indexes::{IndexChange, IndexEdit, with_indexes};
pub use invitations::{INVITED_FOR_MS, InvitationError, Invited};
pub use limits::with_limits;
pub use losses::refuse_loss;
pub use moves::Moves;
pub use state::{
    ClusterNode, ClusterState, Former, RingVersion, Role, Standing, StateStamp, Transition,
    TransitionId, TransitionPhase,
};
pub use tokens::{Grant, GrantError, Holder, Tenancy, TokenEntry, TokenError, Tokens, with_admins};
