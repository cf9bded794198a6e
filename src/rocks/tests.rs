//! Tests of the `Store` contract, run against each implementation, and of recovery after a restart.

mod crash;
mod damage;
mod directory;
mod model;
mod process;
mod suite;

use std::path::Path;

use crate::database::Database;
use crate::options::SharedOptions;
use crate::{DataFolder, Inventory, RocksOptions, RocksStore};
pub(crate) use directory::copy_of;
pub(crate) use process::stop_if_due;
use starling_storage::Durability;

/// Opens a database without the threads of a store.
pub(crate) fn open_database(
    dir: &Path,
    options: &RocksOptions,
    shared: &SharedOptions,
) -> Database {
    let inventory = DataFolder::hold(dir).and_then(|folder| Inventory::take(&folder));
    let opened = inventory.and_then(|it| crate::open::open(&it, options, shared, [].into()));
    opened.expect("it opens").0
}

fn open(dir: &Path, durability: Durability) -> RocksStore {
    let options = RocksOptions { durability, ..RocksOptions::default() };
    RocksStore::open(dir, &options).expect("a healthy directory")
}
