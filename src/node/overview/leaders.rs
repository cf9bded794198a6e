//! Finds the leader of an exact bucket for operators.

use std::time::Duration;

use tokio::time::Instant;

use super::Overview;
use crate::operation::{Freshness, Get, RequestOptions};
use crate::view::{GroupView, MemberRole};
use starling_types::{Bucket, Key, KeyPath, RequestId};

/// How long a group gets to elect a leader. That usually takes a quarter of a second.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

impl Overview {
    /// Describes an exact bucket's group. It lacks a leader only if the bucket does not serve.
    ///
    /// An idle group notices that its leader has died only at the next request. So a group that could elect a leader
    /// gets a read first. Other groups stay asleep.
    pub(crate) async fn group(&self, bucket: &Bucket) -> Option<GroupView> {
        let view = self.exact.group_view(bucket).await?;
        if view.leader.is_none() && most_voters_are_up(&view) && self.serves_a_read(bucket).await {
            return self.exact.group_view(bucket).await;
        }
        Some(view)
    }

    async fn serves_a_read(&self, bucket: &Bucket) -> bool {
        let path = KeyPath { bucket: bucket.clone(), key: Key::new("-").expect("a valid key") };
        let terms = RequestOptions {
            level: None,
            sloppy: None,
            deadline: Instant::now() + ELECTION_TIMEOUT,
            request_id: RequestId::from_random(self.runtime.random.u128()),
            freshness: Freshness::default(),
        };
        self.exact.get(&Get { path, version: None, with_bodies: false, terms }).await.is_ok()
    }
}

fn most_voters_are_up(view: &GroupView) -> bool {
    let voters = || view.members.iter().filter(|member| member.role == MemberRole::Voter);
    2 * voters().filter(|voter| voter.up).count() > voters().count()
}
