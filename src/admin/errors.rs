//! The errors on which callers decide.

use std::fmt;

use starling_api::batch::FailedOperation;
use starling_api::codes::Code;
use starling_types::printable::escape_line;

/// The options are invalid.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct WrongUsage(pub String);

/// No node could be reached, or the response never came.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unanswered(pub String);

/// A unique index has refused a write of this key. Another try would be refused too.
#[derive(Debug, thiserror::Error)]
#[error("key {0} is refused")]
pub struct NotUnique(pub String);

impl NotUnique {
    pub const CODE: &str = "not-unique";
}

/// An error response of a node, or a failed operation of a batch.
#[derive(Debug, thiserror::Error)]
pub struct Refused {
    pub status: u16,
    pub code: String,
    pub detail: String,
    /// Empty for an operation.
    pub request_id: String,
}

impl Refused {
    pub fn of_operation(failed: &FailedOperation<'_>) -> Self {
        Self {
            status: failed.status,
            code: failed.code.to_string(),
            detail: failed.detail.to_string(),
            request_id: String::new(),
        }
    }

    /// Whether a refusal with this code has caused an error.
    pub fn has_caused(error: &anyhow::Error, code: Code) -> bool {
        error
            .chain()
            .filter_map(|cause| cause.downcast_ref::<Self>())
            .any(|it| it.code == code.name())
    }
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { code, detail, request_id, .. } = self;
        let detail = escape_line(detail);
        if request_id.is_empty() {
            write!(f, "{detail} ({code})")?;
        } else {
            write!(f, "{detail} ({code}, request {request_id})")?;
        }
        if code == Code::QuotaExceeded.name() {
            f.write_str(
                "; `starling bucket set BUCKET --limit stored_bytes=SIZE` raises the quota",
            )?;
        }
        if code == Code::Unauthenticated.name() {
            f.write_str(
                "; commands read a token from --token-file, STARLING_TOKEN_FILE or STARLING_TOKEN, and each node has \
                 one in the file admin-token of its data directory",
            )?;
        }
        Ok(())
    }
}

/// The failure of a write that an earlier try may have applied. The node's text may say that nothing was written, which
/// is true only of the last try.
#[derive(Debug, thiserror::Error)]
#[error("the last try failed: {last_try}; {advice}")]
struct InDoubt {
    #[source]
    last_try: anyhow::Error,
    advice: String,
}

pub fn doubted(last_try: anyhow::Error, advice: &str) -> anyhow::Error {
    InDoubt { last_try, advice: advice.into() }.into()
}

/// An error and its causes, each once: many errors repeat their cause in their own words.
pub fn in_one_line(error: &anyhow::Error) -> String {
    let mut line = String::new();
    for cause in error.chain().map(ToString::to_string) {
        if line.is_empty() {
            line = cause;
        } else if !line.contains(&cause) {
            line = format!("{line}: {cause}");
        }
    }
    line
}
