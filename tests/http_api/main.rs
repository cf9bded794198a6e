//! The client API on a real socket: a scripted node behind it, raw TCP clients in front.

mod client;
mod node;

mod access;
mod batch;
mod bounds;
mod conditions;
mod documents;
mod errors;
mod keys;
mod lists;
mod memory;
mod opening;
mod origins;
mod parameters;
mod places;
mod reads;
mod stopping;
mod streams;
mod touch;
mod ui;
mod writes;
