//! Communication between nodes: the messages and the transports that carry them.
//!
//! [`transport`] is the interface that `node` is written against. [`http`] is the real transport, over the peer port.
//! [`loopback`] connects several nodes in one process and injects faults, so that simulations run the real node code. A
//! transport moves opaque bytes: it knows neither messages nor epochs. [`messages`] defines the meaning of the bytes.
//!
//! This crate must never handle messages or access a disk: both belong to `node`.

pub mod address;
pub mod http;
pub mod loopback;
pub mod messages;
pub mod transport;

pub use address::{PeerAddress, PeerAddressError};
pub use transport::{
    BreakReason, CallError, Caller, Condition, Handler, LONGEST_LOOK_UP, Lane, NotSentReason,
    PeerStatistics, Transport, Written,
};
