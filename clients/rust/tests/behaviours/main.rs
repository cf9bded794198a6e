//! The behaviours of all clients (`clients/behaviours`), and what this one has of its own.

#![expect(clippy::unwrap_used, reason = "all of this is for tests")]

mod cluster;
mod matching;
mod network;
mod player;
mod readme;
mod scripted;
mod servers;
mod sessions;
mod time;
mod views;
