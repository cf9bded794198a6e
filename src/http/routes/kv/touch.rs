//! PATCH: sets a new `ttl` for the current value.

use super::get::not_found;
use super::idempotency::intent;
use super::write::{done, prepare};
use crate::message::answer::Answer;
use crate::message::error::{Code, Failure};
use crate::message::parameters::RawParameters;
use crate::message::preconditions;
use crate::request::app::{App, Call};
use crate::request::body::RequestBody;
use crate::request::json::MAX_JSON_BYTES;
use crate::request::usage::BegunWrite;
use starling_node::operation::{self, GetAnswer, TouchError};
use starling_protocol::causality::{Content, Shown, Value};

/// Sets a new expiry, and keeps the value with its type and metadata.
///
/// # Errors
/// `not-found`, `has-siblings`, and the errors of a PUT.
pub(crate) async fn touch(
    app: &App,
    call: &mut Call<'_>,
    body: &mut RequestBody<'_>,
) -> Result<Answer, Failure> {
    let path = call.key_path()?;
    let head = call.head;
    let content = |asked: &RawParameters<'_>| asked.check_touch().map(|()| Content::Tombstone);
    let mut write = prepare(app, call, path, content)?;
    super::write::refuse_yielding(&write)?;
    body.meter(call);
    if body.next(MAX_JSON_BYTES).await?.is_some() {
        let detail = "PATCH of a key takes no body, as it keeps the value; PUT stores another one";
        return Err(Failure::new(Code::InvalidRequest, detail));
    }
    write.intent = intent(&head.headers, &head.method, &write.mutation.content, write.lifespan)?;
    // The tombstone only stands for "no body" in that hash. The statistics and the audit log would take it for a deletion.
    write.mutation.content = Content::Value(Value::default());
    let begun = BegunWrite::new(app, call, &write);
    let date_s = preconditions::unmodified_since(&head.headers);
    let failure = match operation::touch(&*app.service, write, date_s).await {
        Ok(wrote) => {
            begun.end(Ok(&wrote));
            return Ok(done(wrote));
        }
        Err(TouchError::Failed(error)) => {
            begun.end(Err(&error));
            return Err(error.into());
        }
        Err(TouchError::NoSingleValue(found)) => match found.shown {
            Shown::Nothing { deleted } => not_found(deleted, *found),
            Shown::One(_) | Shown::Siblings(_) => has_siblings(*found),
        },
        Err(TouchError::Outrun) => {
            let detail = "other writes of the key came first until the time was up; try again";
            Failure::new(Code::Timeout, detail)
        }
    };
    begun.fail(failure.code());
    Err(failure)
}

fn has_siblings(found: GetAnswer) -> Failure {
    let detail = "the key has siblings; read it, merge them, and write the result with the new ttl";
    let failure = Failure::new(Code::HasSiblings, detail).with_context(&found.context);
    failure.with_answers(found.reached, found.epoch)
}
