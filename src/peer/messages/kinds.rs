//! The name and the lane of each request.

use super::Request;
use crate::Lane;

impl Request {
    /// The request's metrics label and lane.
    pub fn kind(&self) -> (&'static str, Lane) {
        match self {
            Self::ReadHints { .. } => ("read", Lane::Data),
            Self::Merge { .. } => ("merge", Lane::Data),
            Self::Inspect { .. } => ("inspect", Lane::Data),
            Self::Page { .. } | Self::PageOfOtherRecords { .. } => ("page", Lane::Background),
            Self::Hint { .. } => ("hint", Lane::Data),
            Self::Take { .. } => ("take", Lane::Data),
            Self::Roots(_) => ("roots", Lane::Background),
            Self::Branches(_) => ("branches", Lane::Background),
            Self::Leaves(_) => ("leaves", Lane::Background),
            Self::Parts(..) => ("parts", Lane::Background),
            Self::Keys(_) | Self::KeysOfParts(..) => ("keys", Lane::Background),
            Self::Deliver(_) => ("deliver", Lane::Background),
            Self::Push { .. } => ("push", Lane::Background),
            Self::Purge { .. } => ("purge", Lane::Data),
            Self::AcceptLoss => ("accept-loss", Lane::Data),
            Self::Digests { .. } | Self::DigestsOfOtherLeaves { .. } => {
                ("digests", Lane::Background)
            }
            Self::Husks { .. } => ("husks", Lane::Background),
            Self::Fetch { .. } => ("fetch", Lane::Background),
            Self::Lacks { .. } => ("lacks", Lane::Background),
            Self::Adopt { .. } => ("adopt", Lane::Background),
            Self::Census(_) => ("census", Lane::Background),
            Self::SameRoots(_) => ("same-roots", Lane::Background),
            Self::State | Self::StateAfter(_) => ("state", Lane::Control),
            Self::Learn(_) | Self::LearnDelta(_) => ("learn", Lane::Control),
            Self::Vote(_) | Self::AcceptDelta(_) => ("vote", Lane::Control),
            Self::Progress => ("progress", Lane::Control),
            Self::Join(_) | Self::Announce(_) => ("join", Lane::Control),
            Self::Candidates => ("candidates", Lane::Control),
            Self::UsedNames(_) => ("used-names", Lane::Background),
            Self::Describe => ("describe", Lane::Control),
            Self::Apply(_) => ("apply", Lane::Control),
            Self::Recover(_) => ("recover", Lane::Control),
            Self::Found(_) | Self::FoundWithAll(_) => ("found", Lane::Control),
            Self::Hello(_) => ("hello", Lane::Control),
            Self::Keep(_) | Self::KeepDelta(_) => ("keep", Lane::Control),
            Self::Upgrade(_) => ("upgrade", Lane::Control),
            Self::Bundle(bundle) => (bundle.name(), Lane::Data),
            Self::List(_) => ("list", Lane::Data),
            Self::Changes(ask) => (ask.name(), Lane::Data),
            Self::Index(_) => ("index", Lane::Data),
            Self::Sizes(..) => ("sizes", Lane::Data),
            Self::PullNotes | Self::AllNotes => ("pull-notes", Lane::Data),
            Self::Holdings { .. } => ("holdings", Lane::Data),
            Self::Status => ("status", Lane::Control),
            Self::Health(_) => ("health", Lane::Control),
            Self::Greet(_) => ("hello", Lane::Control),
            Self::PurgeNumbers => ("purge-numbers", Lane::Control),
            Self::Survey(_) => ("survey", Lane::Control),
            Self::Witness(_) => ("witness", Lane::Control),
            Self::Dropped => ("dropped", Lane::Control),
            Self::Exact(request) => request.ask.kind(),
            Self::Retired3(never)
            | Self::Retired33(never)
            | Self::Retired34(never)
            | Self::Retired37(never)
            | Self::Retired43(never)
            | Self::Retired47(never) => match *never {},
        }
    }
}
