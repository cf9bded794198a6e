//! Bugs that a test can plant, to show that it finds them. Only builds for tests have them.

#[derive(Clone, Copy, Debug)]
pub(crate) enum PlantedBug {
    /// The state at a moment has the last value of a key that was deleted.
    DeletionsSkipped,
    /// An undo takes a key that was written after its window for an untouched one.
    LaterWritesUndone,
    /// A restore into a bucket with keys replaces them.
    NewKeysReplaced,
}

impl PlantedBug {
    pub(crate) fn is_planted(self) -> bool {
        cfg!(feature = "planted")
            && std::env::var("PLANTED_BUG").is_ok_and(|name| name == format!("{self:?}"))
    }
}
