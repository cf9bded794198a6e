//! `starling bucket`.

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use http::StatusCode;
use indicatif::HumanBytes;
use serde_json::Value;
use starling_client::Request;

use super::exit::Outcome;
use super::site::{self, list::SiteNames};
use super::table::{Align, Table};
use super::{
    bucket_contents, bucket_drop, bucket_losses, bucket_ttl, exact_groups, index, level, output,
};
use crate::client::NodeArgs;
use crate::consent::{self, Consent};
use crate::output::tell;
use starling_admin::client::{json, send};
use starling_admin::limits::{self, LimitArg};
use starling_api::buckets::{BucketPatch, BucketView, BucketsView, Resolve};
use starling_types::{Bucket, Level, Separator, SeparatorError, Ttl, TtlError};

/// The subcommands of `starling bucket`.
#[derive(Debug, Subcommand)]
pub(super) enum BucketCommand {
    /// Show the buckets that have properties of their own, or with --all every bucket and its size
    List(ListArgs),
    /// Show a bucket's properties and indexes
    Get(BucketArgs),
    /// Declare a bucket, and set its properties
    Create(CreateArgs),
    /// Change some of a bucket's properties, and keep the others
    Set(SetArgs),
    /// Return a bucket to the defaults, and drop its indexes. A shared bucket stays shared
    Reset(ResetArgs),
    /// Give the bucket's ttl to its stored keys, counted from now
    ///
    /// A new ttl of a bucket applies only to later writes. This command touches each key that would outlive the ttl.
    /// Clients may go on meanwhile. It can be interrupted and repeated.
    #[command(
        after_help = "Exit codes: 0 done; 1 failed; 2 wrong usage, or no consent; 4 done, except keys with siblings"
    )]
    ApplyTtl(bucket_ttl::ApplyTtlArgs),
    /// Delete all keys of a bucket, at all sites that share it
    Clear(bucket_contents::ClearArgs),
    /// Remove a bucket for good: its keys, its deletions and its properties
    ///
    /// Every node has to be up. The bucket refuses requests until the drop has ended. Afterwards the name can be reused
    /// with any properties. The drop goes on if this command is interrupted.
    Drop(bucket_drop::DropArgs),
}

#[derive(Args, Debug)]
pub(super) struct ListArgs {
    /// Show every bucket that holds keys, with their number and size. ~ marks an estimate
    #[arg(long)]
    all: bool,
    /// Write the node's response as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args, Debug)]
pub(super) struct BucketArgs {
    /// The bucket
    bucket: Bucket,
    /// Write the node's response as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeArgs,
}

/// Changes some of a bucket's properties, and keeps the others. Changing the number of replicas moves data, while
/// clients go on reading and writing.
#[derive(Args, Debug)]
pub(super) struct SetArgs {
    #[command(flatten)]
    change: ChangeArgs,
    #[command(flatten)]
    consent: Consent,
    /// Don't wait until this site and those that --sites leaves out have each other's writes
    #[arg(long, requires = "sites")]
    no_wait: bool,
    /// Set --exact, --documents or --group-by although nodes are down. If they have keys of the bucket, those leave the
    /// bucket: each node moves them into a file when it is back, and raises an alarm
    #[arg(long)]
    accept_loss: bool,
    #[command(flatten)]
    of: BucketArgs,
}

#[derive(Args, Debug)]
pub(super) struct ResetArgs {
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    of: BucketArgs,
}

#[derive(Args, Debug)]
#[command(mut_group("ChangeArgs", |group| group.required(false)))]
pub(super) struct CreateArgs {
    #[command(flatten)]
    properties: SetArgs,
}

#[derive(Args, Debug)]
#[group(required = true, multiple = true)]
struct ChangeArgs {
    /// How many replicas its keys have
    #[arg(long, value_name = "N")]
    n: Option<u8>,
    /// Default consistency level of reads: a name or a number of replicas
    #[arg(long, value_name = "LEVEL", value_parser = level::of_reads())]
    r: Option<Level>,
    /// Default consistency level of writes: a name or a number of replicas
    #[arg(long, value_name = "LEVEL", value_parser = level::of_writes())]
    w: Option<Level>,
    /// How reads resolve concurrent writes: return all of them (siblings), or the newest (lww)
    #[arg(long, value_name = "POLICY", value_parser = policy())]
    resolve: Option<Resolve>,
    /// Whether other nodes stand in for replicas that are down, unless a request says otherwise
    #[arg(long)]
    sloppy: Option<bool>,
    /// Whether clients can follow its changes
    #[arg(long)]
    changes: Option<bool>,
    /// Whether all keys share one history, with true compare-and-set and atomic batches. The bucket must be empty
    #[arg(long)]
    exact: Option<bool>,
    /// Whether its values are JSON objects that take edits, and whose concurrent writes merge. The bucket must be empty
    #[arg(long)]
    documents: Option<bool>,
    /// Store keys with the same prefix up to this separator (such as `/`) together and in order; an empty text turns it off.
    /// The bucket must be empty
    #[arg(long, value_name = "TEXT", value_parser = separator)]
    group_by: Option<GroupBy>,
    /// Default ttl of values, such as 30m (ms, s, m, h or d); `none`: no expiry. Stored keys keep their expiry: see `bucket apply-ttl`
    #[arg(long, value_name = "TIME", value_parser = lifetime)]
    ttl: Option<Lifetime>,
    /// Set a limit, or remove it with NAME=none; repeat for several. On each node: requests_per_second, bytes_per_second and
    /// requests_at_once. In the cluster: stored_bytes. Bytes take sizes such as 10MiB
    #[arg(long, value_name = "NAME=VALUE", value_parser = limits::parse)]
    limit: Vec<LimitArg>,
    /// All other sites that share it, or `none`. Set this first at the sites that have the bucket, and last at the new site
    #[arg(long, value_name = "SITE,...", value_parser = site::list::parse)]
    sites: Option<SiteNames>,
    /// In an exact bucket: give later writes greater revisions than this
    #[arg(long, value_name = "REVISION")]
    min_revision: Option<u64>,
}

/// The default ttl; `None`: no expiry.
type Lifetime = Option<Ttl>;

fn lifetime(text: &str) -> Result<Lifetime, TtlError> {
    if text == "none" { Ok(None) } else { text.parse().map(Some) }
}

/// The separator of key groups; `None`: no key groups.
type GroupBy = Option<Separator>;

fn separator(text: &str) -> Result<GroupBy, SeparatorError> {
    if text.is_empty() { Ok(None) } else { Separator::new(text).map(Some) }
}

fn policy() -> impl TypedValueParser<Value = Resolve> {
    let names = PossibleValuesParser::new(["siblings", "lww"]);
    names.map(|name| if name == "lww" { Resolve::Lww } else { Resolve::Siblings })
}

pub(super) async fn run(command: BucketCommand) -> anyhow::Result<Outcome> {
    match command {
        BucketCommand::List(args) if args.all => {
            bucket_contents::list_all(&args.node.client()?, args.json).await?;
        }
        BucketCommand::List(args) => list(&args).await?,
        BucketCommand::Clear(args) => bucket_contents::clear(&args).await?,
        BucketCommand::Get(args) => {
            let answer = args.node.client()?.get_json(&args.path()).await?;
            args.show(&answer)?;
        }
        BucketCommand::Drop(args) => bucket_drop::run(&args).await?,
        BucketCommand::Create(args) => set(args.properties, Some(true)).await?,
        BucketCommand::Set(args) => set(args, None).await?,
        BucketCommand::Reset(args) => reset(args).await?,
        BucketCommand::ApplyTtl(args) => return bucket_ttl::run(&args).await,
    }
    Ok(Outcome::Done)
}

async fn list(args: &ListArgs) -> anyhow::Result<()> {
    let answer = args.node.client()?.get_json("/v1/buckets").await?;
    output::show(&answer, args.json, |found: &BucketsView<String>| match found.buckets.len() {
        0 => "no bucket has properties of its own\n".into(),
        _ => render(found.buckets.iter().map(|(bucket, listed)| (bucket, &listed.properties))),
    })
}

async fn reset(ResetArgs { consent, of }: ResetArgs) -> anyhow::Result<()> {
    let client = of.node.client()?;
    if !consent.yes
        && let Some(action) = bucket_losses::of_reset(&client, &of.bucket).await?
    {
        consent::ask(&action).await?;
    }
    of.change(client.request("DELETE", &of.path())).await
}

async fn set(
    SetArgs { change, consent, no_wait, accept_loss, of }: SetArgs,
    declared: Option<bool>,
) -> anyhow::Result<()> {
    let client = of.node.client()?;
    let patch = BucketPatch { declared: declared.map(Some), ..change.into_patch() };
    if !consent.yes
        && let Some(action) = bucket_losses::of_patch(&client, &of.bucket, &patch).await?
    {
        consent::ask(&action).await?;
    }
    if let Some(Some(wanted)) = &patch.sites {
        site::list::drain_others(&client, &of.bucket, wanted, !no_wait).await?;
    }
    let path = of.path() + if accept_loss { "?accept_loss=true" } else { "" };
    of.change(client.request("PATCH", &path).json(&patch)).await
}

impl ChangeArgs {
    fn into_patch(self) -> BucketPatch {
        BucketPatch {
            n: self.n.map(Some),
            r: self.r.map(Some),
            w: self.w.map(Some),
            resolve: self.resolve.map(Some),
            sloppy: self.sloppy.map(Some),
            changes: self.changes.map(Some),
            ttl: self.ttl,
            group_by: self.group_by,
            exact: self.exact.map(Some),
            documents: self.documents.map(Some),
            declared: None,
            indexes: None,
            sites: self.sites.map(Some),
            limits: limits::patch(&self.limit).map(Some),
            min_revision: self.min_revision,
        }
    }
}

impl BucketArgs {
    fn path(&self) -> String {
        format!("/v1/buckets/{}", self.bucket)
    }

    fn show(&self, answer: &Value) -> anyhow::Result<()> {
        output::show(answer, self.json, |view: &BucketView<String>| {
            let group = view
                .group
                .as_ref()
                .map(|group| exact_groups::render([(self.bucket.as_str(), Some(group))]));
            let indexes = index::render(view).map(|table| format!("\n{table}"));
            render([(&self.bucket, view)])
                + &indexes.unwrap_or_default()
                + &group.unwrap_or_default()
        })
    }

    /// Sends an update, and shows the bucket's new properties.
    async fn change(&self, request: Request) -> anyhow::Result<()> {
        let answer = send(request).await?;
        let properties = json(&answer)?;
        self.show(&properties)?;
        if let Some(hint) = properties["hint"].as_str() {
            tell!("starling: {hint}");
        }
        if answer.status == StatusCode::ACCEPTED {
            tell!("its data moves; `starling cluster status` shows the progress");
        }
        Ok(())
    }
}

/// A line for each bucket. Optional properties have a column only if some bucket uses them.
fn render<'a>(buckets: impl IntoIterator<Item = (&'a Bucket, &'a BucketView<String>)>) -> String {
    type Column = (&'static str, fn(&BucketView<String>) -> Option<String>, &'static str);
    let buckets: Vec<_> = buckets.into_iter().collect();
    let mut optional: Vec<Column> = vec![
        ("EXACT", |view| view.exact.then(|| "true".into()), "false"),
        ("DOCUMENTS", |view| view.documents.then(|| "true".into()), "false"),
        ("CHANGES", |view| view.changes.then(|| "true".into()), "false"),
        ("SITES", |view| site::list::as_flag(&view.sites), "none"),
        ("DECLARED", |view| view.declared.then(|| "true".into()), "false"),
        ("TTL", |view| view.ttl.map(|ttl| ttl.to_string()), "none"),
        ("LIMITS", |view| limits::describe(&view.limits), "none"),
        ("USED", |view| view.used_bytes.map(|bytes| HumanBytes(bytes).to_string()), "-"),
    ];
    optional.retain(|(_, value, _)| buckets.iter().any(|(_, view)| value(view).is_some()));
    let mut columns = vec![("BUCKET", Align::Left), ("N", Align::Right)];
    let names = ["R", "W", "RESOLVE", "SLOPPY"].into_iter();
    let names = names.chain(optional.iter().map(|(name, ..)| *name)).chain(["GROUP BY"]);
    columns.extend(names.map(|name| (name, Align::Left)));
    let mut table = Table::new(columns);
    let mut notes = String::new();
    for (bucket, view) in buckets {
        let BucketView { n, r, w, resolve, sloppy, group_by, dropping, .. } = view;
        let mut row = vec![bucket.to_string(), n.to_string(), r.to_string(), w.to_string()];
        row.extend([resolve.clone(), sloppy.to_string()]);
        row.extend(optional.iter().map(|(_, value, unset)| value(view).unwrap_or((*unset).into())));
        row.push(group_by.clone().unwrap_or_default());
        table.push(row.into_iter().map(Into::into).collect::<Vec<_>>());
        notes.extend(dropping.iter().map(|it| bucket_drop::describe(bucket, it) + "\n"));
    }
    table.render() + &notes
}
