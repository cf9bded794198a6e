//! `/errors/<code>`: the page that an error's `type` links to.

use super::{Code, Failure};
use crate::message::answer::{self, Answer};
use starling_api::problem::ErrorPage;

/// The page of a code, as JSON.
///
/// # Errors
/// `no-such-route` if there is no such code.
pub fn error_page(name: &str) -> Result<Answer, Failure> {
    let Some(code) = Code::by_name(name) else {
        return Err(Failure::new(
            Code::NoSuchRoute,
            "there is no error with this code; see /openapi.json for all codes",
        ));
    };
    let about = code.about();
    Ok(answer::json(&ErrorPage {
        code: about.name.into(),
        status: about.status.as_u16(),
        title: about.title.into(),
        meaning: about.meaning.into(),
        what_to_do: about.what_to_do.into(),
    }))
}
