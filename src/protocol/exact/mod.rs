//! Exact buckets: all keys of such a bucket share one history (correctness, "Exact buckets").
//!
//! Each exact bucket is a Raft group. The crate `raft` orders the commands, and this module makes all other decisions:
//!
//! | file | decides |
//! |---|---|
//! | `group` | what the cluster state says of a group, and who its members are |
//! | `command`, `rows`, `machine` | what a command does to the bucket's state |
//! | `era` | which revisions and ETags a leader gives out, and how old a receipt is |
//! | `indexes` | which indexes a group has, and how far they are built |
//! | `member`, `log`, `packet` | what one member sends, stores and applies |
//! | `steering` | how the members follow the ring |
//! | `survey` | whether a group has lost its majority for good, and who founds it again |

mod command;
mod era;
mod group;
mod indexes;
mod log;
mod machine;
mod member;
mod packet;
mod rows;
mod rules;
mod steering;
mod survey;

pub use command::{
    KeyAction, KeyHead, KeyOperation, KeyState, LogCommand, MOST_READ_BYTES, MOST_READ_MEMORY,
    ReceiptAccount, RequestNumber, Transaction, TransactionEnd, TransactionOutcome,
    TransactionTerms, Work,
};
pub use era::{CLOCK_STEP_MS, EraHead, EraTrail, MOST_FIRST_REVISION, NewEra, ReceiptClock};
pub use group::{DiskTag, ExactGroup, GroupFounding, GroupMembers, GroupOrders, MemberId};
pub use indexes::{BuildStep, GroupBuild, GroupIndexes};
pub use log::{LogEntry, LogHead, LogLimit, LogPayload, LogPosition, LogWrite, MemberLog};
pub use machine::{MOST_ROW_BYTES, StateMachine};
pub use member::{GroupMember, MemberEffect, TICK_MS};
pub use packet::{Packet, PacketBody};
pub use rows::{Dated, DatedRow, RowName, StateHead, StateRow};
pub use steering::{WantedMembers, WantedVoter};
pub use survey::{CopyOffer, GroupHealth, GroupSurvey, HeldState, Holding, SeatReport};
