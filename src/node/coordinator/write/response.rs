//! The response to a stored write, and its tokens.

use super::bundle::WriteDriver;
use super::edit::counters_of;
use super::pending::{PendingWrite, WriteOutcome, begun};
use super::replicate::{MintedRound, NewVersion};
use crate::runtime::instruments::PlantedBug;
use starling_protocol::causality::{
    Context, ContextToken, Dot, Liveness, Record, Summary, TokenRoom, token_cover_after_write,
};
use starling_protocol::operation::{Acks, EtagSet, OperationError, Reached, Seen, WriteAnswer};
use starling_protocol::quorum::Mergeable;

/// How the sends of a round have ended.
pub(super) enum SendsEnd {
    Reached(Acks),
    /// Too many replicas have failed.
    Failed(Reached),
    /// The deadline has passed.
    Late(Reached),
}

/// The sealed tokens for a writer.
pub(super) struct WriteTokens {
    pub context: String,
    session: Option<String>,
}

impl WriteDriver {
    pub(super) fn seal(&self, pending: &PendingWrite, cover: &Context) -> String {
        ContextToken::seal(
            cover,
            pending.path(),
            self.coordinator.layout.token_key_of(&self.layout),
        )
    }

    /// The session token covers the versions in `record` and in `read`. `cover` fits the context into the remaining room.
    pub(super) fn tokens(
        &self,
        pending: &PendingWrite,
        record: &Record,
        read: Option<&Summary>,
        cover: impl FnOnce(TokenRoom) -> Context,
    ) -> WriteTokens {
        let session = pending.write.terms.freshness.session.as_ref().map(|_| {
            let mut known = Summary::from(record);
            if let Some(read) = read {
                known.merge_in(read);
            }
            let now_ms = self.runtime().shared_ms();
            self.coordinator.session_token(&self.layout, pending.path(), &known, now_ms)
        });
        let room = self.runtime().instruments.token_room().beside_session(session.as_deref());
        WriteTokens { context: self.seal(pending, &cover(room)), session }
    }

    pub(super) fn answer(&self, dot: Dot, tokens: WriteTokens, acks: Acks) -> WriteAnswer {
        let WriteTokens { context, session } = tokens;
        WriteAnswer { session, ..WriteAnswer::new(dot, context, acks, self.layout.state.epoch) }
    }
}

impl MintedRound {
    /// The outcome of one of the round's writes. It comes from the record as that write has left it.
    pub(super) fn outcome(
        &self,
        driver: &WriteDriver,
        version: &NewVersion,
        end: &SendsEnd,
    ) -> WriteOutcome {
        let NewVersion { pending, dot, document, .. } = version;
        let cover = |room| self.cover(driver, version, room);
        let tokens = driver.tokens(pending, &version.record, self.read.as_ref(), cover);
        // A failure has a context, so that the client's retry replaces this attempt. Not for documents: there a context
        // acts as a precondition instead.
        let context_of = |tokens: WriteTokens| document.is_none().then_some(tokens.context);
        let acks = match end {
            SendsEnd::Reached(acks) => *acks,
            SendsEnd::Failed(reached) => {
                return Err(begun(OperationError::LevelNotReached {
                    reached: reached.clone(),
                    maybe_applied: true,
                    context: context_of(tokens),
                }));
            }
            SendsEnd::Late(reached) => {
                return Err(begun(OperationError::Timeout {
                    reached: reached.clone(),
                    maybe_applied: true,
                    context: context_of(tokens),
                }));
            }
        };
        let record = version.record.at(driver.runtime().shared_ms());
        let siblings = record.shown(pending.resolve).sibling_count();
        driver.runtime().metrics.siblings_after_write(siblings);
        let is_current = document.as_ref().is_none_or(|it| it.is_current);
        Ok(WriteAnswer {
            siblings,
            set: (siblings == 1 && is_current).then(|| EtagSet(record.etag_set())),
            is_replay: document.as_ref().is_some_and(|it| it.is_replay),
            expires_ms: record.expires_ms(pending.resolve),
            counters: match document {
                Some(document) => document.counters.clone(),
                None => counters_of(pending, &version.record, *dot),
            },
            ..driver.answer(*dot, tokens, acks)
        })
    }

    /// The writer's context. It covers exactly this write and the versions that the writer has seen.
    fn cover(&self, driver: &WriteDriver, version: &NewVersion, room: TokenRoom) -> Context {
        if let Some(document) = &version.document {
            return document.cover(&version.record, driver.runtime().shared_ms(), room);
        }
        let nothing = Context::empty();
        let (seen, replaced) = match &version.pending.write.mutation.seen {
            _ if driver.has(PlantedBug::RoundSharesContext) && version.dot != self.last.dot => {
                (self.last.record.context(), &[][..])
            }
            _ if driver.has(PlantedBug::HistoryLeftOutOfToken) => (&nothing, &[][..]),
            Seen::Token(context) => (context, &version.replaced[..]),
            Seen::OwnRead | Seen::Nothing => (&nothing, &version.replaced[..]),
        };
        token_cover_after_write(&version.record, seen, replaced, version.dot, room)
    }
}
