//! The names of a store's files. Its directory may have other files too, such as the node's own log.

use crate::ingest::is_prepared_file;
use crate::inventory::synced::SYNCED_FILE;
use crate::monitor::TRIAL_FILE;
use crate::open::CUT_SHORT_FILE;
use crate::salvage::DOUBTS_FILE;
use crate::set_aside::MISSED_FILE;
use crate::values::is_value_file;

/// The file that names the manifest. RocksDB takes a directory without it for an empty one.
pub(crate) const CURRENT: &str = "CURRENT";

/// The file with the random id of the store.
pub(crate) const IDENTITY: &str = "IDENTITY";

/// The kinds of file that RocksDB numbers. They share one counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Numbered {
    Data,
    Log,
    Manifest,
    Options,
}

impl Numbered {
    const fn affixes(self) -> (&'static str, &'static str) {
        match self {
            Self::Data => ("", ".sst"),
            Self::Log => ("", ".log"),
            Self::Manifest => ("MANIFEST-", ""),
            Self::Options => ("OPTIONS-", ""),
        }
    }

    pub(crate) fn name(self, number: u64) -> String {
        let (prefix, suffix) = self.affixes();
        format!("{prefix}{number:06}{suffix}")
    }

    /// `None` if the file is of another kind. RocksDB lists its live files with a leading slash.
    pub(crate) fn number(self, name: &str) -> Option<u64> {
        let (prefix, suffix) = self.affixes();
        name.trim_start_matches('/').strip_prefix(prefix)?.strip_suffix(suffix)?.parse().ok()
    }

    pub(crate) fn among(self, names: &[String]) -> impl Iterator<Item = u64> {
        names.iter().filter_map(move |name| self.number(name))
    }
}

pub(crate) fn is_of_a_store(name: &str) -> bool {
    let own = [
        CURRENT,
        IDENTITY,
        "LOG",
        CUT_SHORT_FILE,
        DOUBTS_FILE,
        MISSED_FILE,
        SYNCED_FILE,
        TRIAL_FILE,
    ];
    let numbered = ["MANIFEST-", "OPTIONS-", "LOG.old."];
    let rest = numbered.iter().find_map(|begin| name.strip_prefix(begin));
    let rest = rest.map(|rest| rest.trim_suffix(".dbtmp"));
    let rest = rest.or_else(|| name.strip_suffix(".dbtmp"));
    own.contains(&name) || is_data(name) || is_prepared_file(name) || rest.is_some_and(is_number)
}

/// Whether a store gets this file only after [`CURRENT`]. Its first manifest comes before.
pub(crate) fn follows_current(name: &str) -> bool {
    is_data(name) || name == SYNCED_FILE || Numbered::Manifest.number(name) > Some(1)
}

/// Whether this is the name of a store file that contains data.
pub(crate) fn is_data(name: &str) -> bool {
    let ends = [".sst", ".log", ".blob"];
    ends.iter().find_map(|end| name.strip_suffix(end)).is_some_and(is_number) || is_value_file(name)
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}
