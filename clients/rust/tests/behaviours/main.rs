//! Tests the behaviours that all clients share (`clients/behaviours`), and features specific to this client.

#![expect(clippy::unwrap_used, reason = "all of this is for tests")]

mod cluster;
mod hints;
mod matching;
mod network;
mod player;
mod readme;
mod scripted;
mod servers;
mod sessions;
mod time;
mod views;
