//! The progress of a site's pulls, as its nodes pass it on and store it (correctness, section 19).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use starling_types::{Bucket, ClusterId, RecoveryNumber};

/// After failing for this long, a node hands the pull to the next node, whose link to the other site may work.
const HAND_OVER_AFTER_MS: u64 = 10_000;

/// The greatest difference between two sites' clocks that is never reported.
pub const CLOCKS_MAY_DIFFER_MS: u64 = 2_000;

/// Identifies the pull of one bucket from one site. The id changes after data loss, which invalidates earlier notes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PullId {
    /// The shared bucket.
    pub bucket: Bucket,
    /// The other site.
    pub cluster: ClusterId,
    /// See [`crate::cluster::sites::Site::copies`].
    pub copies: u64,
    /// Needed because a forced recovery can reset `copies` to an earlier value.
    pub recovery: RecoveryNumber,
}

/// A problem with a pull that may need an operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PullTrouble {
    /// The other site does not list this site for the bucket.
    Waiting,
    /// The last attempt has failed with this error.
    Failing(String),
    /// The lists of sites differ.
    Differs,
}

/// The progress of a pull. Its times are ages in ms, so they don't depend on any node's wall clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PullNote {
    pages: u64,
    /// Failed attempts since the last page.
    failures: u64,
    /// How long the present puller has been failing.
    failing_ms: Option<u64>,
    /// How often the pull was handed to the next node.
    pub handovers: u64,
    /// How far the other site's change feed has been read. In this site, a write quorum has stored every record before
    /// this position. After era 0, it begins with this site's era and a slash.
    position: Option<String>,
    /// The time since the running full copy of the bucket began. `None` if no copy is running.
    copy_ms: Option<u64>,
    /// The replication lag: this site has all writes that the other site acknowledged at least this long ago. `None`
    /// until the first copy ends.
    pub behind_ms: Option<u64>,
    /// The current problem, and how long the pull has had problems.
    pub trouble: Option<(PullTrouble, u64)>,
}

/// A page from the other site, after its records were merged into this site's bucket.
#[derive(Clone, Debug)]
pub struct PulledPage {
    /// The position after this page.
    pub next: String,
    /// This site's era.
    pub era: u64,
    /// The other site's clock when it sent the page. `None` if one of its nodes was down, or its release is too old.
    pub sent_ms: Option<u64>,
    /// The page started a full copy.
    pub is_reset: bool,
    /// The copy is not finished.
    pub is_copying: bool,
    /// The pull now has every write that was acknowledged before the page was requested.
    pub is_caught_up: bool,
    /// Both sites have the same list of sites.
    pub has_same_sites: bool,
}

impl PullNote {
    /// Whether a full copy of the bucket is running, or the first one has yet to finish.
    pub const fn is_copying(&self) -> bool {
        self.copy_ms.is_some() || self.behind_ms.is_none()
    }

    /// The position, if it was reached in this era of this site. The snapshots of a rollback may be of different
    /// moments, so an earlier position may claim records that the site lacks.
    pub fn position(&self, era: u64) -> Option<String> {
        let text = self.position.as_deref()?;
        let (of, position) = text.split_once('/').unwrap_or(("0", text));
        (of.parse() == Ok(era)).then(|| position.to_owned())
    }

    /// How long the running copy has lasted, in ms.
    pub const fn copy_ms(&self) -> Option<u64> {
        self.copy_ms
    }

    /// Whether the last attempt has failed.
    pub const fn is_failing(&self) -> bool {
        matches!(self.trouble, Some((PullTrouble::Failing(_), _)))
    }

    /// Whether this note is newer than another note of the same pull. Resuming from any note is safe; an older one only
    /// repeats work.
    ///
    /// The number of handovers, which determines the pulling node, breaks ties. Otherwise two nodes could each keep a
    /// note that names the other node as the puller, and neither would pull.
    pub fn is_newer_than(&self, other: &Self) -> bool {
        let rank = |note: &Self| (note.pages, note.failures, note.handovers);
        rank(self) > rank(other)
    }

    /// Adds `by_ms` to every age in the note.
    #[must_use]
    pub fn aged(mut self, by_ms: u64) -> Self {
        let trouble_ms = self.trouble.as_mut().map(|(_, age_ms)| age_ms);
        for age_ms in
            [self.copy_ms.as_mut(), self.behind_ms.as_mut(), self.failing_ms.as_mut(), trouble_ms]
                .into_iter()
                .flatten()
        {
            *age_ms = age_ms.saturating_add(by_ms);
        }
        self
    }

    /// The note after a page. Ages in `self` and in the result are relative to the time the page was requested.
    #[must_use]
    pub fn after_page(mut self, page: PulledPage) -> Self {
        let position =
            if page.era == 0 { page.next } else { format!("{}/{}", page.era, page.next) };
        self.pages += 1;
        self.failures = 0;
        self.position = Some(position);
        self.failing_ms = None;
        if page.is_reset {
            self.copy_ms = Some(0);
        }
        let finished_copy_ms = self.copy_ms.take_if(|_| !page.is_copying);
        self.behind_ms = page.is_caught_up.then_some(0).or(finished_copy_ms).or(self.behind_ms);
        self.with_trouble((!page.has_same_sites).then_some(PullTrouble::Differs))
    }

    /// The note after a step of a rejoin, which counts as part of the copy that follows it.
    #[must_use]
    pub fn after_rejoin_step(mut self) -> Self {
        self.copy_ms.get_or_insert(0);
        self.pages += 1;
        self.failures = 0;
        self.failing_ms = None;
        self.with_trouble(None)
    }

    /// The note of another site's pull, after that site has reported on it.
    #[must_use]
    pub fn after_report(
        self,
        trouble: Option<PullTrouble>,
        is_copying: bool,
        behind_ms: Option<u64>,
    ) -> Self {
        let copy_ms = is_copying.then(|| self.copy_ms.unwrap_or(0));
        Self { copy_ms, behind_ms, ..self }.with_trouble(trouble)
    }

    /// The note after an attempt that brought no page.
    #[must_use]
    pub fn after_failure(mut self, trouble: PullTrouble) -> Self {
        self.failures += 1;
        self.failing_ms =
            matches!(trouble, PullTrouble::Failing(_)).then(|| self.failing_ms.unwrap_or(0));
        if self.failing_ms.take_if(|age_ms| *age_ms >= HAND_OVER_AFTER_MS).is_some() {
            self.handovers += 1;
        }
        self.with_trouble(Some(trouble))
    }

    fn with_trouble(mut self, trouble: Option<PullTrouble>) -> Self {
        let age_ms = self.trouble.take().map_or(0, |(_, age_ms)| age_ms);
        self.trouble = trouble.map(|trouble| (trouble, age_ms));
        self
    }
}

/// Identifies a link: a shared bucket, and the other site.
pub type LinkId = (Bucket, ClusterId);

impl PullId {
    /// The link that this pull uses.
    pub fn link(&self) -> LinkId {
        (self.bucket.clone(), self.cluster)
    }
}

/// How far the puller's last request got.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Contact {
    /// The site sent an error, or nothing.
    #[default]
    None,
    /// The site has refused, because it was rolled back.
    RolledBack,
    /// The site has responded.
    Reached,
    /// The site has sent a page, and has the same list of sites.
    Open,
}

/// The facts about a link that stay true when a pull starts over. Only the puller changes them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkNote {
    /// The time since the puller wrote this note. The youngest note wins.
    pub age_ms: u64,
    pub contact: Contact,
    /// The position after the last page, merged or not. Its witnesses let the other site notice a rollback.
    pub seen: Option<String>,
    /// The position from which the puller goes on while a key holds up the pull's own position.
    pub ahead: Option<String>,
    /// The last era of this site in which the bucket was rejoined with the other site.
    pub rejoined_era: u64,
    /// The era of a running rejoin, and the point at which it continues.
    pub rejoin: Option<(u64, String)>,
    /// For each era of the other site: the date, by its clock, up to which the pull has all its writes.
    pub caught_up_ms: BTreeMap<u64, u64>,
    /// Whether the bucket at the other site names this one. `None` until that site has responded.
    pub is_named: Option<bool>,
    /// The other site's pull from this one, as that site last reported it.
    pub reverse: Option<PullNote>,
    /// A lower bound on how far the other site's clock is ahead; negative if it is behind.
    pub clock_ahead_ms: Option<i64>,
}

impl LinkNote {
    /// Adds `by_ms` to every age in the note.
    #[must_use]
    pub fn aged(self, by_ms: u64) -> Self {
        let reverse = self.reverse.map(|note| note.aged(by_ms));
        Self { age_ms: self.age_ms.saturating_add(by_ms), reverse, ..self }
    }

    /// The date of the last catch-up that covers the other site's data of an era. A later era may have begun from older
    /// snapshots, so its catch-ups say nothing about that data.
    pub fn caught_up_in(&self, era: u64) -> Option<u64> {
        let dates = &self.caught_up_ms;
        dates.range(..=era).next_back().or(dates.first_key_value()).map(|(_, date_ms)| *date_ms)
    }

    /// How far the other site's clock is ahead, if the difference matters and is current.
    pub fn wrong_clock_ms(&self) -> Option<i64> {
        self.clock_ahead_ms
            .filter(|ms| self.is_reached() && ms.unsigned_abs() > CLOCKS_MAY_DIFFER_MS)
    }

    /// Whether the other site responds and names this one, so that `reverse` is current.
    pub fn is_pulled(&self) -> bool {
        self.is_reached() && self.is_named != Some(false)
    }

    /// Whether the other site has responded to the last request.
    pub const fn is_reached(&self) -> bool {
        matches!(self.contact, Contact::Reached | Contact::Open)
    }
}

/// The notes of all pulls and links, as nodes store and exchange them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct AllNotes {
    pub pulls: Vec<(PullId, PullNote)>,
    pub links: Vec<(LinkId, LinkNote)>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page() -> PulledPage {
        PulledPage {
            next: "p".into(),
            era: 0,
            sent_ms: None,
            is_reset: false,
            is_copying: false,
            is_caught_up: false,
            has_same_sites: true,
        }
    }

    #[test]
    fn a_finished_copy_covers_only_the_writes_before_its_start() {
        let begun = PullNote::default()
            .after_page(PulledPage { is_reset: true, is_copying: true, ..page() })
            .aged(700);
        assert_eq!((begun.is_copying(), begun.behind_ms), (true, None));
        let copied = begun.after_page(page()).aged(50).after_page(page());
        assert_eq!((copied.is_copying(), copied.behind_ms), (false, Some(750)));
        assert_eq!(
            copied.after_page(PulledPage { is_caught_up: true, ..page() }).behind_ms,
            Some(0)
        );
    }

    #[test]
    fn a_position_counts_only_in_its_era() {
        for era in [0, 2] {
            let note = PullNote::default().after_page(PulledPage { era, ..page() });
            assert_eq!((note.position(era).as_deref(), note.position(era + 1)), (Some("p"), None));
        }
    }

    #[test]
    fn notes_that_name_different_pullers_never_tie() {
        let fail = |note: PullNote| note.after_failure(PullTrouble::Failing("x".into()));
        let kept = PullNote::default().after_page(page());
        let handed_over =
            fail(fail(PullNote::default()).aged(HAND_OVER_AFTER_MS)).after_page(page());
        assert_ne!(kept.handovers, handed_over.handovers);
        assert!(handed_over.is_newer_than(&kept) && !kept.is_newer_than(&handed_over));
    }

    #[test]
    fn failures_keep_their_age_and_never_outrank_a_page() {
        let failed = PullNote::default()
            .after_failure(PullTrouble::Failing("x".into()))
            .aged(9)
            .after_failure(PullTrouble::Waiting);
        assert_eq!(failed.trouble, Some((PullTrouble::Waiting, 9)));
        assert!(PullNote::default().after_page(page()).is_newer_than(&failed));
        assert_eq!(failed.after_page(page()).trouble, None);
    }
}
