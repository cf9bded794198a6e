//! The past of a site that matters to other sites: its rollbacks, its ended sharings, and the shared buckets that it has
//! never used (correctness, section 19).

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Features;
use crate::pull::LinkId;
use starling_types::Bucket;

/// Field number: the history.
pub(super) const SITE_HISTORY: u32 = 45;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteHistory {
    /// Rises when the site rejoins the others. Each position that another site gets names its era.
    pub era: u64,
    /// Set while sharing is stopped by a rollback: the greatest era that another site has seen.
    pub halt: Option<u64>,
    /// The buckets that have named other sites, but have never sent or received a record.
    pub unused: BTreeSet<Bucket>,
    /// The sharings that an operator has ended here, unlike those that a rollback has undone.
    pub ended: BTreeSet<LinkId>,
}

impl SiteHistory {
    /// Begins an era above `seen`. A halt stays.
    pub fn begin_era(&mut self, seen: u64) {
        self.era = self.era.max(seen).max(self.halt.unwrap_or(0)).saturating_add(1);
    }
}

impl Features {
    /// The site's rollbacks and unused shared buckets.
    pub fn site_history(&self) -> &SiteHistory {
        &self.site_history
    }

    pub fn change_site_history(&mut self, change: impl FnOnce(&mut SiteHistory)) {
        let mut history = self.site_history().clone();
        change(&mut history);
        if history != *self.site_history {
            self.set(SITE_HISTORY, &history);
            self.site_history = Arc::new(history);
        }
    }

    /// Whether a record of the bucket may have passed between this site and another one.
    pub fn has_exchanged(&self, bucket: &Bucket) -> bool {
        self.sites().has_ever_named(bucket) && !self.site_history.unused.contains(bucket)
    }
}

/// Prefixes a position for another site with this site's era. Era 0 has no prefix.
pub fn position_in_era(era: u64, position: String) -> String {
    if era == 0 { position } else { format!("{era}.{position}") }
}

/// The reverse of [`position_in_era`].
pub fn split_era(text: &str) -> (u64, &str) {
    let split = text.split_once('.').and_then(|(era, rest)| Some((era.parse().ok()?, rest)));
    split.unwrap_or((0, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_era_is_above_all_that_other_sites_have_seen() {
        let mut history = SiteHistory { era: 1, halt: Some(4), ..SiteHistory::default() };
        history.begin_era(2);
        assert_eq!(history.era, 5);
        for era in [0, 5] {
            assert_eq!(split_era(&position_in_era(era, "AQ-_".into())), (era, "AQ-_"));
        }
    }
}
