//! Tests of the `Store` contract, run against each implementation, and of recovery after a restart.

mod crash;
mod damage;
mod directory;
mod model;
mod process;
mod suite;

use std::path::Path;

use crate::{RocksOptions, RocksStore};
pub(crate) use process::stop_if_due;
use starling_storage::Durability;

fn open(dir: &Path, durability: Durability) -> RocksStore {
    let options = RocksOptions { durability, ..RocksOptions::default() };
    RocksStore::open(dir, &options).expect("a healthy directory")
}
