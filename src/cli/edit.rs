//! `starling edit`.

use std::collections::BTreeMap;
use std::ffi::OsString;

use clap::Args;
use rand::rngs::{StdRng, SysRng};
use rand::{RngExt, SeedableRng};
use serde_json::value::RawValue;
use starling_client::Request;

use super::exit::Outcome;
use super::put::{WriteArgs, value};
use starling_admin::client::KeyName;
use starling_types::Lifespan;
use starling_types::shell;

/// Changes fields of a JSON value on the server, and prints the incremented numbers.
#[derive(Args, Debug)]
#[command(
    after_help = "A PATH is a JSON Pointer, such as /address/city. A VALUE is JSON; any other text is a string. \
    All operations happen, or none."
)]
pub(super) struct EditArgs {
    /// A document bucket or an exact bucket
    bucket: String,
    /// The key
    key: OsString,
    #[command(flatten)]
    operations: Operations,
    /// How long the value lives from now on, such as 30m (ms, s, m, h or d); `none`: no expiry. Default: keep its expiry
    #[arg(long, value_name = "TIME")]
    ttl: Option<Lifespan>,
    /// Repeating an edit with the same text applies it only once. In a document bucket, this holds if fewer than 128
    /// writes of the key come in between. Default: a random text
    #[arg(long, value_name = "TEXT")]
    idempotency_key: Option<String>,
    #[command(flatten)]
    write: WriteArgs,
}

#[derive(Args, Debug)]
#[group(required = true, multiple = true)]
struct Operations {
    /// The whole edit as JSON, in place of the options; `-`: read it from stdin
    #[arg(conflicts_with_all = ["increment", "add", "remove", "set", "delete", "expect", "at_least", "at_most"])]
    edit: Option<OsString>,
    /// Add to an integer
    #[arg(long, value_name = "PATH=NUMBER", value_parser = operand)]
    increment: Vec<Operand>,
    /// Append one element to an array, replacing any equal ones. Repeat the option for several
    #[arg(long, value_name = "PATH=VALUE", value_parser = operand)]
    add: Vec<Operand>,
    /// Take an element out of an array
    #[arg(long, value_name = "PATH=VALUE", value_parser = operand)]
    remove: Vec<Operand>,
    /// Replace a field
    #[arg(long, value_name = "PATH=VALUE", value_parser = operand)]
    set: Vec<Operand>,
    /// Remove a field
    #[arg(long, value_name = "PATH")]
    delete: Vec<String>,
    /// In an exact bucket: fail unless the field has this value before the edit. `null` also matches a missing field
    #[arg(long, value_name = "PATH=VALUE", value_parser = operand)]
    expect: Vec<Operand>,
    /// In an exact bucket: fail if the field would end up below NUMBER
    #[arg(long, value_name = "PATH=NUMBER", value_parser = operand)]
    at_least: Vec<Operand>,
    /// In an exact bucket: fail if the field would end up above NUMBER
    #[arg(long, value_name = "PATH=NUMBER", value_parser = operand)]
    at_most: Vec<Operand>,
}

/// A path and the JSON that goes with it.
#[derive(Clone, Debug)]
struct Operand {
    path: String,
    json: String,
}

fn operand(text: &str) -> Result<Operand, String> {
    let (path, value) =
        text.split_once('=').ok_or("write a path, = and a value, such as /visits=1")?;
    let json = match serde_json::from_str::<&RawValue>(value) {
        Ok(json) => json.get().into(),
        Err(error) if value.starts_with(['{', '[', '"']) => {
            return Err(format!("the value looks like JSON, but is not: {error}"));
        }
        Err(_) => quoted(value),
    };
    Ok(Operand { path: path.into(), json })
}

fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

impl Operations {
    /// Builds the edit's JSON by concatenation, so that numbers are not rounded and the node sees duplicate paths.
    fn to_json(&self) -> String {
        let single = |operands: &[Operand]| -> Vec<String> {
            operands.iter().map(|it| format!("{}:{}", quoted(&it.path), it.json)).collect()
        };
        let lists = |operands: &[Operand]| -> Vec<String> {
            let mut lists: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
            operands.iter().for_each(|it| lists.entry(&it.path).or_default().push(&it.json));
            lists
                .iter()
                .map(|(path, all)| format!("{}:[{}]", quoted(path), all.join(",")))
                .collect()
        };
        let mut objects = vec![
            ("increment", single(&self.increment)),
            ("add", lists(&self.add)),
            ("remove", lists(&self.remove)),
            ("set", single(&self.set)),
            ("at_least", single(&self.at_least)),
            ("at_most", single(&self.at_most)),
        ];
        // Even an empty `expect` needs the right `read`.
        if !self.expect.is_empty() {
            objects.push(("expect", single(&self.expect)));
        }
        let objects: Vec<String> = objects
            .iter()
            .map(|(name, fields)| format!("\"{name}\":{{{}}}", fields.join(",")))
            .collect();
        format!("{{{},\"delete\":{}}}", objects.join(","), serde_json::json!(self.delete))
    }
}

pub(super) async fn run(args: EditArgs) -> anyhow::Result<Outcome> {
    let name = KeyName::parse(&args.bucket, &args.key)?;
    let edit = match args.operations.edit {
        Some(edit) => value(Some(edit))?,
        None => args.operations.to_json().into_bytes(),
    };
    let drawn: u128 = StdRng::try_from_rng(&mut SysRng)?.random();
    let key = args.idempotency_key.unwrap_or_else(|| format!("{drawn:032x}"));
    let in_doubt = format!(
        "it may have been applied all the same: repeat it with --idempotency-key {}. In a document bucket, it is then applied only once \
         if the key has had fewer than 128 writes since. If the repeat fails, this edit may still count",
        shell::quote(&key)
    );
    let add_edit = |mut request: Request| {
        if let Some(ttl) = args.ttl {
            request = request.header("starling-ttl", &ttl.to_string());
        }
        request
            .header("content-type", "application/json")
            .header("idempotency-key", &key)
            .body(edit)
    };
    args.write.send("POST", &name, &in_doubt, add_edit).await
}
