//! Restores the properties of a bucket. They are handled as untyped JSON, so a new property needs no code here. Indexes
//! and limits are restored by their own modules.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use http::StatusCode;
use rand::rngs::{StdRng, SysRng};
use rand::{RngExt, SeedableRng};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use starling_client::{Answer, Request};

use super::indexes::{self, SavedIndexes};
use super::limits::SavedLimits;
use starling_admin::client::{Client, json as json_of, problem, read};
use starling_admin::note;
use starling_admin::transition::wait_for_transition;
use starling_api::buckets::{BucketPatch, BucketView, GrantView};
use starling_api::cluster::ClusterView;
use starling_types::Bucket;

/// The properties that a bucket had, as the API has shown them.
#[derive(Clone, Copy)]
pub struct SavedProperties<'a> {
    /// `None` if it had only the defaults.
    pub own: Option<&'a Value>,
    /// The defaults of its cluster.
    pub defaults: &'a Value,
}

/// A response of `GET /v1/buckets`.
#[derive(Deserialize)]
pub struct UntypedBuckets {
    pub buckets: BTreeMap<Bucket, Value>,
    pub grant: Option<GrantView>,
}

/// The bucket properties of the destination cluster.
pub struct ClusterBuckets {
    /// The buckets with properties of their own.
    own: BTreeMap<Bucket, Value>,
    /// `None` if an isolated token may not read the defaults. The backup's defaults are used then.
    defaults: Option<Value>,
    is_declared_only: bool,
    pub finished_drops: u64,
}

/// The change that a restore makes to the properties of one bucket.
#[derive(Debug, Default)]
pub struct PropertyChange {
    step: Option<PropertyStep>,
    defers_changes: bool,
    /// The properties that change, with their new values.
    pub changes: Map<String, Value>,
    /// The bucket has properties of its own now, and some of them change.
    pub replaces_own: bool,
    /// `None` leaves the bucket's indexes alone.
    pub indexes: Option<SavedIndexes>,
    /// `None` leaves the bucket's limits alone.
    pub limits: Option<SavedLimits>,
}

#[derive(Debug)]
enum PropertyStep {
    /// Sets these saved properties.
    Set(Value),
    /// Resets the bucket to the default properties. With `declares`, also sets `declared: true`, because a
    /// `declared_only` cluster rejects writes to other buckets.
    Reset {
        declares: bool,
    },
    Declare,
}

/// Fetches the default properties, by asking for a name that no bucket has. `None` if the token may not read them.
pub async fn defaults(client: &Client) -> anyhow::Result<Option<Value>> {
    let unused: u128 = StdRng::try_from_rng(&mut SysRng)?.random();
    let response =
        client.send_patiently(|| client.request("GET", &format!("/v1/buckets/{unused}"))).await?;
    (response.status != StatusCode::FORBIDDEN).then(|| json_of(&response)).transpose()
}

impl ClusterBuckets {
    /// Fetches the cluster's bucket properties.
    pub async fn ask(client: &Client) -> anyhow::Result<Self> {
        let cluster: ClusterView = client.get_patiently("/v1/cluster").await?;
        let listed: UntypedBuckets = client.get_patiently("/v1/buckets").await?;
        Ok(Self {
            own: listed.buckets,
            defaults: defaults(client).await?,
            is_declared_only: cluster.declared_only,
            finished_drops: cluster.finished_drops,
        })
    }

    pub fn has_changes(&self, bucket: &Bucket) -> bool {
        self.own.get(bucket).is_some_and(|it| it["changes"] == true)
    }

    /// A bucket's `n`. `None` if the token may not read it.
    pub fn n_of(&self, bucket: &Bucket) -> Option<u64> {
        self.own.get(bucket).or(self.defaults.as_ref())?["n"].as_u64()
    }

    /// The change that gives `bucket` these properties.
    pub fn change_to(
        &self,
        bucket: &Bucket,
        SavedProperties { own: saved, defaults: old_defaults }: SavedProperties<'_>,
    ) -> PropertyChange {
        let defaults = self.defaults.as_ref().unwrap_or(old_defaults);
        let present = self.own.get(bucket);
        let mut wanted = saved.unwrap_or(defaults).clone();
        indexes::keep_former(&mut wanted);
        // A backup does not record whether `n` was set explicitly. Don't carry a small cluster's default over to a
        // larger cluster.
        if wanted["n"] == old_defaults["n"] && wanted["n"].as_u64() < defaults["n"].as_u64() {
            wanted["n"] = defaults["n"].clone();
        }
        if self.is_declared_only {
            wanted["declared"] = present.unwrap_or(defaults)["declared"].clone();
        }
        // A shared bucket keeps its `resolve` policy, because sites with different policies would show different
        // values.
        let shared = present.filter(|it| !it["sites"].is_null());
        if let Some(shared) = shared {
            wanted["resolve"] = shared["resolve"].clone();
        }
        let indexes = Some(SavedIndexes { properties: wanted.clone() });
        let has_limits =
            !wanted["limits"].is_null() || present.is_some_and(|it| !it["limits"].is_null());
        let limits = has_limits.then(|| SavedLimits {
            values: wanted["limits"].clone(),
            is_declared_only: self.is_declared_only,
        });
        if difference(present.unwrap_or(defaults), &wanted).is_empty() {
            return PropertyChange { indexes, limits, ..self.keep(bucket) };
        }
        if self.is_declared_only {
            wanted["declared"] = true.into();
        }
        let mut changes = difference(present.unwrap_or(defaults), &wanted);
        if let Some(change) = changes.get_mut("indexes") {
            *change = indexes::patch(present.unwrap_or(defaults), &wanted).into();
        }
        // A reset would switch the changes off, unless the bucket is shared.
        let followed = present.filter(|it| it["changes"] == true && shared.is_none());
        let kept = followed.or(shared.filter(|it| it["resolve"] != defaults["resolve"]));
        let step = match saved.or(kept) {
            Some(_) => PropertyStep::Set(wanted),
            None => PropertyStep::Reset { declares: self.is_declared_only },
        };
        PropertyChange {
            step: Some(step),
            defers_changes: false,
            changes,
            replaces_own: present.is_some(),
            indexes,
            limits,
        }
    }

    /// Returns a change that leaves the bucket's properties as they are, with one exception: an undeclared bucket in
    /// a `declared_only` cluster is declared, so that it accepts writes.
    pub fn keep(&self, bucket: &Bucket) -> PropertyChange {
        if !self.is_declared_only || self.own.contains_key(bucket) {
            return PropertyChange::default();
        }
        let changes = Map::from_iter([("declared".into(), true.into())]);
        PropertyChange { step: Some(PropertyStep::Declare), changes, ..PropertyChange::default() }
    }
}

impl PropertyChange {
    /// Leaves `changes` off until [`Self::finish`]. A follower would take a half-restored bucket for its latest state.
    pub fn defer_changes(&mut self) {
        if let (Some(PropertyStep::Set(saved)), Some(Value::Bool(true))) =
            (&mut self.step, self.changes.get("changes"))
        {
            saved["changes"] = false.into();
            self.defers_changes = true;
        }
    }

    /// Drops all of the change except [`Self::finish`].
    pub fn keep_only_finish(&mut self) {
        *self = Self { defers_changes: self.defers_changes, ..Self::default() };
    }

    pub async fn finish(&self, client: &Client, bucket: &Bucket) -> anyhow::Result<()> {
        let request = || {
            client
                .request("PATCH", &format!("/v1/buckets/{bucket}"))
                .json(&json!({"changes": true}))
        };
        if self.defers_changes { change(client, bucket, request).await } else { Ok(()) }
    }

    /// Whether only an empty bucket can take this change.
    pub fn needs_empty_bucket(&self) -> bool {
        ["exact", "documents", "group_by"].iter().any(|name| self.changes.contains_key(*name))
    }

    /// Changes the properties, and waits until the bucket's data has moved. Declares no index, and sets no limit.
    /// With `accepts_loss`, nodes that are down need not confirm that a new bucket is empty.
    pub async fn apply(
        &self,
        client: &Client,
        bucket: &Bucket,
        accepts_loss: bool,
    ) -> anyhow::Result<()> {
        match self.apply_once(client, bucket, accepts_loss).await {
            // Another share of the restore may have just set the same properties, and written its first keys.
            Err(error) if error.is::<OtherKind>() => {
                tokio::time::sleep(SPREADS_WITHIN).await;
                self.apply_once(client, bucket, accepts_loss).await
            }
            outcome => outcome,
        }
    }

    async fn apply_once(
        &self,
        client: &Client,
        bucket: &Bucket,
        accepts_loss: bool,
    ) -> anyhow::Result<()> {
        let path = format!("/v1/buckets/{bucket}");
        let (method, body) = match &self.step {
            None => return Ok(()),
            Some(PropertyStep::Set(saved)) => {
                return set(client, bucket, saved, accepts_loss).await;
            }
            Some(PropertyStep::Reset { declares: false }) => ("DELETE", None),
            Some(PropertyStep::Reset { declares: true }) => {
                let mut body =
                    json!({"declared": true, "exact": false, "documents": false, "group_by": null});
                // A PUT drops the indexes only if it has `indexes: null`.
                if self.changes.contains_key("indexes") {
                    body["indexes"] = Value::Null;
                }
                ("PUT", Some(body))
            }
            Some(PropertyStep::Declare) => ("PATCH", Some(json!({"declared": true}))),
        };
        let request =
            || body.iter().fold(client.request(method, &path), |request, it| request.json(it));
        change(client, bucket, request).await
    }
}

/// The time in which all nodes usually learn of new properties.
const SPREADS_WITHIN: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
#[error(
    "it differs from the backup in exact, documents or group_by, and it has been written to. Restore it under an unused name with \
     `starling backup restore` and `--bucket {0} --as NAME`. Or, unless sites share it, stop its clients, save its keys with `starling export`, run \
     `starling bucket drop {0} --yes`, and restore again. Then `starling import` brings the saved keys back, and replaces their restored values"
)]
struct OtherKind(Bucket);

async fn set(
    client: &Client,
    bucket: &Bucket,
    saved: &Value,
    accepts_loss: bool,
) -> anyhow::Result<()> {
    let path = format!("/v1/buckets/{bucket}");
    let patched = path.clone() + if accepts_loss { "?accept_loss=true" } else { "" };
    let present = client.get_patiently(&path).await?;
    // Exact and document buckets don't allow custom values for some properties. So set `exact` and `documents` first,
    // and reset those properties in the same request. It also sets `group_by`, because only a new name can do without
    // nodes that are down.
    let mut first = difference(&present, saved);
    first.retain(|name, _| ["exact", "documents", "group_by"].contains(&name.as_str()));
    if first.keys().any(|name| name != "group_by") {
        first.extend(["r", "w", "resolve", "sloppy"].map(|name| (name.into(), Value::Null)));
        // Only exact buckets can have unique indexes, so drop those indexes. Do it in the same request, so that they
        // survive if the change is rejected.
        let drops = indexes::unique_drops(&present);
        first.extend((!drops.is_empty()).then(|| ("indexes".into(), drops.into())));
        change(client, bucket, || client.request("PATCH", &patched).json(&first)).await?;
    }
    let mut rest = difference(&client.get_patiently(&path).await?, saved);
    rest.remove("indexes");
    rest.remove("limits");
    if rest.is_empty() {
        return Ok(());
    }
    change(client, bucket, || client.request("PATCH", &patched).json(&rest)).await
}

/// Updates the properties. Waits until any transition that blocks the update has ended. If the update starts a
/// transition, waits for its end too.
async fn change(
    client: &Client,
    bucket: &Bucket,
    request: impl Fn() -> Request,
) -> anyhow::Result<()> {
    let answer = send_between_transitions(client, bucket, request).await?;
    ensure!(answer.header("starling-error") != Some("bucket-not-empty"), OtherKind(bucket.clone()));
    let wanted = json_of(&answer).context(
        "its properties can't be set (`backup restore --keep-properties` restores only its keys)",
    )?;
    if answer.status == StatusCode::ACCEPTED {
        wait_for_transition(client, bucket).await?;
        ensure!(
            client.bucket_view(bucket).await?.n == read::<BucketView<String>>(&wanted)?.n,
            "the transition to its n was aborted"
        );
    }
    Ok(())
}

/// Sends an update of properties. If a transition blocks it, retries after the transition.
pub async fn send_between_transitions(
    client: &Client,
    bucket: &Bucket,
    request: impl Fn() -> Request,
) -> anyhow::Result<Answer> {
    loop {
        let answer = client.send_again(&request).await?;
        if answer.header("starling-error") != Some("transition-running") {
            return Ok(answer);
        }
        // The refusal may name a way around the wait.
        note!(client, "{}", problem(&answer));
        wait_for_transition(client, bucket).await?;
    }
}

/// Formats properties and their values for display.
pub fn describe(properties: &Map<String, Value>) -> String {
    let one = |(name, value): (&String, &Value)| match value {
        Value::String(text) => format!("{name}={text}"),
        Value::Object(all) if name == "indexes" => format!("{name}={}", indexes::describe(all)),
        Value::Object(_) if name == "limits" => {
            starling_admin::limits::describe(&read(value).unwrap_or_default()).unwrap_or_default()
        }
        Value::Null if ["exact", "documents", "declared"].contains(&name.as_str()) => {
            format!("{name}=false")
        }
        Value::Null => format!("{name}=none"),
        other => format!("{name}={other}"),
    };
    properties.iter().map(one).collect::<Vec<_>>().join(" ")
}

/// Makes an exact bucket assign only revisions above those in the backup, regardless of the clocks.
pub async fn raise_revisions(
    client: &Client,
    bucket: &Bucket,
    revision: u64,
) -> anyhow::Result<()> {
    let path = format!("/v1/buckets/{bucket}");
    let present = client.bucket_view(bucket).await?;
    if !present.exact || present.group.is_some_and(|group| group.revision >= revision) {
        return Ok(());
    }
    let patch = json!({"min_revision": revision});
    let response = client.send_again(|| client.request("PATCH", &path).json(&patch)).await?;
    match json_of(&response) {
        // Only warn: the token may lack the right to set `min_revision`.
        Err(error) if response.status.is_client_error() => {
            note!(client, "new revisions of {bucket} may be below those in the backup: {error}");
            Ok(())
        }
        done => done.map(drop).with_context(|| format!("can't raise the revisions of {bucket}")),
    }
}

/// Returns the patch that turns the `present` properties into the `saved` ones. Leaves out read-only fields.
///
/// A restore must not start or stop sharing a bucket between sites, or end its history. So the patch never sets `sites`, and
/// never switches `changes` off.
pub fn difference(present: &Value, saved: &Value) -> Map<String, Value> {
    let names = [present, saved].into_iter().filter_map(Value::as_object).flat_map(Map::keys);
    let is_property =
        |name: &&String| serde_json::from_value::<BucketPatch>(json!({*name: null})).is_ok();
    let stays = |name: &str| name == "sites" || (name == "changes" && present[name] == true);
    let differing =
        names.filter(|name| present[name] != saved[name] && !stays(name)).filter(is_property);
    differing.map(|name| (name.clone(), saved[name].clone())).collect()
}

/// Whether a bucket has the saved values of the properties that only an empty bucket can change.
pub fn is_same_kind(present: &BucketView<String>, saved: &Value) -> bool {
    present.exact == (saved["exact"] == true)
        && present.documents == (saved["documents"] == true)
        && present.group_by.as_deref() == saved["group_by"].as_str()
}
