//! The groups of exact buckets, as `cluster status`, `cluster explain` and `bucket get` show them.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use super::table::{Align, Table};
use starling_admin::client::Client;
use starling_api::buckets::{BucketView, BucketsView, GroupMemberView, GroupView, MemberRole};
use starling_types::Bucket;

/// The status shows at most this many buckets, because each takes a request.
const MAX_BUCKETS: usize = 20;

/// How long a command waits for a group. It is short, because the rest of the output matters most when nodes hang.
const PATIENCE: Duration = Duration::from_secs(3);

/// The table of the cluster's exact buckets. Empty if there are none, or if the caller may not see them.
pub(super) async fn describe_all(client: &Client) -> String {
    let Ok(all) = client.get::<BucketsView<String>>("/v1/buckets").await else {
        return String::new();
    };
    let exact: Vec<&Bucket> =
        all.buckets.iter().filter(|(_, it)| it.properties.exact).map(|it| it.0).collect();
    if exact.is_empty() {
        return String::new();
    }
    let shown = &exact[..exact.len().min(MAX_BUCKETS)];
    let views = join_all(shown.iter().map(|bucket| fetch(client, bucket.as_str()))).await;
    let groups = views.iter().map(|view| view.as_ref()?.group.as_ref());
    let table = render(shown.iter().map(|bucket| bucket.as_str()).zip(groups));
    match exact.len() - shown.len() {
        0 => table,
        more => format!("{table}and {more} more; `starling bucket get BUCKET` shows one\n"),
    }
}

/// The table of one bucket. Empty unless it is exact.
pub(super) async fn describe_one(client: &Client, bucket: &str) -> String {
    let view = fetch(client, bucket).await.filter(|view| view.exact);
    view.map_or_else(String::new, |view| render([(bucket, view.group.as_ref())]))
}

async fn fetch(client: &Client, bucket: &str) -> Option<BucketView<String>> {
    timeout(PATIENCE, client.get(&format!("/v1/buckets/{bucket}"))).await.ok()?.ok()
}

/// Renders an empty line, and then a table with a row for each bucket. A bucket's `GroupView` is `None` if none of its
/// members has responded, or if the token may not see the bucket's size.
pub(super) fn render<'a>(
    buckets: impl IntoIterator<Item = (&'a str, Option<&'a GroupView>)>,
) -> String {
    let mut table = Table::new([
        ("EXACT BUCKET", Align::Left),
        ("LEADER", Align::Left),
        ("KEYS", Align::Right),
        ("REVISION", Align::Right),
        ("MEMBERS", Align::Left),
    ]);
    for (bucket, group) in buckets {
        let Some(GroupView { leader, members, revision, keys, .. }) = group else {
            table.push(
                [bucket, "?", "?", "?", "no response, or hidden from this token"].map(Into::into),
            );
            continue;
        };
        table.push([
            bucket.into(),
            leader.as_ref().map_or("none", |leader| leader.as_str()).into(),
            keys.to_string().into(),
            revision.to_string().into(),
            members.iter().map(member).collect::<Vec<_>>().join(", ").into(),
        ]);
    }
    format!("\n{}", table.render())
}

fn member(GroupMemberView { node, role, up }: &GroupMemberView) -> String {
    match (up, role) {
        // The member's node is down, is unreachable from here, or has lost its copy.
        (false, _) => format!("{node} (absent)"),
        (true, MemberRole::Learner) => format!("{node} (receiving)"),
        (true, MemberRole::Voter) => node.to_string(),
    }
}
