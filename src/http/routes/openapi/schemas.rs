//! `components.schemas`: the JSON bodies, generated from the types of [`starling_api`].

use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

use starling_api::batch::{Batch, BatchOperation, BatchResults};
use starling_api::buckets::{BucketChange, BucketPatch, BucketView, BucketsView};
use starling_api::checkpoints::{CheckpointView, HistoryReport, HoldView};
use starling_api::cluster::{ClusterPatch, ClusterView, RingView};
use starling_api::edits::{EditBody, Edited};
use starling_api::explain::ExplainView;
use starling_api::feed::ChangesView;
use starling_api::health::Status;
use starling_api::index::Index;
use starling_api::invitations::{
    Certified, InvitationView, NewInvitation, Redemption, RevokedView,
};
use starling_api::keys::{CountView, KeysView};
use starling_api::log::{LogChange, LogView};
use starling_api::problem::{ErrorPage, Problem};
use starling_api::repair::{RepairBegun, RepairView};
use starling_api::replication::{ReplicationRequest, ReplicationResponse};
use starling_api::siblings::Siblings;
use starling_api::sites::{SiteChange, SitesView};
use starling_api::status::Acknowledged;
use starling_api::tasks::TasksView;
use starling_api::tokens::{MadeToken, TokenPatch, TokenRequest, TokensView};
use starling_api::top::TopView;
use starling_api::topology::{Accepted, ChangeRequest, PlanView, RecoverRequest, Upgraded};

/// Adds the schemas of these types to a generator's.
macro_rules! define {
    ($generator:ident: $($body:ty),+ $(,)?) => { $($generator.subschema_for::<$body>();)+ };
}

/// The schemas of all request and response bodies.
pub(super) fn schemas() -> Value {
    let mut settings = SchemaSettings::draft2020_12().with_transform(RecursiveTransform(simplify));
    settings.definitions_path = "/components/schemas".into();
    let mut requests: SchemaGenerator = settings.clone().for_deserialize().into();
    define!(requests:
        Batch<'_>, BatchOperation<'_>, BucketChange, BucketPatch, ChangeRequest, NewInvitation, RecoverRequest, Redemption,
        ClusterPatch, EditBody, LogChange, TokenPatch, TokenRequest, ReplicationRequest, SiteChange, HistoryReport,
    );
    let mut answers: SchemaGenerator = settings.for_serialize().into();
    define!(answers:
        Accepted, BatchResults<'_>, BucketView, BucketsView, Certified, ChangesView, ClusterView, ErrorPage, ExplainView, Index,
        InvitationView, KeysView, MadeToken, PlanView, Problem<'_>, RepairBegun, RepairView, RevokedView, RingView,
        Acknowledged, LogView, Siblings, Status, TasksView, TokensView, TopView, Upgraded,
        CheckpointView, HoldView, CountView, Edited, ReplicationResponse, SitesView,
    );
    let mut all = requests.take_definitions(true);
    join_variants(&mut all["ReplicationRequest"], "ask");
    all.extend(answers.take_definitions(true));
    all.into()
}

/// Rewrites the schema of a struct with a flattened enum as one object with optional fields. With a `oneOf`, client
/// generators would drop the struct's other fields.
fn join_variants(schema: &mut Value, tag: &str) {
    let variants = schema.as_object_mut().and_then(|schema| schema.remove("oneOf"));
    let mut names = Vec::new();
    for variant in variants.iter().filter_map(Value::as_array).flatten() {
        names.push(&variant["properties"][tag]["const"]);
        for (name, field) in variant["properties"].as_object().into_iter().flatten() {
            schema["properties"][name] = field.clone();
        }
    }
    schema["properties"][tag] = json!({"type": "string", "enum": names});
    if let Some(required) = schema["required"].as_array_mut() {
        required.push(tag.into());
    }
}

/// Simplifies a schema for client generators:
/// - a `oneOf` of constants becomes an `enum`, and `items: true` becomes `items: {}`;
/// - defaults are removed;
/// - unknown fields are allowed, because later releases add fields.
fn simplify(schema: &mut Schema) {
    schema.remove("default");
    if schema.get("additionalProperties") == Some(&false.into()) {
        schema.remove("additionalProperties");
    }
    if schema.get("items") == Some(&true.into()) {
        schema.insert("items".into(), Value::Object(Map::new()));
    }
    let choices = schema.get("oneOf").and_then(Value::as_array);
    let value = |choice: &Value| choice.get("const").cloned();
    if let Some(values) = choices.and_then(|all| all.iter().map(value).collect::<Option<Vec<_>>>())
    {
        schema.remove("oneOf");
        schema.insert("type".into(), "string".into());
        schema.insert("enum".into(), values.into());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::schemas;

    #[test]
    fn schemas_list_required_fields_and_enum_values() {
        let schemas = schemas();
        let node = &schemas["Cluster"]["properties"]["nodes"]["items"];
        assert_eq!(node["properties"]["state"]["enum"], json!(["up", "suspect", "down"]));
        let required = |schema: &str| schemas[schema]["required"].as_array().map_or(0, Vec::len);
        assert_eq!(["Bucket", "BucketChange", "LayoutChange"].map(required), [6, 0, 0]);
        for schema in ["Bucket", "BucketChange"] {
            let n = &schemas[schema]["properties"]["n"];
            assert_eq!((&n["minimum"], &n["maximum"]), (&json!(1), &json!(16)), "{schema}");
        }
    }
}
