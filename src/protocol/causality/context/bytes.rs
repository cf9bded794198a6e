//! Contexts as bytes.
//!
//! The canonical encoding begins with the number of actors. Then, for each actor:
//! - its id (8 bytes, big-endian);
//! - twice its entry in the vector, plus 1 if it has single dots above that entry;
//! - if it has single dots: the number of their runs minus 1, and then two numbers for each run. The first is the run's
//!   distance from the previous dot minus 2. The second is its length minus 1.
//!
//! All numbers except the ids are varints.

use bytes::Bytes;
use smallvec::SmallVec;

use super::super::dot::MAX_COUNTER;
use super::super::wire::{Malformed, Reader, put_varint, varint_len};
use super::{Context, Run};
use starling_types::ActorId;

impl Context {
    /// The canonical encoding: two contexts are equal if and only if their bytes are.
    pub fn to_bytes(&self) -> Bytes {
        let mut out = Vec::with_capacity(self.encoded_len());
        self.encode_into(&mut out);
        out.into()
    }

    /// Reads canonical bytes.
    ///
    /// # Errors
    /// [`Malformed`] for bytes that [`Context::to_bytes`] never returns.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let context = Self::decode_from(&mut reader)?;
        reader.finish()?;
        Ok(context)
    }

    pub(in crate::causality) fn encode_into(&self, out: &mut Vec<u8>) {
        put_varint(out, self.actors().count() as u64);
        for runs in self.groups() {
            encode_group(runs, out);
        }
    }

    pub(in crate::causality) fn encoded_len(&self) -> usize {
        varint_len(self.actors().count() as u64) + self.groups().map(group_len).sum::<usize>()
    }

    pub(in crate::causality) fn decode_from(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let mut runs = SmallVec::new();
        let mut previous = None;
        for _ in 0..reader.count(MIN_GROUP_BYTES)? {
            let actor = ActorId::new(reader.u64()?);
            if previous.replace(actor) >= Some(actor) {
                return Err(Malformed::NotCanonical);
            }
            decode_group(actor, reader, &mut runs)?;
        }
        Ok(Self { runs })
    }
}

/// The smallest encoding of one actor: its id and its counter in the version vector.
const MIN_GROUP_BYTES: usize = 8 + 1;

/// Splits one actor's runs into its counter in the version vector (0 if none) and the runs above that counter.
fn entry_and_singles(runs: &[Run]) -> (u64, &[Run]) {
    match runs {
        [Run { first: 1, last, .. }, singles @ ..] => (*last, singles),
        singles => (0, singles),
    }
}

fn encode_group(runs: &[Run], out: &mut Vec<u8>) {
    let (entry, singles) = entry_and_singles(runs);
    out.extend_from_slice(&runs[0].actor.get().to_be_bytes());
    put_varint(out, entry << 1 | u64::from(!singles.is_empty()));
    if singles.is_empty() {
        return;
    }
    put_varint(out, singles.len() as u64 - 1);
    let mut below = entry;
    for run in singles {
        put_varint(out, run.first - below - 2);
        put_varint(out, run.last - run.first);
        below = run.last;
    }
}

fn group_len(runs: &[Run]) -> usize {
    let (entry, singles) = entry_and_singles(runs);
    let mut below = entry;
    let mut len = 8 + varint_len(entry << 1);
    if !singles.is_empty() {
        len += varint_len(singles.len() as u64 - 1);
    }
    for run in singles {
        len += varint_len(run.first - below - 2) + varint_len(run.last - run.first);
        below = run.last;
    }
    len
}

fn decode_group(
    actor: ActorId,
    reader: &mut Reader<'_>,
    runs: &mut SmallVec<Run, 3>,
) -> Result<(), Malformed> {
    let entry_and_flag = reader.varint()?;
    let entry = entry_and_flag >> 1;
    let has_singles = entry_and_flag & 1 == 1;
    match entry {
        0 if !has_singles => return Err(Malformed::NotCanonical),
        0 => {}
        1..=MAX_COUNTER => runs.push(Run { actor, first: 1, last: entry }),
        _ => return Err(Malformed::Counter),
    }
    if !has_singles {
        return Ok(());
    }
    let mut below = entry;
    for _ in 0..=reader.count(2)? {
        // `below` is at most MAX_COUNTER, so only adding a decoded number can overflow.
        let first = (below + 2).checked_add(reader.varint()?).ok_or(Malformed::Counter)?;
        let last = first.checked_add(reader.varint()?).filter(|last| *last <= MAX_COUNTER);
        below = last.ok_or(Malformed::Counter)?;
        runs.push(Run { actor, first, last: below });
    }
    Ok(())
}

impl Context {
    /// Adds the runs of `whole` that contain a dot of `part`, in order. Skips runs that would make the encoding exceed
    /// `max_bytes`.
    ///
    /// `self` must contain only runs of `whole`.
    pub(in crate::causality) fn take_runs(&mut self, whole: &Self, part: &Self, max_bytes: usize) {
        let runs = whole.runs_that_hold(part);
        let mut all = self.clone();
        all.join(&runs);
        if all.encoded_len() <= max_bytes {
            *self = all;
            return;
        }
        // Adding a run grows the encoding by at most the run's size when encoded alone. Reserve 2 more bytes, because
        // the varint with the number of actors may grow.
        let mut room = max_bytes.saturating_sub(self.encoded_len() + 2);
        for run in runs.runs {
            let bytes = group_len(&[run]);
            if bytes <= room && self.add(run) {
                room -= bytes;
            }
        }
    }

    /// The runs that contain a dot of the other context.
    fn runs_that_hold(&self, part: &Self) -> Self {
        let mut parts = part.runs.iter().peekable();
        let holds_some = |run: &&Run| {
            while parts.next_if(|part| (part.actor, part.last) < (run.actor, run.first)).is_some() {
            }
            parts.peek().is_some_and(|part| part.actor == run.actor && part.first <= run.last)
        };
        Self { runs: self.runs.iter().filter(holds_some).copied().collect() }
    }
}

impl TryFrom<Bytes> for Context {
    type Error = Malformed;

    fn try_from(bytes: Bytes) -> Result<Self, Malformed> {
        Self::from_bytes(&bytes)
    }
}

impl From<Context> for Bytes {
    fn from(context: Context) -> Self {
        context.to_bytes()
    }
}
