//! `import` of tables as people save them, and `export --format csv` for spreadsheets.

mod doubts;

use std::collections::BTreeMap;
use std::fs;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::process::run;

/// A node, and the number of buckets that were imported into it.
struct Importer {
    cluster: Cluster,
    buckets: usize,
}

/// The result of an import into a new bucket.
#[derive(Debug)]
struct Imported {
    bucket: String,
    stderr: String,
    /// The entries of the bucket's JSON export, by their keys.
    entries: BTreeMap<String, Value>,
}

impl Importer {
    async fn start() -> Self {
        Self { cluster: Cluster::start(1).await, buckets: 0 }
    }

    /// Runs a command that has to end with this code. Returns its stdout and its stderr.
    async fn ends(&self, code: i32, arguments: &[&str]) -> (String, String) {
        let node = self.cluster.http(0).to_string();
        let output = run(&[arguments, &["--node", &node]].concat()).await;
        let [stdout, stderr] =
            [output.stdout, output.stderr].map(|it| String::from_utf8(it).expect("UTF-8"));
        assert_eq!(output.status.code(), Some(code), "{arguments:?}: {stderr}");
        (stdout, stderr)
    }

    async fn import(&mut self, code: i32, file: impl AsRef<[u8]>, options: &[&str]) -> Imported {
        self.buckets += 1;
        let bucket = format!("b{}", self.buckets);
        let path = self.cluster.folder().join(format!("{bucket}.file"));
        fs::write(&path, file).expect("written");
        let import = ["import", &bucket, path.to_str().expect("UTF-8")];
        let (_, stderr) = self.ends(code, &[&import, options].concat()).await;
        let (all, _) = self.ends(0, &["export", &bucket, "--format", "json"]).await;
        let all: Vec<Value> = serde_json::from_str(&all).expect("JSON");
        let key = |it: &Value| it["key"].as_str().or(it["key64"].as_str()).expect("a key").into();
        Imported {
            bucket,
            stderr,
            entries: all.into_iter().map(|it| (key(&it), lasting(it))).collect(),
        }
    }
}

/// An entry without the dates that an import changes.
fn lasting(mut entry: Value) -> Value {
    let fields = entry.as_object_mut().expect("an object");
    fields.remove("modified");
    fields.entry("expires").and_modify(|date| *date = true.into());
    if let Some(Value::Array(versions)) = fields.get_mut("versions") {
        *versions = versions.drain(..).map(lasting).collect();
        versions.sort_by_key(Value::to_string);
    }
    entry
}

impl Imported {
    fn keys(&self) -> String {
        self.entries.keys().cloned().collect::<Vec<_>>().join("|")
    }

    fn row(&self, key: &str) -> &Value {
        &self.entries[key]["json"]
    }

    #[track_caller]
    fn assert_says(&self, text: &str) {
        assert!(self.stderr.contains(text), "{text:?} is not in {}", self.stderr);
    }
}

const BY_ID: &[&str] = &["--key", "id"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unnamed_first_column_is_stored() {
    let mut node = Importer::start().await;
    for table in [
        ",id,name\n1,7,Ada\n2,8,Bo\n",
        "\"\",\"id\",\"name\"\n\"1\",7,\"Ada\"\n\"2\",8,\"Bo\"\n",
        "\"\";\"id\";\"name\"\n\"1\";7;\"Ada\"\n\"2\";8;\"Bo\"\n",
    ] {
        let imported = node.import(0, table, BY_ID).await;
        assert_eq!(imported.row("8"), &json!({"": "2", "id": "8", "name": "Bo"}), "{table}");
    }
    let named = node.import(0, ",mpg\nValiant,18.1\n", &["--key", ""]).await;
    assert_eq!(named.row("Valiant"), &json!({"": "Valiant", "mpg": "18.1"}));
    assert_eq!(node.import(0, ",mpg\n0,18.1\n", &["--key", ""]).await.keys(), "0");
    assert_eq!(node.import(0, ",id\n,7\n", BY_ID).await.row("7"), &json!({"id": "7"}));
    for (code, table, cause) in [
        (2, ",ident,name\n0,7,Ada\n", "there are ident, name"),
        (1, ",,id\na,b,7\n", "line 2: \"a\" stands in a column without a name"),
        (1, "\"id\"\t\"name\"\n\"1\"\t7\t\"Ada\"\n", "col.names = NA"),
        (1, "\"id\" \"name\"\n\"1\" 7 \"Ada\"\n", "separated by spaces"),
    ] {
        let refused = node.import(code, table, BY_ID).await;
        refused.assert_says(cause);
        assert_eq!(refused.keys(), "");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cell_formats_keep_codes_whole_and_leave_amounts_as_numbers() {
    let mut node = Importer::start().await;
    let orders = node
        .import(
            0,
            include_bytes!("../fixtures/orders.xlsx"),
            &["--key", "id", "--skip-footer", "1"],
        )
        .await;
    assert_eq!(orders.keys(), "0007|12345");
    let first = json!({"": "0", "id": "0007", "zip": "00501", "invoice": "INV-12", "price": "1234.5", "share": "0.25", "count": "1200"});
    let second = json!({"": "1", "id": "12345", "zip": "10115", "invoice": "INV-13", "price": "12", "share": "0.125", "count": "3"});
    assert_eq!((orders.row("0007"), orders.row("12345")), (&first, &second));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn named_columns_are_stored_as_numbers_or_booleans() {
    let mut node = Importer::start().await;
    let typed = [
        "--key",
        "id",
        "--number",
        "N",
        "--number",
        "price",
        "--boolean",
        "open",
        "--plain-numbers",
    ];
    for table in [
        "id,n,price,open\n1,\"1,200\",$9.50,TRUE\n2,123456789012345678901,,no\n",
        "id;n;price;open\r\n1;1.200;9,50 €;WAHR\r\n2;123456789012345678901; ;0\r\n",
    ] {
        let imported = node.import(0, table, &typed).await;
        for (key, json) in [
            ("1", r#"{"id":"1","n":1200,"open":true,"price":9.50}"#),
            ("2", r#"{"id":"2","n":123456789012345678901,"open":false,"price":null}"#),
        ] {
            assert_eq!(node.ends(0, &["get", &imported.bucket, key]).await.0.trim(), json);
        }
    }
    let workbook = include_bytes!("../fixtures/people.xlsx");
    let people = node
        .import(
            0,
            workbook,
            &["--key", "id", "--number", "balance", "--boolean", "active", "--spaces", "trim"],
        )
        .await;
    assert_eq!(
        (&people.row("1")["Balance"], &people.row("1")["Active"]),
        (&json!(0.3), &json!(true))
    );
    let comma = ["--key", "id", "--number", "n", "--decimal-mark", "comma"];
    assert_eq!(node.import(0, "id;n\n1;1.234\n", &comma).await.row("1")["n"], 1_234);
    assert_eq!(node.import(0, "id,n\n1,1.234\n", &comma[..4]).await.row("1")["n"], 1.234);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cell_of_another_type_stops_the_import_before_its_first_write() {
    let mut node = Importer::start().await;
    for (code, file, flags, why) in [
        (1, "id,n\n1,5\n2,n/a\n", "--number n", r#"line 3: column "n": "n/a" is not a number"#),
        (1, "id,n\n1,5\n2,01067\n", "--number n", "leading zero"),
        (1, "id;n\n1;5\n2;1.234\n", "--number n", "can be 1.234 or 1234"),
        (1, "id,n\n1,5\n2,\"1,234\"\n", "--number n", "can be 1234 or 1.234"),
        (1, "id;n\n1;5,5\n2;1.5\n", "--number n", "with a decimal comma"),
        (1, "id,n\n1,$5\n2,€5\n", "--number n --plain-numbers", "another cell has $"),
        (1, "id,n\n1,yes\n2,maybe\n", "--boolean n", "is not a boolean"),
        (2, "id,n\n1,5\n", "--number m", r#"no column "m"; there are id, n"#),
        (2, "id,n\n1,1\n", "--number n --boolean N", "both"),
        (2, r#"{"id": "1", "n": "5"}"#, "--number n", "are for tables"),
    ] {
        let options = Vec::from_iter(BY_ID.iter().copied().chain(flags.split(' ')));
        let refused = node.import(code, file, &options).await;
        refused.assert_says(why);
        assert_eq!(refused.keys(), "", "{file}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_does_not_continue_with_options_that_store_something_else() {
    let node = Importer::start().await;
    node.ends(0, &["bucket", "set", "b", "--exact", "true"]).await;
    node.ends(0, &["index", "create", "b", "i", "/n", "--unique"]).await;
    // The last row is a duplicate, which interrupts the import. It never fits into the first batch.
    let rows: String = (0..=1_000).map(|row| format!("{row:04},{}\n", row % 1_000)).collect();
    let path = node.cluster.folder().join("table.csv");
    fs::write(&path, format!("id,n\n{rows}")).expect("written");
    let import = ["import", "b", path.to_str().expect("UTF-8"), "--key", "id", "--jobs", "1"];
    for (code, flags, text) in [
        (1, &["--number", "n"][..], "not-unique"),
        (2, &[], "had --key id --number n:"),
        (2, &["--number", "n", "--pad", "id=6"], "had --key id"),
        (2, &["--number", "n", "--skip-footer", "1"], "had --key id"),
        (2, &["--number", "n", "--duplicates", "first"], "had --key id"),
        (1, &["--number", "n"], "continuing after"),
        (1, &["--fresh"], "not-unique"),
    ] {
        let stderr = node.ends(code, &[&import, flags].concat()).await.1;
        assert!(stderr.contains(text), "{flags:?}: {stderr}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_error_for_nan_names_it_in_every_form_of_json() {
    let mut node = Importer::start().await;
    let good = "{\"key\": \"a\", \"json\": 1}";
    for word in ["NaN", "Infinity", "-Infinity", "nan", "None"] {
        let bad = format!("{{\"key\": \"NaN\", \"json\": [1,{word}]}}");
        for (file, options) in [
            (format!("\n{bad}\n"), &[][..]),
            (format!("{good}\n{bad}\n"), &[]),
            (format!("{good}\n{bad}\n"), &["--key", "key"]),
            (format!("[{good},\n{bad}]"), &["--key", "key"]),
        ] {
            let refused = node.import(1, file, options).await;
            refused.assert_says("line 2: ");
            refused.assert_says(&format!(" {word} is not valid JSON: write null"));
        }
    }
}

fn lines_of(texts: &[&str]) -> String {
    let lines = texts.iter().enumerate().map(|(at, text)| {
        format!(
            "{}\n{}\n",
            json!({"key": format!("k{at}"), "text": text}),
            json!({"key": text, "text": "v"})
        )
    });
    lines.collect()
}

fn cells_of(table: &str) -> Vec<String> {
    let rows = csv::Reader::from_reader(table.as_bytes()).into_records();
    rows.flat_map(|row| row.expect("a row").iter().map(str::to_owned).collect::<Vec<_>>()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_csv_export_escapes_only_formulas_and_counts_them() {
    let mut node = Importer::start().await;
    let formulas = ["=1+1", "-1+2", "@SUM(1,2)", "+A1", "\t=1", "\r=1", "+1-555-0100"];
    let harmless = ["-5", "+1.5e3", "+49 30 123456", "+1 (555) 123-4567", "-", "'=1", "a;=1"];
    let bucket = node.import(0, lines_of(&[formulas, harmless].concat()), &[]).await.bucket;
    let (table, said) = node.ends(0, &["export", &bucket, "--format", "csv"]).await;
    assert!(said.contains("escaped 14 cells"), "{said}");
    assert!(table.contains("\"a;=1\""), "{table}");
    let (raw, said) = node.ends(0, &["export", &bucket, "--format", "csv", "--raw"]).await;
    assert!(!said.contains("escaped") && !raw.contains("escaped"), "{said}{raw}");
    let count = |table: &str, cell: &str| cells_of(table).iter().filter(|it| *it == cell).count();
    for cell in formulas {
        let counts = [count(&table, cell), count(&table, &format!("'{cell}")), count(&raw, cell)];
        assert_eq!(counts, [0, 2, 2], "{cell:?}");
    }
    for cell in harmless {
        assert_eq!([count(&table, cell), count(&raw, cell)], [2, 2], "{cell:?}");
    }
    node.ends(2, &["export", &bucket, "--raw"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_csv_export_is_imported_with_the_same_values() {
    let mut node = Importer::start().await;
    let controls = "\u{1}".repeat(1_000);
    let texts = [
        "=1",
        "'=1",
        "''=1",
        "'",
        " a ",
        "\t",
        "\r",
        "a\r\n\n",
        " \"a\" ",
        "\u{feff}ü",
        "Total",
        &controls,
    ];
    let mut lines = lines_of(&texts);
    for entry in [
        json!({"key": "=a", "text": "'=b"}),
        json!({"key": "'c", "text": "=d", "content_type": "@text"}),
        json!({"key64": "-_8", "value": STANDARD.encode([0xfb, 0xff, 0]), "content_type": "image/png"}),
        json!({"key": "empty", "value": ""}),
        json!({"key": "json", "text": " {\"n\": 1.50}\n", "content_type": "application/json"}),
        json!({"key": "expiring", "text": "soon", "expires": "2034-01-01T00:00:00Z"}),
        json!({"key": "siblings", "versions": [{"text": "=1"}, {"text": "two"}, {"value": "/w=="}]}),
    ] {
        lines += &format!("{entry}\n");
    }
    let source = node.import(0, lines, &[]).await;
    for options in [&[][..], &["--raw"]] {
        let export = [&["export", &source.bucket, "--format", "csv"], options].concat();
        let (table, _) = node.ends(0, &export).await;
        let copy = node.import(0, &table, &[]).await;
        assert_eq!(copy.entries, source.entries, "{options:?}");
        assert_eq!(copy.stderr.lines().count(), 1, "{}", copy.stderr);
        let (json, _) = node.ends(0, &["get", &copy.bucket, "json"]).await;
        assert_eq!(json, " {\"n\": 1.50}\n");
    }

    let head = "key,value,content_type,modified,expires,base64\n";
    let saved = format!("\u{feff}{head}a,'=1,,,,escaped\r\n,,,,,\r\n").replace(',', ";");
    assert_eq!(node.import(0, saved, &[]).await.entries["a"]["text"], "=1");
    node.import(1, format!("{head}a,cut of"), &[]).await.assert_says("line 2: it has 2 cells");
    let described = node.import(0, r#"{"key":"a","text":"","meta":{"b":"c"}}"#, &[]).await;
    let (_, said) = node.ends(0, &["export", &described.bucket, "--format", "csv"]).await;
    assert!(said.contains("left out the metadata or content encoding of 1 value"), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_json_of_etcdctl_is_imported_under_its_decoded_keys() {
    let mut node = Importer::start().await;
    let keys = [
        json!({"key": "L3dlYi9wb3J0", "create_revision": 2, "mod_revision": 2, "version": 1, "value": "ODA4MA=="}),
        json!({"key": "/w==", "create_revision": 3, "mod_revision": 3, "version": 1, "lease": 7}),
    ];
    let response = |keys: &[Value]| {
        let header = json!({"cluster_id": 1, "member_id": 2, "revision": 3, "raft_term": 2});
        json!({"header": header, "kvs": keys, "count": keys.len()}).to_string()
    };
    for file in [response(&keys), format!("{}\n{}\n", keys[0], keys[1])] {
        let imported = node.import(0, file, &[]).await;
        assert_eq!(imported.keys(), "/web/port|_w");
        assert_eq!(imported.entries["/web/port"]["text"], "8080");
    }
    node.import(2, response(&keys), &["--key", "key"]).await.assert_says("leave out --key");
    node.import(1, response(&keys[1..]), &[]).await.assert_says("--keys-only");
    let page = response(&keys[..1]).replace(r#""count":1"#, r#""count":3"#);
    node.import(1, &page, &[]).await.assert_says("lacks 2 keys");
    assert_eq!(node.import(0, page + &response(&keys), &[]).await.keys(), "/web/port|_w");
}
