//! Finds the states that one key has had.

use std::rc::Rc;

use futures_util::TryStreamExt;

use super::file::{HistoryFile, KeyState};
use super::timeline::Timeline;
use starling_types::Key;

/// A state with the first and the last moment that have it.
pub struct LastingState {
    pub state: Option<Rc<KeyState>>,
    pub from_ms: u64,
    pub until_ms: u64,
}

impl Timeline<'_> {
    /// Gives each state of a key to `ended`, in order. Gives none if the key never had a value.
    pub async fn states_of(
        &self,
        key: &Key,
        mut ended: impl FnMut(LastingState) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let stretches = self.stretches();
        let mut last: Option<LastingState> = None;
        let mut has_changed = false;
        let mut note = |state: Option<&Rc<KeyState>>, ms: u64| match &mut last {
            Some(last) if last.state.as_ref().map(|it| &it.etag) == state.map(|it| &it.etag) => {
                last.until_ms = ms;
                Ok(())
            }
            last => {
                has_changed = last.is_some();
                last.replace(LastingState { state: state.cloned(), from_ms: ms, until_ms: ms })
                    .map_or(Ok(()), &mut ended)
            }
        };
        let mut files = self.read(0..self.files.len());
        let mut state = None;
        while let Some((index, HistoryFile { head, changes })) = files.try_next().await? {
            if self.files[index].name.is_reset() {
                state = None;
            }
            let is_too_early = |ms| {
                stretches
                    .first()
                    .is_some_and(|it| index == *it.files.start() && ms < it.span.from_ms)
            };
            let marks = head.marks.iter().map(|(count, mark)| (*count, Some(mark.ended_ms)));
            let mut read = 0;
            for (count, ended_ms) in marks.chain([(changes.len(), None)]) {
                if let Some(change) =
                    changes[read..count].iter().rfind(|it| it.key == key.as_bytes())
                {
                    state = KeyState::decode(&change.state)?.map(Rc::new);
                }
                read = count;
                if let Some(ms) = ended_ms.filter(|ms| !is_too_early(*ms)) {
                    note(state.as_ref(), ms)?;
                }
            }
        }
        if let Some(quiet) = self.quiet() {
            note(state.as_ref(), quiet.ended_ms)?;
        }
        drop(state);
        last.filter(|last| has_changed || last.state.is_some()).map_or(Ok(()), ended)
    }
}
