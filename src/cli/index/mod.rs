//! `starling index`.

mod count;

use anyhow::bail;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use self::builds::BuildEnd;
use self::count::TermCount;
use crate::client::NodeArgs;
use crate::consent::{self, Consent};
use crate::exit::Outcome;
use crate::output::{self, tell};
use crate::table::{Align, Table};
use starling_admin::client::{Client, json as json_of, read};
use starling_admin::indexes::{self as builds, describe};
use starling_admin::pages::Pages;
use starling_admin::words::shown;
use starling_api::buckets::BucketView;
use starling_api::indexes::{IndexState, IndexView};
use starling_types::printable::escape_line;
use starling_types::{Bucket, IndexName};

#[derive(Debug, Subcommand)]
pub(super) enum IndexCommand {
    /// Declare an index, wait until it is built, and count the values that have a term
    ///
    /// The build goes on if this command is interrupted. Run it again to wait again. An index of this name is
    /// replaced if its fields, --unique or --prefix differ. A unique index serves until its successor is ready. If a build finds
    /// duplicates, the command names two keys and exits with 1, and an earlier unique index stays.
    Create(CreateArgs),
    /// Remove an index. The values stay
    Drop(NamedIndexArgs),
    /// Show the indexes of a bucket, with their fields and states
    List(IndexedBucketArgs),
}

#[derive(Args, Debug)]
pub(super) struct IndexedBucketArgs {
    /// The bucket
    bucket: Bucket,
    /// Write the bucket's properties as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args, Debug)]
pub(super) struct NamedIndexArgs {
    #[command(flatten)]
    of: IndexedBucketArgs,
    /// The name of the index
    name: IndexName,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Args, Debug)]
pub(super) struct CreateArgs {
    #[command(flatten)]
    index: NamedIndexArgs,
    /// One to four JSON Pointers, such as /status or /address/city. Results are sorted by these fields
    #[arg(required = true, value_name = "FIELD")]
    fields: Vec<String>,
    /// Refuse a write that gives two keys the same values in these fields. Needs an exact bucket
    #[arg(long)]
    unique: bool,
    /// Index only the keys that begin with this, such as user/. Without this flag, an index keeps its prefix; --prefix= removes it
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
}

pub(super) async fn run(command: IndexCommand) -> anyhow::Result<Outcome> {
    match command {
        IndexCommand::Create(args) => create(args).await?,
        IndexCommand::Drop(args) => drop_index(&args).await?,
        IndexCommand::List(args) => list(&args).await?,
    }
    Ok(Outcome::Done)
}

async fn create(CreateArgs { index, fields, unique, prefix }: CreateArgs) -> anyhow::Result<()> {
    let NamedIndexArgs { of, name, .. } = &index;
    let client = of.node.client()?;
    let bucket = &of.bucket;
    // Unlike the later requests, this one fails at once if the address is wrong.
    let before: BucketView<String> = client.get(&of.path()).await?;
    let old = before.indexes.get(name);
    let prefix = prefix.or_else(|| old.map(|old| old.prefix.clone())).unwrap_or_default();
    let declaration = IndexView { fields, unique, prefix };
    index.ask_about_uniqueness(&before, Some(&declaration)).await?;
    let declared = index.patch(&client, patch_of(&declaration)).await?;
    if let Some(old) = before.former_indexes.get(name).or(old).filter(|old| **old != declaration) {
        tell!("starling: this replaces the index {}", describe(name.as_str(), old));
    }
    let properties = match builds::wait(&client, bucket, name, &declaration).await? {
        BuildEnd::Ready(properties) => properties,
        BuildEnd::Failed(why) => return Err(why),
    };
    let count = TermCount::of(&client, bucket, &before, name).await;
    if of.json {
        output::write_json(&properties)?;
        tell!("starling: {}", count.describe());
    } else {
        output::write_line(&format!("index {name} of {bucket} is ready\n{}", count.describe()))?;
    }
    // The response to the declaration has no hint if the build took long.
    if let Some(hint) = declared["hint"].as_str().or(count.hint.as_deref()) {
        tell!("starling: {hint}");
    } else if count.is_zero()
        && Pages::new(client, bucket, None)
            .with("prefix", Some(declaration.prefix.as_ref()))
            .may_have_keys()
            .await
            .unwrap_or_default()
    {
        let field = &declaration.fields[0];
        tell!(
            "starling: no value has the field {field}. Check its spelling, unless values get it later"
        );
    }
    Ok(())
}

/// The merge patch that sets a declaration. It has every member, because a patch keeps what it omits.
fn patch_of(index: &IndexView) -> Value {
    json!({"fields": index.fields, "unique": index.unique, "prefix": index.prefix})
}

async fn drop_index(index: &NamedIndexArgs) -> anyhow::Result<()> {
    let NamedIndexArgs { of, name, .. } = index;
    let client = of.node.client()?;
    let bucket = &of.bucket;
    let before: BucketView<String> = client.get(&of.path()).await?;
    if before.indexes.is_empty() {
        bail!("bucket {bucket} has no index {name}, and no other index");
    }
    if !before.indexes.contains_key(name) {
        let names: Vec<&str> = before.indexes.keys().map(IndexName::as_str).collect();
        bail!("bucket {bucket} has no index {name}; it has {}", names.join(", "));
    }
    index.ask_about_uniqueness(&before, None).await?;
    let properties = index.patch(&client, Value::Null).await?;
    match of.json {
        true => Ok(output::write_json(&properties)?),
        false => Ok(output::write_line(&format!("index {name} of {bucket} is dropped"))?),
    }
}

async fn list(args: &IndexedBucketArgs) -> anyhow::Result<()> {
    let client = args.node.client()?;
    let properties = client.get_json(&args.path()).await?;
    let BucketView::<String> { hint, .. } = read(&properties)?;
    if let Some(hint) = hint {
        tell!("starling: {}", escape_line(&hint));
    }
    output::show(&properties, args.json, |view| {
        render(view).unwrap_or_else(|| format!("bucket {} has no indexes\n", args.bucket))
    })
}

impl IndexedBucketArgs {
    fn path(&self) -> String {
        format!("/v1/buckets/{}", self.bucket)
    }
}

impl NamedIndexArgs {
    /// Asks for consent if the bucket would take duplicates that the index refuses now. `new` is `None` for a drop.
    async fn ask_about_uniqueness(
        &self,
        bucket: &BucketView<String>,
        new: Option<&IndexView>,
    ) -> anyhow::Result<()> {
        let name = &self.name;
        let has_failed = bucket.index_states.get(name) == Some(&IndexState::Failed);
        let declared = bucket.indexes.get(name).filter(|old| old.unique && !has_failed);
        let Some(old) = bucket.former_indexes.get(name).or(declared) else { return Ok(()) };
        let stays_unique = new.is_some_and(|new| {
            new.unique && new.fields == old.fields && old.prefix.starts_with(&new.prefix)
        });
        if self.consent.yes || stays_unique {
            return Ok(());
        }
        let verb = if new.is_some() { "replace" } else { "drop" };
        let old = describe(name.as_str(), old);
        let advice =
            if new.is_some_and(|new| !new.unique) { ". --unique keeps it unique" } else { "" };
        consent::ask(&format!(
            "{verb} the index {old}, which then no longer refuses its duplicates{advice}"
        ))
        .await
    }

    /// Changes the index's declaration, or drops it with `null`. Returns the bucket's properties.
    async fn patch(&self, client: &Client, declaration: Value) -> anyhow::Result<Value> {
        let path = self.of.path();
        let patch = json!({"indexes": {self.name.as_str(): declaration}});
        let response =
            client.send_patiently(|| client.request("PATCH", &path).json(&patch)).await?;
        json_of(&response)
    }
}

/// A table of the bucket's indexes; `None` if it has none.
pub(crate) fn render(bucket: &BucketView<String>) -> Option<String> {
    let declared = bucket.indexes.iter().map(|(name, index)| {
        (name, index, bucket.index_states.get(name).map_or("unknown".into(), ToString::to_string))
    });
    let former = bucket.former_indexes.iter().map(|(name, index)| (name, index, "former".into()));
    let mut rows: Vec<(&IndexName, &IndexView, String)> = former.chain(declared).collect();
    rows.sort_by_key(|(name, ..)| *name);
    let has_prefixes = rows.iter().any(|(_, index, _)| !index.prefix.is_empty());
    let titles = ["INDEX", "FIELDS", "UNIQUE", "STATE", if has_prefixes { "PREFIX" } else { "" }];
    let mut table = Table::new(titles.map(|it| (it, Align::Left)));
    for (name, IndexView { fields, unique, prefix }, state) in rows {
        let prefix = shown(prefix.as_bytes()).to_string();
        let cells = [name.to_string(), fields.join(" "), unique.to_string(), state, prefix];
        table.push(cells.map(Into::into));
    }
    (!bucket.indexes.is_empty()).then(|| table.render())
}
