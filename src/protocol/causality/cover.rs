//! What a context token given to a client stands for.
//!
//! A token may name any superseded version, whether or not this client has seen it: a write that
//! had seen it has removed it already, and naming it keeps the token small. A token must never name
//! a surviving version that the client has not seen: the next write would remove it unseen.
//!
//! # What is left out
//! A record's context grows with every actor that ever wrote the key, and tokens travel in heads,
//! which many proxies limit to 4 KiB. Where the whole cover takes more than its [`TokenRoom`], a
//! token names first the surviving versions that its client has seen, which is what the next write
//! replaces; then what the client's last token named and its write replaced; then whatever fits.
//!
//! Only superseded versions are left out. Replica C was away and holds `old`; `new`, which had seen
//! it, is on A and B. A client reads `new` and writes `next` through C, with a token that names
//! `new` and not `old`:
//!
//! ```text
//!            A              B              C
//!            new            new            old
//! mint       new            new            old, next     C has never heard of a write over `old`
//! sent to A  next           new            old, next     A has: its context contains `old`
//! ```
//!
//! - *No false sibling in a quorum read.* What a quorum read shows is held by a write quorum. Each
//!   replica of that quorum has `old` in its context and not among its versions, so a merge with
//!   any of them drops `old`. Every later quorum read asks one of them: B and C above give `next`
//!   alone.
//! - *No false sibling lasts.* C drops `old` when it merges with A or B, by a read repair or by
//!   anti-entropy. Until then a read of C alone shows `old` beside `next`, and a write through C
//!   counts it as a sibling.
//! - *Writes that no quorum holds.* A client that writes `b` over `a` and gets a 504 may have
//!   reached one replica; the others hold `a`. So the token of a write names what it replaced and
//!   what the token before it named, and a retry through another replica replaces `a` as well.
//! - *Nothing unseen is covered*, as a token that names less covers less.
//!
//! Where a shortened token does less than a whole context would:
//! - A client reads `new` at a level below a quorum, or with `read_repair` other than `blocking`,
//!   from the only replica that has it. Its next write, through another replica, leaves `old`
//!   standing until that one replica is back; if its disk is lost, until a client resolves it.
//! - A write without a token reads at its level first, without a read repair. It ends in a 504 and
//!   reaches one replica, the only one that held the version it replaced. A retry with its token
//!   through another replica leaves `old` standing, as above.
//! - A client reads a husk, which no longer says which of its dots was the tombstone. Its next
//!   write, through a replica that has not stripped it yet, may leave the tombstone as a sibling
//!   until that replica merges with one that has.

use super::context::Context;
use super::dot::Dot;
use super::record::Record;
use super::survivors::{Entry, Survivors};
use super::token::{MAX_CONTEXT_BYTES, context_bytes};
use super::version::Version;

#[cfg(test)]
mod tests;

/// The heads of answers stay below this many bytes, token included.
const HEAD_BYTES: usize = 4 * 1024;

/// What an answer's head holds at most beside the token and what the user stored as headers.
const OTHER_HEADERS_BYTES: usize = 800;

/// The longest token that is handed out, in characters: after a write.
pub const MAX_NEW_TOKEN_CHARS: usize = HEAD_BYTES - OTHER_HEADERS_BYTES;

/// The longest token of a read. A client that only writes, each time with the token of the write
/// before, can go on from there through some forty new actors before its own history is cut.
const USUAL_CHARS: usize = MAX_NEW_TOKEN_CHARS - 512;

/// The length of a session's header without its token.
const SESSION_HEADER_BYTES: usize = "Starling-Session: \r\n".len();

/// How long a token may be in any case, even if the user's headers leave no room.
const LEAST_CHARS: usize = 1024;

/// How much room tokens have for superseded versions. The surviving ones that a client has seen are
/// always named: a hundred of them, each by another actor, take some 1,400 characters.
#[derive(Clone, Copy, Debug)]
pub struct TokenRoom {
    /// Up to which length, in canonical bytes, a context is named whole.
    usual: usize,
    /// How far the client's own history may go beyond that.
    most: usize,
}

impl Default for TokenRoom {
    fn default() -> Self {
        Self { usual: context_bytes(USUAL_CHARS), most: context_bytes(MAX_NEW_TOKEN_CHARS) }
    }
}

impl TokenRoom {
    /// The room beside headers of the user that take so many bytes.
    #[must_use]
    pub fn beside(self, users_bytes: usize) -> Self {
        let left = MAX_NEW_TOKEN_CHARS.saturating_sub(users_bytes).max(LEAST_CHARS);
        Self { usual: self.usual.min(context_bytes(left)), ..self }
    }

    /// The room that is left beside a session token.
    #[must_use]
    pub fn beside_session(self, token: Option<&str>) -> Self {
        let Some(token) = token else { return self };
        let less = |bytes: usize| {
            bytes.saturating_sub((SESSION_HEADER_BYTES + token.len()).div_ceil(4) * 3)
        };
        Self { usual: less(self.usual), most: less(self.most) }
    }

    /// A smaller room, for tests: contexts of up to `usual` bytes are named whole. With 0, tokens
    /// name no more than they must.
    #[must_use]
    pub fn of(usual: usize) -> Self {
        Self { usual, ..Self::default() }
    }

    /// The part of a cover that has room: first the surviving versions that the client has seen,
    /// then its history, the latest first, then the rest.
    fn fit(self, cover: &Context, surviving: &Context, history: &[&Context]) -> Context {
        let mut fitting = Context::new();
        fitting.take_runs(cover, surviving, MAX_CONTEXT_BYTES);
        history.iter().for_each(|part| fitting.take_runs(cover, part, self.most));
        fitting.take_runs(cover, cover, self.usual);
        fitting
    }

    fn is_enough_for(self, cover: &Context) -> bool {
        cover.encoded_len() <= self.usual
    }
}

/// For a GET that shows the whole record (in an `lww` bucket too: the next write removes the
/// losers): all of its context.
pub fn token_cover_for_get<E: Entry>(shown: &Survivors<E>, room: TokenRoom) -> Context {
    let cover = shown.context().clone();
    if room.is_enough_for(&cover) {
        return cover;
    }
    room.fit(&cover, &shown.dots().collect(), &[])
}

/// For a GET of one version: the context less the siblings that are not shown. Twins of that
/// version count as shown. `None` if it does not survive.
pub fn token_cover_for_version(record: &Record, shown: Dot, room: TokenRoom) -> Option<Context> {
    let version = record.version(shown)?;
    let (seen, hidden): (Vec<&Version>, Vec<&Version>) =
        record.versions().iter().partition(|other| record.shows_as_one(other, version));
    let cover = less(record.context().clone(), hidden.into_iter().map(Version::dot));
    if room.is_enough_for(&cover) {
        return Some(cover);
    }
    Some(room.fit(&cover, &seen.into_iter().map(Version::dot).collect(), &[]))
}

/// For a PUT or DELETE: what is in the record after it, less the surviving versions that this
/// client has not seen. It has seen what its own token names, what its write replaced, and its
/// write.
///
/// So the entry of an actor ends just below the lowest of its surviving versions that the client
/// has not seen. Above that, the cover names the client's own dots and all that is superseded
/// there. Otherwise the cover of a client that keeps writing beside a sibling it never reads would
/// gain an entry with every write.
pub fn token_cover_after_write<E: Entry>(
    record_after: &Survivors<E>,
    seen_by_client: &Context,
    replaced: &[Dot],
    own: Dot,
    room: TokenRoom,
) -> Context {
    let mut seen = seen_by_client.clone();
    seen.extend(replaced.iter().copied());
    seen.insert(own);
    let mut cover = record_after.context().clone();
    cover.join(&seen);
    let unseen = record_after.dots().filter(|dot| !seen.contains(*dot));
    let cover = less(cover, unseen);
    if room.is_enough_for(&cover) {
        return cover;
    }
    let replaced = replaced.iter().copied().collect();
    room.fit(&cover, &std::iter::once(own).collect(), &[&replaced, seen_by_client])
}

fn less(mut cover: Context, hidden: impl Iterator<Item = Dot>) -> Context {
    for dot in hidden {
        cover.remove(dot);
    }
    cover
}
