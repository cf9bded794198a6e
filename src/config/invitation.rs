//! The settings that a node got from its invitation. They are stored in the data directory, and every other source
//! overrides them.

use std::path::{Path, PathBuf};

use super::error::SettingError;
use super::file;
use super::value::{Sourced, Table, Value};

/// The file's name in the data directory.
pub const INVITED_FILE: &str = "invited.toml";

/// Where data is kept unless the settings say otherwise.
pub(super) const DATA_DIR: &str = "starling-data";

/// Fills in missing settings from an invitation. `now` is the TOML of an invitation that is being redeemed at this
/// start. If it is `None`, the file stored by an earlier start is used.
pub(super) fn underlay(table: &mut Table, now: Option<String>, errors: &mut Vec<SettingError>) {
    let dir = data_dir(table);
    let path = dir.join(INVITED_FILE);
    let mut invited = match now {
        Some(text) => file::parse(&path, &text, errors),
        None if path.exists() => file::read(&path, errors),
        None => return,
    };
    if let Some(Value::Table(tls)) = invited.get_mut("tls").map(|tls| &mut tls.value) {
        tls.values_mut().for_each(|file| find_in(&dir, &mut file.value));
    }
    // An invited node is not a founder, even if its settings were copied from one.
    table.remove("initial_nodes");
    fill_in(table, invited);
}

/// Rebases a file's path on the current data directory, which may have moved.
fn find_in(dir: &Path, file: &mut Value) {
    if let Value::Text(path) = file
        && let Some(name) = Path::new(path).file_name()
        && let Some(found) = dir.join(name).to_str()
    {
        *path = found.to_owned();
    }
}

/// Copies the entries that `table` lacks from `more`, recursively.
fn fill_in(table: &mut Table, more: Table) {
    for (name, sourced) in more {
        match (table.get_mut(&name).map(|known| &mut known.value), sourced.value) {
            (None, value) => drop(table.insert(name, Sourced { value, origin: sourced.origin })),
            (Some(Value::Table(known)), Value::Table(more)) => fill_in(known, more),
            (Some(_), _) => {}
        }
    }
}

fn data_dir(table: &Table) -> PathBuf {
    match table.get("data_dir").map(|sourced| &sourced.value) {
        Some(Value::Text(path) | Value::Word(path)) => path.into(),
        _ => Path::new(DATA_DIR).into(),
    }
}
