//! Chooses the *cover*: the dots that go into a client's context token.
//!
//! A token may name any superseded version, even one that the client has not seen: that version is already gone, and
//! naming it keeps the token small. A token must never name a surviving version that the client has not seen, because
//! the client's next write would silently remove it.
//!
//! # Truncation
//! A record's context grows with every actor that ever wrote the key, but many proxies limit headers to 4 KiB. A cover
//! that exceeds its [`TokenRoom`] is truncated. Dots are kept in this order:
//! 1. the surviving versions that the client has seen, which its next write replaces;
//! 2. the dots in the client's last token, and the versions that its write replaced;
//! 3. any others that fit.
//!
//! So only superseded versions are omitted. For example, replica C was down and holds `old`, while A and B hold `new`,
//! which replaced `old`. A client reads `new` and writes `next` through C, with a token that names `new` but not `old`:
//!
//! ```text
//!            A              B              C
//!            new            new            old
//! mint       new            new            old, next     C has never heard of a write over `old`
//! sent to A  next           new            old, next     A knows of that write: its context contains `old`
//! ```
//!
//! - *A quorum read shows no false sibling.* The result of a quorum read is held by a write quorum. Each replica of
//!   that quorum has `old` in its context but not among its versions, so a merge with any of them drops `old`. Every
//!   later quorum read includes one of them: B and C above yield only `next`.
//! - *False siblings are temporary.* C drops `old` when it merges with A or B, by read repair or anti-entropy. Until
//!   then a read of C alone shows both `old` and `next`, and a write through C counts `old` as a sibling.
//! - *Failed writes can be retried.* A client that writes `b` over `a` and gets a 504 may have reached one replica,
//!   while the others hold `a`. A write's token includes the replaced versions and the previous token's dots, so a
//!   retry through another replica replaces `a` too.
//! - *No unseen version is removed*, because truncation never adds a dot.
//!
//! A truncated token is weaker than the full context in three cases:
//! - A client reads `new` from the only replica that has it, at a level below a quorum or with `read_repair` other than
//!   `blocking`. Its next write, through another replica, does not remove `old`. `old` survives until the first replica
//!   is back or, if that disk is lost, until a client resolves the siblings.
//! - A write without a token first reads at its level, without read repair. Suppose that only one replica held `new`,
//!   and that the write reaches only that replica and ends in a 504. The client retries through another replica, with
//!   the token from the 504. The retry does not remove `old`, as above.
//! - A client reads a husk, which no longer records which dot was the tombstone. Its next write goes through a replica
//!   that still has the tombstone. The tombstone may remain as a sibling until that replica merges with one that holds
//!   the husk.

use super::context::Context;
use super::dot::Dot;
use super::record::Record;
use super::survivors::{Entry, Survivors};
use super::token::{MAX_CONTEXT_BYTES, context_bytes};
use super::version::Version;

#[cfg(test)]
mod tests;

/// The size limit of a response's headers, including the token.
const HEAD_BYTES: usize = 4 * 1024;

/// The space reserved for all headers except the token and the user's stored headers.
const OTHER_HEADERS_BYTES: usize = 800;

/// The length limit of an issued token. Only tokens returned by writes get this long.
pub const MAX_NEW_TOKEN_CHARS: usize = HEAD_BYTES - OTHER_HEADERS_BYTES;

/// The length limit of a token returned by a read. It is lower than for writes, because a token grows when a client
/// passes it from write to write. The difference has room for about forty new actors.
const USUAL_CHARS: usize = MAX_NEW_TOKEN_CHARS - 512;

/// The length of a session's header without its token.
const SESSION_HEADER_BYTES: usize = "Starling-Session: \r\n".len();

/// A token may always be this long, even if the user's headers leave no space.
const LEAST_CHARS: usize = 1024;

/// A token's size budget for superseded versions. Surviving versions that the client has seen are always included: a
/// hundred of them, by different actors, take about 1,400 characters.
#[derive(Clone, Copy, Debug)]
pub struct TokenRoom {
    /// Contexts up to this many encoded bytes are not truncated.
    usual: usize,
    /// A higher limit in bytes, for the dots of the client's previous token and the versions that its write replaced.
    most: usize,
}

impl Default for TokenRoom {
    fn default() -> Self {
        Self { usual: context_bytes(USUAL_CHARS), most: context_bytes(MAX_NEW_TOKEN_CHARS) }
    }
}

impl TokenRoom {
    /// Reduces the budget to leave `users_bytes` for the user's headers.
    #[must_use]
    pub fn beside(self, users_bytes: usize) -> Self {
        let left = MAX_NEW_TOKEN_CHARS.saturating_sub(users_bytes).max(LEAST_CHARS);
        Self { usual: self.usual.min(context_bytes(left)), ..self }
    }

    /// Reduces the budget to leave space for a session token.
    #[must_use]
    pub fn beside_session(self, token: Option<&str>) -> Self {
        let Some(token) = token else { return self };
        let less = |bytes: usize| {
            bytes.saturating_sub((SESSION_HEADER_BYTES + token.len()).div_ceil(4) * 3)
        };
        Self { usual: less(self.usual), most: less(self.most) }
    }

    /// A smaller budget, for tests: contexts above `usual` bytes are truncated. With 0, tokens are minimal.
    #[must_use]
    pub fn of(usual: usize) -> Self {
        Self { usual, ..Self::default() }
    }

    /// Truncates a cover. Keeps first the surviving versions that the client has seen, then each part of `history` in
    /// order, then the rest.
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

/// The cover for a GET of the whole record: its full context. This also applies to `lww` buckets, where the next write
/// removes the losing versions.
pub fn token_cover_for_get<E: Entry>(shown: &Survivors<E>, room: TokenRoom) -> Context {
    let cover = shown.context().clone();
    if room.is_enough_for(&cover) {
        return cover;
    }
    room.fit(&cover, &shown.dots().collect(), &[])
}

/// The cover for a GET of one version: the context minus the siblings that are not shown. Duplicates of that version
/// count as shown. `None` if the version no longer exists.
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

/// The cover for a PUT or DELETE: the resulting context, minus the surviving versions that the client has not seen. The
/// client has seen the dots in its token, the versions that it replaced, and its own write.
///
/// So an actor's counter in the version vector stops just below its first surviving version that the client has not
/// seen. Above that gap, the cover has the client's own dots and all superseded dots, which merge into few runs.
/// Without the superseded dots, the token of a client that keeps writing next to an unread sibling would grow with
/// every write.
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
