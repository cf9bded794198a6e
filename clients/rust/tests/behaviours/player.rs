//! Goes through the steps of a behaviour with a client.

use std::collections::HashMap;
use std::fs;
use std::path::Path;
use std::pin::Pin;
use std::sync::{Arc, Mutex};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::try_join_all;
use serde::{Serialize, Serializer};
use serde_json::{Value, json};
use starling_client::{Atomic, Bucket, Client, Entry, Error, Key, Page};
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::servers::Script;
use crate::views::{Held, duration, ttl, view_entry, view_error};

/// All behaviours of a folder, with their names.
pub(crate) fn behaviours(folder: &str) -> Vec<(String, Value)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../behaviours").join(folder);
    let mut files: Vec<_> = fs::read_dir(root).unwrap().map(|file| file.unwrap().path()).collect();
    files.sort();
    let read = |file: &Path| -> Vec<Value> {
        serde_json::from_slice(&fs::read(file).unwrap()).expect("a list of behaviours")
    };
    let found: Vec<_> = files
        .iter()
        .flat_map(|file| {
            let stem = file.file_stem().unwrap().to_string_lossy().into_owned();
            let name = move |one: &Value| format!("{stem}: {}", one["name"].as_str().unwrap());
            read(file).into_iter().map(move |one| (name(&one), one))
        })
        .collect();
    assert!(!found.is_empty(), "there are no behaviours in {folder}");
    found
}

/// Applies a step's `timeout` and `consistency` to a call.
macro_rules! with_options {
    ($call:expr, $step:expr) => {{
        let mut call = $call;
        let options = &$step["options"];
        if let Some(timeout) = duration(&options["timeout"]) {
            call = call.timeout(timeout);
        }
        if let Some(level) = options["consistency"].as_str() {
            call = call.consistency(level.parse().expect("a level"));
        }
        call
    }};
}
pub(crate) use with_options;

/// The options of a step, for a call that also takes `max_staleness`.
macro_rules! reading {
    ($call:expr, $step:expr) => {{
        let call = with_options!($call, $step);
        match duration(&$step["options"]["max_staleness"]) {
            Some(bound) => call.max_staleness(bound),
            None => call,
        }
    }};
}

/// An entry that a step has saved under a name, for use in later steps.
#[derive(Clone)]
enum Seen<V> {
    Read(Entry<Option<V>>),
    /// An entry left undecoded, because its siblings can't be merged.
    Raw(Entry),
}

macro_rules! conditional {
    ($call:expr, $step:expr, $seen:expr) => {{
        let call = replacing!($call, $seen);
        if $step["options"]["if_exists"] == true { call.if_exists() } else { call }
    }};
}

macro_rules! replacing {
    ($call:expr, $seen:expr) => {
        match $seen {
            Some(Seen::Read(entry)) => $call.replaces(&entry),
            Some(Seen::Raw(entry)) => $call.replaces(&entry),
            None => $call,
        }
    };
}

/// The content type and the metadata of a step, for a call that writes a value.
macro_rules! described {
    ($call:expr, $step:expr) => {{
        let mut call = $call;
        let options = &$step["options"];
        if let Some(content_type) = options["content_type"].as_str() {
            call = call.content_type(content_type);
        }
        for (name, value) in options["meta"].as_object().into_iter().flatten() {
            call = call.meta(name, text(value));
        }
        call
    }};
}

/// The conditions and the options of a step, for a query of an index.
macro_rules! with_conditions {
    ($call:expr, $step:expr) => {{
        let mut call = $call;
        let step = $step;
        for value in step["equal"].as_array().into_iter().flatten() {
            call = call.equal(Scalar(value));
        }
        if let Some(value) = step.get("start") {
            call = call.start(Scalar(value));
        }
        if let Some(value) = step.get("end") {
            call = call.end(Scalar(value));
        }
        if let Some(prefix) = step["prefix"].as_str() {
            call = call.prefix(prefix);
        }
        if step["reverse"] == true {
            call = call.reverse();
        }
        if let Some(timeout) = duration(&step["options"]["timeout"]) {
            call = call.timeout(timeout);
        }
        call
    }};
}

/// A value of a condition. Behaviours write some numbers as `{"integer": "…"}` or `{"float": "…"}`.
struct Scalar<'a>(&'a Value);

impl Serialize for Scalar<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match (self.0["integer"].as_str(), self.0["float"].as_str()) {
            (Some(digits), _) => serializer.serialize_i128(digits.parse().expect("an integer")),
            (_, Some(name)) => serializer.serialize_f64(name.parse().expect("a float")),
            _ => self.0.serialize(serializer),
        }
    }
}

/// The result of a call: an entry, or any other result as JSON.
enum Given<V> {
    Entry(Entry<Option<V>>),
    Other(Value),
}

pub(crate) struct Player<F: Held> {
    pub client: Client,
    pub bucket: Bucket<F>,
    pub bucket_name: String,
    pub script: Arc<Script>,
    pub cluster: Option<Arc<Cluster>>,
    seen: Mutex<HashMap<String, Seen<F::Value>>>,
    /// Where the last call of `changes` has stopped.
    position: Mutex<String>,
}

type Played<'a> = Pin<Box<dyn Future<Output = Result<(), String>> + 'a>>;

impl<F: Held> Player<F> {
    pub(crate) fn new(
        client: Client,
        (bucket, name): (Bucket<F>, &str),
        script: Arc<Script>,
        cluster: Option<Arc<Cluster>>,
    ) -> Self {
        let seen = Mutex::default();
        let position = Mutex::default();
        Self { client, bucket, bucket_name: name.into(), script, cluster, seen, position }
    }

    pub(crate) fn play<'a>(&'a self, steps: &'a Value, is_within: bool) -> Played<'a> {
        Box::pin(async move {
            for step in steps.as_array().expect("a list of steps") {
                let text = step.to_string().replace("{bucket}", &self.bucket_name);
                for run in 1..=step["repeat"].as_u64().unwrap_or(1) {
                    // Keep the repetition placeholder `{n}` in nested steps. They may have their own `repeat`, and fill
                    // it in when they run.
                    let number =
                        if step.get("together").is_some() { "{n}" } else { &run.to_string() };
                    let step = serde_json::from_str(&text.replace("{n}", number)).unwrap();
                    self.step(&step, is_within).await.map_err(|why| format!("{step}\n  {why}"))?;
                }
            }
            Ok(())
        })
    }

    async fn step(&self, step: &Value, is_within: bool) -> Result<(), String> {
        if let Some(time) = duration(&step["pause"]) {
            sleep(time).await;
            return Ok(());
        }
        for command in ["kill", "restart"] {
            if let Some(node) = step[command].as_u64() {
                let cluster = self.cluster.clone().expect("a real cluster");
                let run = move || cluster.run(&[command, &node.to_string()]);
                return tokio::task::spawn_blocking(run).await.map_err(|error| error.to_string());
            }
        }
        let together = step["together"].as_array();
        if !is_within {
            let exchanges = step["exchanges"].as_array().cloned().unwrap_or_default();
            self.script.begin(exchanges, together.is_none());
        }
        let played = match together {
            Some(lists) => {
                try_join_all(lists.iter().map(|steps| self.play(steps, true))).await.map(|_| ())
            }
            None => self.measure(step).await,
        };
        // Report unexpected requests first, because they explain a wrong result.
        if !is_within {
            self.script.end()?;
        }
        played
    }

    async fn measure(&self, step: &Value) -> Result<(), String> {
        let began = Instant::now();
        let outcome = self.call(step).await;
        let seconds = began.elapsed().as_secs_f64();
        self.judge(step, outcome)?;
        let least = step["at_least"].as_f64().unwrap_or(0.0);
        if seconds < least || seconds > step["within"].as_f64().unwrap_or(f64::MAX) {
            return Err(format!("it took {seconds} s"));
        }
        Ok(())
    }

    fn judge(&self, step: &Value, outcome: Result<Given<F::Value>, Error>) -> Result<(), String> {
        let mut names = self.script.names.lock().unwrap();
        let seen = match (outcome, step.get("raises")) {
            (Err(error), Some(expected)) => {
                names.compare(expected, &view_error(&self.bucket, &error), "the error")?;
                if step["says"].as_str().is_some_and(|part| !error.to_string().contains(part)) {
                    return Err(format!("it says: {error}"));
                }
                match error {
                    Error::Siblings(entry) => Some(Seen::Raw(*entry)),
                    _ => None,
                }
            }
            (Err(error), None) => return Err(format!("it failed: {error}")),
            (Ok(_), Some(_)) => return Err("it did not fail".into()),
            (Ok(given), None) => {
                let view = match &given {
                    Given::Entry(entry) => view_entry(&self.bucket, entry),
                    Given::Other(value) => value.clone(),
                };
                if let Some(count) = step["counts"].as_u64() {
                    let found = view.as_array().map_or(0, Vec::len);
                    names.compare(&json!(count), &json!(found), "the number of entries")?;
                }
                if let Some(expected) = step.get("gives") {
                    names.compare(expected, &view, "the result")?;
                }
                match given {
                    Given::Entry(entry) => Some(Seen::Read(entry)),
                    Given::Other(_) => None,
                }
            }
        };
        if let (Some(name), Some(seen)) = (step["as"].as_str(), seen) {
            self.seen.lock().unwrap().insert(name.into(), seen);
        }
        Ok(())
    }

    async fn call(&self, step: &Value) -> Result<Given<F::Value>, Error> {
        let key = || match step["key64"].as_str() {
            Some(text) => Key::from(STANDARD.decode(text).expect("base64")),
            None => Key::from(step["key"].as_str().expect("a key")),
        };
        let seen = self.named(&step["replaces"]);
        let bucket = &self.bucket;
        let entry = match step["call"].as_str().expect("a call") {
            "get" => reading!(bucket.get(key()), step).await?,
            call @ ("put" | "create") => {
                let value = step.get("value64").unwrap_or(&step["value"]);
                let value = given::<F>(value)?;
                let value = std::borrow::Borrow::borrow(&value);
                let is_put = call == "put";
                let put =
                    if is_put { bucket.put(key(), value) } else { bucket.create(key(), value) };
                let mut put = conditional!(with_options!(put, step), step, seen);
                if let Some(ttl) = ttl(&step["options"]["ttl"]) {
                    put = put.ttl(ttl);
                }
                if let Some(context) = step["options"]["context"].as_str() {
                    put = put.context(context);
                }
                bucket.read(described!(put, step).await?)?
            }
            "touch" => {
                let ttl = ttl(&step["ttl"]).expect("a ttl");
                let touch = with_options!(bucket.touch(key(), ttl), step);
                return Ok(Given::Other(replacing!(touch, seen).await?.into()));
            }
            "delete" => {
                conditional!(with_options!(bucket.delete(key()), step), step, seen).await?;
                return Ok(Given::Other(Value::Null));
            }
            "wait" => {
                let Some(Seen::Read(known)) = self.named(&step["entry"]) else {
                    panic!("no entry")
                };
                let time = duration(&step["seconds"]).expect("seconds");
                with_options!(bucket.wait(&known, time), step).await?.unwrap_or(known)
            }
            "edit" | "increment" => return self.edit(step, key(), seen).await.map(Given::Other),
            call if call.starts_with("find") => return self.find(step).await.map(Given::Other),
            "changes" => return self.changes(step).await.map(Given::Other),
            "update" => {
                let change = |value: &mut Option<F::Value>| F::change(value, &step["change"]);
                with_options!(bucket.update(key(), change), step).await?
            }
            _ => return self.call_with_many(step).await.map(Given::Other),
        };
        Ok(Given::Entry(entry))
    }

    async fn edit(
        &self,
        step: &Value,
        key: Key,
        seen: Option<Seen<F::Value>>,
    ) -> Result<Value, Error> {
        let ttl = ttl(&step["options"]["ttl"]);
        if let Some(edit) = step.get("edit") {
            let mut edit = self.bucket.edit(key, edit);
            if let Some(ttl) = ttl {
                edit = edit.ttl(ttl);
            }
            return Ok(json!(conditional!(with_options!(edit, step), step, seen).await?));
        }
        let mut increment = self.bucket.increment(key, &text(&step["path"]), amount(step)?);
        if let Some(ttl) = ttl {
            increment = increment.ttl(ttl);
        }
        Ok(conditional!(with_options!(increment, step), step, seen).await?.into())
    }

    async fn call_with_many(&self, step: &Value) -> Result<Value, Error> {
        let bucket = &self.bucket;
        let keys = || texts(&step["keys"]);
        let prefix = step["prefix"].as_str().unwrap_or_default();
        Ok(match step["call"].as_str().expect("a call") {
            "get_many" => {
                let entries = reading!(bucket.get_many(keys()), step).await?;
                entries.iter().map(|entry| view_entry(bucket, entry)).collect()
            }
            "delete_many" => {
                with_options!(bucket.delete_many(keys()), step).await?;
                Value::Null
            }
            "clear" => with_options!(bucket.clear(), step).await.map(Value::from)?,
            "drop" => bucket.drop().await.map(Value::from)?,
            "put_many" => {
                let items = step["items"].as_array().expect("a list").iter();
                let items = items.map(|item| Ok((text(&item[0]), given::<F>(&item[1])?)));
                let items = items.collect::<Result<Vec<_>, Error>>()?;
                with_options!(bucket.put_many(items), step).await?;
                Value::Null
            }
            "list" => {
                let mut list = reading!(bucket.list(prefix), step);
                let mut entries = Vec::new();
                while let Some(entry) = list.next().await? {
                    entries.push(self.view_listed(&entry));
                }
                entries.into()
            }
            "keys" => self.keys(step).await?.into(),
            "count" => reading!(bucket.count(prefix), step).await?.into(),
            "page" => {
                let cursor = step["cursor"].as_str().map(str::to_owned);
                let mut page = reading!(bucket.page(prefix).cursor(cursor), step);
                if let Some(limit) = step["limit"].as_u64() {
                    page = page.limit(usize::try_from(limit).expect("a number of keys"));
                }
                self.view_page(page.await?)?
            }
            "token" => bucket.token(text(&step["key"]))?.into(),
            "resume" => {
                bucket.resume(text(&step["key"]), &text(&step["token"])).map(Value::from)?
            }
            "configure" => bucket.configure(&step["json"]).await?.json()?,
            "atomic" => {
                let entries = with_options!(self.atomic(&step["operations"])?, step).await?;
                entries.iter().map(|entry| view_entry(bucket, entry)).collect()
            }
            "request" => {
                let method = step["method"].as_str().expect("a method");
                let mut request = self.client.request(method, text(&step["path"]));
                if let Some(body) = step.get("json") {
                    request = request.json(body);
                }
                for (name, value) in step["headers"].as_object().into_iter().flatten() {
                    request = request.header(name, &text(value));
                }
                if let Some(timeout) = duration(&step["options"]["timeout"]) {
                    request = request.timeout(timeout);
                }
                request.await?.json()?
            }
            other => panic!("there is no call {other}"),
        })
    }

    async fn keys(&self, step: &Value) -> Result<Vec<String>, Error> {
        let prefix = step["prefix"].as_str().unwrap_or_default();
        let mut keys = reading!(self.bucket.keys(prefix), step);
        let mut all = Vec::new();
        while let Some(key) = keys.next().await? {
            all.push(key.to_string());
        }
        Ok(all)
    }

    async fn find(&self, step: &Value) -> Result<Value, Error> {
        let index = text(&step["index"]);
        let mut all = Vec::new();
        if step["call"] == "find_page" {
            let cursor = step["cursor"].as_str().map(str::to_owned);
            let mut page = with_conditions!(self.bucket.find_page(&index).cursor(cursor), step);
            if let Some(limit) = step["limit"].as_u64() {
                page = page.limit(usize::try_from(limit).expect("a number of keys"));
            }
            return self.view_page(page.await?);
        }
        if step["call"] == "find_one" {
            let first = with_conditions!(self.bucket.find_one(&index), step).await?;
            return Ok(first.map(|entry| self.view_listed(&entry)).into());
        }
        if step["call"] == "find_count" {
            return Ok(with_conditions!(self.bucket.find_count(&index), step).await?.into());
        }
        if step["call"] == "find_keys" {
            let mut keys = with_conditions!(self.bucket.find_keys(&index), step);
            while let Some(key) = keys.next().await? {
                all.push(Value::from(key.to_string()));
            }
        } else {
            let mut entries = with_conditions!(self.bucket.find(&index), step);
            while let Some(entry) = entries.next().await? {
                all.push(self.view_listed(&entry));
            }
        }
        Ok(all.into())
    }

    async fn changes(&self, step: &Value) -> Result<Value, Error> {
        let mut changes = self.bucket.changes(step["prefix"].as_str().unwrap_or_default());
        match step["since"].as_str() {
            Some("last") => changes = changes.since(self.position.lock().unwrap().clone()),
            Some(since) => changes = changes.since(since),
            None => {}
        }
        let mut pages = Vec::new();
        for _ in 0..step["pages"].as_u64().expect("a number") {
            let page = changes.next().await?;
            self.position.lock().unwrap().clone_from(&page.next);
            let entries = page.entries.into_iter().map(|it| Ok(view_entry(&self.bucket, &it?)));
            let entries = entries.collect::<Result<Vec<_>, Error>>()?;
            pages.push(json!({
                "entries": entries, "next": page.next, "reset": page.reset, "caught_up": page.caught_up,
            }));
        }
        Ok(pages.into())
    }

    fn named(&self, name: &Value) -> Option<Seen<F::Value>> {
        self.seen.lock().unwrap().get(name.as_str()?).cloned()
    }

    fn atomic(&self, operations: &Value) -> Result<Atomic<F>, Error> {
        let mut batch = self.bucket.atomic();
        for operation in operations.as_array().expect("a list") {
            let key = || text(&operation["key"]);
            let value = || given::<F>(&operation["value"]);
            batch = match (text(&operation["call"]).as_str(), self.named(&operation["entry"])) {
                ("put", _) => batch.put(key(), std::borrow::Borrow::borrow(&value()?)),
                ("create", _) => batch.create(key(), std::borrow::Borrow::borrow(&value()?)),
                ("edit", _) => batch.edit(key(), &operation["edit"]),
                ("increment", _) => {
                    batch.increment(key(), &text(&operation["path"]), amount(operation)?)
                }
                ("delete", _) => batch.delete(key()),
                ("get", _) => batch.get(key()),
                ("check", Some(Seen::Read(entry))) => batch.check(&entry),
                (other, _) => panic!("there is no operation {other}"),
            };
            batch = conditional!(
                described!(batch, operation),
                operation,
                self.named(&operation["replaces"])
            );
            if let Some(ttl) = ttl(&operation["options"]["ttl"]) {
                batch = batch.ttl(ttl);
            }
        }
        Ok(batch)
    }

    fn view_page(&self, page: Page<F::Value>) -> Result<Value, Error> {
        let entries = page.entries.into_iter().collect::<Result<Vec<_>, _>>()?;
        let entries: Vec<_> = entries.iter().map(|one| self.view_listed(one)).collect();
        Ok(json!({"entries": entries, "next": page.next}))
    }

    fn view_listed(&self, entry: &Entry<F::Value>) -> Value {
        let siblings = self.bucket.siblings(entry).expect("readable");
        let value = F::view(&entry.value);
        json!({
            "key": entry.key.to_string(), "key64": STANDARD.encode(&entry.key), "value": value,
            "exists": entry.exists, "version": entry.version, "modified": entry.modified(),
            "content_type": entry.content_type(), "meta": entry.meta(),
            "siblings": siblings.iter().map(F::view).collect::<Vec<_>>(),
        })
    }
}

/// Converts a step's value. Returns an error for a value that would not compile in Rust.
fn given<F: Held>(value: &Value) -> Result<F::Value, Error> {
    F::given(value).ok_or_else(|| Error::Invalid("the compiler refuses such a value".into()))
}

fn amount(step: &Value) -> Result<i64, Error> {
    let by = step.get("by").map_or(Some(1), Value::as_i64);
    by.ok_or_else(|| Error::Invalid("the compiler refuses such an amount".into()))
}

fn text(value: &Value) -> String {
    value.as_str().expect("a text").into()
}

fn texts(list: &Value) -> Vec<String> {
    list.as_array().expect("a list").iter().map(text).collect()
}
