//! P1: after all faults have ended, each acknowledged value is on every replica, unless the context of a later write
//! covered it. P5 checks that the later write had really seen the value.

use crate::evidence::{KeyEvidence, Promises, Violation};

pub(super) fn check(key: &KeyEvidence, promises: Promises, violations: &mut Vec<Violation>) {
    for write in key.acknowledged().filter(|write| promises.keep(write.reach)) {
        let lacking = key
            .finals
            .iter()
            .find(|(_, record)| !key.settled(record.context()).contains(write.dot));
        if let Some((node, _)) = lacking {
            let text = format!(
                "#{} was acknowledged as {} by {} replicas, and node-{} does not know of it\n{}",
                write.number,
                write.dot,
                write.reach.required,
                node + 1,
                key.story(|number, _| number == write.number)
            );
            return violations.push(Violation::new("P1 no acknowledged write lost", text));
        }
    }
}
