//! P1: after all faults have ended, each acknowledged value is on every replica, unless the context of a later write
//! covered it. P5 checks that the later write had really seen the value.
//!
//! An early acknowledgement seldom loses a write. So each response must also count the replicas that its level requires.

use crate::evidence::{KeyEvidence, Promises, Violation};

pub(super) fn check(key: &KeyEvidence, promises: Promises, violations: &mut Vec<Violation>) {
    if let Some(write) = key.acknowledged().find(|write| write.reach.got < write.reach.required) {
        let story = key.story(|number, _| number == write.number);
        let text = format!("#{} was acknowledged with {:?}\n{story}", write.number, write.reach);
        violations.push(Violation::new("P1 counted acknowledgements", text));
    }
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
