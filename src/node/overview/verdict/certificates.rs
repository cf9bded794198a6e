//! Certificates that have expired, or are about to.

use super::words::{list, span};
use super::{Facts, Finding, UNREACHED};
use crate::view::Severity;
use starling_types::NodeId;

const HOW: &str =
    "Nodes load the new files without a restart. An invited node needs another invitation.";
const RENEW: &str = "starling cert node NAME --address HOST --force";

/// Reports expired certificates, which already block connections.
pub(super) fn expired(facts: &Facts) -> Option<Finding> {
    let expired: Vec<NodeId> = facts.expired().cloned().collect();
    let act = match &expired[..] {
        [] => return None,
        [one] => format!("Renew the certificate of {one}: it has expired."),
        several => {
            format!("Renew the certificates of {}: they have expired.", list(several, "and"))
        }
    };
    let (severity, data) = match facts.copies.without_quorum {
        0 => (Severity::Warn, facts.data()),
        _ => (Severity::Bad, UNREACHED),
    };
    let why = "Nodes and clients refuse new connections where a certificate has expired.";
    let finding = Finding::new(severity, "certificate-expired", data, act).because(why);
    Some(finding.advise("How", HOW, Some(RENEW.into())))
}

/// Reports the certificate that expires next.
pub(super) fn expires(facts: &Facts) -> Option<Finding> {
    let valid = facts.certificates.iter().filter(|(_, seconds)| *seconds > 0);
    let (node, seconds) = valid.min_by_key(|(_, seconds)| *seconds)?;
    let left = span(seconds.unsigned_abs());
    let act = format!("Renew the certificate of {node}: it expires in {left}.");
    let why = "From then on, nodes and clients refuse new connections to it. Others that were made on the same day \
               follow.";
    let finding = Finding::new(Severity::Warn, "certificate-expires", facts.data(), act);
    Some(finding.because(why).advise("How", HOW, Some(RENEW.into())))
}
