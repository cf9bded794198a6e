//! Labels of the metrics. Looking up a series allocates nothing: each label value is static, stored inline, or a shared
//! node id.

use std::fmt::{Error, Write};

use prometheus_client::encoding::{
    EncodeLabel, EncodeLabelSet, EncodeLabelValue, LabelSetEncoder, LabelValueEncoder,
};
use smallvec::SmallVec;

use starling_types::NodeId;

/// A short label value, stored inline. Callers must use a fixed set of values, to bound the number of series.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct ShortText(SmallVec<u8, 24>);

impl ShortText {
    pub(super) fn new(text: &str) -> Self {
        Self(SmallVec::from(text.as_bytes()))
    }
}

impl EncodeLabelValue for ShortText {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> Result<(), Error> {
        encoder.write_str(std::str::from_utf8(&self.0).expect("made from text"))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct NodeName(pub(super) NodeId);

impl EncodeLabelValue for NodeName {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> Result<(), Error> {
        encoder.write_str(self.0.as_str())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct RequestLabels {
    pub(super) operation: &'static str,
    pub(super) level: ShortText,
    pub(super) outcome: ShortText,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct ReplicaCallLabels {
    /// `None` in a series for all peers.
    pub(super) peer: Option<NodeName>,
    pub(super) message: &'static str,
    pub(super) outcome: &'static str,
}

impl EncodeLabelSet for ReplicaCallLabels {
    fn encode(&self, encoder: &mut LabelSetEncoder<'_>) -> Result<(), Error> {
        let peer = self.peer.as_ref().map(|peer| ("peer", peer.0.as_str()));
        let mut all =
            peer.into_iter().chain([("message", self.message), ("outcome", self.outcome)]);
        all.try_for_each(|label| EncodeLabel::encode(&label, encoder.encode_label()))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct OutcomeLabel {
    pub(super) outcome: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct ReasonLabel {
    pub(super) reason: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct KindLabel {
    pub(super) kind: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct StateLabel {
    pub(super) state: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct PeerLabel {
    pub(super) peer: NodeName,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct MemberLabels {
    pub(super) node: NodeName,
    pub(super) state: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct BuildLabels {
    pub(super) version: &'static str,
}
