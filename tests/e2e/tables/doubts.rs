//! `import` stores every row as it is written, or stores nothing and names the option that settles its doubt.

use serde_json::json;

use super::{BY_ID, Imported, Importer};
use crate::shell::NodeShell;

impl Importer {
    /// Imports with `--key id` and further flags.
    async fn takes(&mut self, file: impl AsRef<[u8]>, flags: &str) -> Imported {
        self.import(0, file, &by_id(flags)).await
    }

    /// Expects an error with all these texts, and an empty bucket.
    async fn refuses(&mut self, file: impl AsRef<[u8]>, flags: &str, texts: &[&str]) {
        let refused = self.import(1, file, &by_id(flags)).await;
        assert_eq!(refused.keys(), "", "{}", refused.stderr);
        for text in texts {
            refused.assert_says(text);
        }
    }

    /// Sets a property of the bucket that the next import fills.
    async fn prepare(&self, property: &str, value: &str) {
        self.ends(0, &["bucket", "set", &format!("b{}", self.buckets + 1), property, value]).await;
    }
}

fn by_id(flags: &str) -> Vec<&str> {
    BY_ID.iter().copied().chain(flags.split_whitespace()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn different_rows_with_one_key_need_a_choice() {
    let mut node = Importer::start().await;
    let between: String = (0..1_500).map(|row| format!("k{row},milk\n")).collect();
    let table = format!("id,item\nada,tea\n{between}ada,cake\n");
    node.refuses(&table, "", &["line 2 and line 1503", "\"ada\"", "--duplicates"]).await;
    for (flags, item) in [("first", "tea"), ("last", "cake"), ("last --only-missing", "cake")] {
        let imported = node.takes(&table, &format!("--duplicates {flags}")).await;
        assert_eq!(imported.row("ada")["item"], item, "{flags}");
        imported.assert_says("imported 1501 entries; left out 1 duplicate");
    }
    assert_eq!(node.takes("id,item\nada,tea\nada,tea\n", "").await.keys(), "ada");
    node.refuses(r#"[{"id":1,"n":1},{"id":"1"}]"#, "", &["object 1", "object 2"]).await;
    node.refuses("id,n\n1,5\n\u{feff}id,n\n2,6\n", "", &["line 3: it repeats the header"]).await;

    let live = json!({"key": "k", "text": "live"});
    let expired = json!({"key": "k", "text": "old", "expires": "2020-01-01T00:00:00Z"});
    for lines in [format!("{live}\n{expired}\n"), format!("{expired}\n{live}\n")] {
        assert_eq!(node.import(0, lines, &[]).await.entries["k"]["text"], "live");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joined_and_cut_exports_from_stdin_are_checked_before_the_first_write() {
    let shell = NodeShell::start().await;
    shell
        .ok("starling put b k one; starling export b 1; starling put b k one; starling export b 2")
        .await;
    shell.ok("starling put b k two; starling export b 3; starling export b 4 --format csv").await;
    for (input, cause) in [
        ("cat 1 3", "--duplicates"),
        ("head -n 1 1", "--partial"),
        ("head -c -1 4", "--partial"),
        ("head -c 30 1", "cut off"),
        ("gzip <1 | head -c -4", "cut off"),
        ("true", "stdin is empty"),
        ("gzip </dev/null", "the file is empty"),
    ] {
        let refused = shell.fails(&format!("{input} | starling import copy")).await;
        assert!(refused.contains(cause), "{input}: {refused}");
        assert_eq!(shell.ok("starling list copy").await, "", "{input}");
    }
    for (import, value) in [
        ("cat 1 2 | starling import copy", "one"),
        ("cat 1 3 | starling import copy --duplicates last", "two"),
        ("head -n 1 1 | starling import copy --partial", "one"),
    ] {
        shell.ok(import).await;
        assert_eq!(shell.ok("starling get copy k").await.trim(), value, "{import}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_that_is_cut_off_is_refused() {
    let mut node = Importer::start().await;
    let start = "id,name,city\n1,Ada,London\n";
    node.refuses(format!("{start}2,Al"), "", &["line 3", "2 of 3 cells", "--partial"]).await;
    node.refuses(format!("{start}2,Alan,\"Wil"), "", &["line 3", "cut off"]).await;
    assert_eq!(node.takes(format!("{start}2,Alan,Wilmslow"), "").await.keys(), "1|2");
    let partial = node.takes(format!("{start}2,Al"), "--partial").await;
    assert_eq!(partial.row("2"), &json!({"id": "2", "name": "Al"}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn last_rows_that_may_be_totals_or_notes_need_skip_footer() {
    let mut node = Importer::start().await;
    let ids = "id,name,n\n1,Ada,1.5\n2,Bo,2\n";
    let names = "id,city,n\nAda,Rome,1.5\nBo,Oslo,2\n";
    for (table, footer, rows) in [
        (ids, "Total,,3.5", 1),
        (ids, "Summe:,,\n\n* estimated\nSource: the shop", 3),
        (ids, ",Total,3.5", 1),
        (ids, "3,Total,3.5", 1),
        (ids, ",,3.5", 1),
        (ids, "(2 rows)", 1),
        (ids, "Exported on 2026-12-19,,", 1),
        (ids, "\nExported by,Ada", 1),
        (names, "Grand total,,$3.50", 1),
        (names, "Total sales,all,3.5", 1),
        (names, "Total,,3.5\nChecked,Rome,1", 2),
        ("id;n\nAda;1.000,5\nBo;2\n", "Gesamt;1.002,5", 1),
        (names, ",,\nAll amounts in euros,,", 1),
    ] {
        let file = format!("{table}{footer}\n");
        let skipping = format!("--skip-footer {rows}");
        node.refuses(&file, "", &[&skipping]).await;
        assert_eq!(node.takes(&file, &skipping).await.entries.len(), 2, "{footer}");
    }
    let shares = "id,price\nSHEL1,28.10\nBP2,4.70\nTOTAL,61.20\n";
    node.refuses(shares, "", &["line 4", "--skip-footer 0"]).await;
    assert_eq!(node.takes(shares, "--skip-footer 0").await.keys(), "BP2|SHEL1|TOTAL");
    node.import(2, shares, &by_id("--skip-footer 4")).await.assert_says("has only 3 rows");
    node.import(2, "{\"id\":1}", &by_id("--skip-footer 1")).await.assert_says("is for tables");
    for table in [
        "id,n\n1,5\n2,6\n3,\n",
        "id,n\n1,5\n2,6\n\n3,7\n",
        "id,a,b\n1,5,5\n2,6,6\n\n3,7,\n",
        "id\nAda\nBo\nMary Ann\n",
        "id,n\ncount-1,5\ncount-2,6\ncount-3,7\n",
        "id,name,grade\n1,Ada,good\n2,Bo,poor\n3,Cy,average\n",
    ] {
        assert_eq!(node.takes(table, "").await.entries.len(), 3, "{table}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn spaces_are_stored_unless_they_surround_a_key_or_a_name() {
    let mut node = Importer::start().await;
    let kept = node.takes("id,a,b\n1,\" se cret \", x\n", "").await;
    assert_eq!(kept.row("1"), &json!({"id": "1", "a": " se cret ", "b": " x"}));
    node.refuses("id,a\n1 ,x\n", "", &["line 2", "--spaces"]).await;
    let padded = "id, a\n1 , x\n";
    node.refuses(padded, "", &["\" a\"", "--spaces"]).await;
    assert_eq!(node.takes(padded, "--spaces trim").await.row("1"), &json!({"id": "1", "a": "x"}));
    assert_eq!(
        node.takes(padded, "--spaces keep").await.row("1 "),
        &json!({"id": "1 ", " a": " x"})
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn numbers_lose_currencies_and_unknown_formats_only_with_plain_numbers() {
    let mut node = Importer::start().await;
    for (file, flags, cause) in [
        (&b"id,price\na,$5\n"[..], "--number price", "would lose its $"),
        (include_bytes!("../../fixtures/currencies.xlsx"), "", "with \"$\" and with \"€\""),
        (include_bytes!("../../fixtures/pandas.ods"), "", "save the workbook as .xlsx"),
    ] {
        node.refuses(file, flags, &[cause, "--plain-numbers"]).await;
        assert_ne!(node.takes(file, &format!("{flags} --plain-numbers")).await.keys(), "");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_formula_without_a_saved_result_is_refused() {
    let mut node = Importer::start().await;
    let workbook = include_bytes!("../../fixtures/formula.xlsx");
    node.refuses(workbook, "", &["row 3: the formula =B3*2 has no saved result"]).await;
    assert_eq!(node.takes(workbook, "--skip-footer 1").await.row("a")["double"], "");
    let with_zeros = include_bytes!("../../fixtures/uncomputed.xlsx");
    node.refuses(with_zeros, "", &["row 2: the formula =B2*1.19 has no saved result"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_part_of_a_merged_cell_gets_its_value() {
    let mut node = Importer::start().await;
    let imported = node.takes(include_bytes!("../../fixtures/merged.xlsx"), "--number price").await;
    let prices = ["a-s", "a-m", "1.10"].map(|key| imported.row(key)["price"].clone());
    assert_eq!(json!(prices), json!([9.9, 9.9, 12.5]));
    assert_eq!(imported.row("1.10")["feb"], "sold out");
    let unreported = include_bytes!("../../fixtures/merged.ods");
    node.refuses(unreported, "", &["merged cells", "--plain-numbers"]).await;
    assert_eq!(node.takes(unreported, "--plain-numbers").await.keys(), "a|b");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_short_last_cell_without_a_line_break_may_be_cut_off() {
    let mut node = Importer::start().await;
    let rows = String::from_iter(('a'..='t').map(|key| format!("{key},2026-01-01\n")));
    let start = format!("id,date\n{rows}");
    for cut in [format!("{start}z,2026-0"), format!("{start}z,")] {
        node.refuses(&cut, "", &["line 22", "may be cut off", "--partial"]).await;
        assert!(node.takes(&cut, "--partial").await.keys().ends_with("t|z"));
        assert!(node.takes(format!("{cut}\n"), "").await.keys().ends_with("t|z"));
    }
    for sound in [&format!("{start}z,2026-01-04"), "id,ok\nr,false\ns,false\nt,false\nz,true"] {
        assert!(node.takes(sound, "").await.keys().ends_with("t|z"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_loses_no_format_and_a_heading_is_no_key() {
    let mut node = Importer::start().await;
    let workbook = include_bytes!("../../fixtures/keys.xlsx");
    for sheet in ["phone", "suffix", "version"] {
        node.refuses(
            workbook,
            &format!("--sheet {sheet}"),
            &["row 2", "cell format", "--plain-numbers"],
        )
        .await;
    }
    assert_eq!(node.takes(workbook, "--sheet suffix --plain-numbers").await.keys(), "12");
    node.refuses(workbook, "--sheet heading", &["row 3", "as a heading is"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_advice_drops_good_rows_and_no_row_is_left_out_silently() {
    let mut node = Importer::start().await;
    let table = "id,n\na,1\n,2\nc,3\nd,4\n";
    let refused = node.import(1, table, &by_id("")).await;
    assert!(!refused.stderr.contains("--skip-footer"), "{}", refused.stderr);
    node.takes(table, "--skip-footer 3").await.assert_says("leaves out 3 rows");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_ids_and_bare_quotes_need_an_option() {
    let mut node = Importer::start().await;
    node.refuses("id,n\n4.00638E+12,1\n", "", &["4.00638E+12", "--keys-as-written"]).await;
    let titles = "id\ttitle\na\t\"Heroes\" by Bowie\n";
    node.refuses(titles, "", &["--escape unquoted"]).await;
    let imported = node.takes(titles, "--escape unquoted").await;
    assert_eq!(imported.row("a")["title"], "\"Heroes\" by Bowie");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_mistaken_format_stores_other_values() {
    let shell = NodeShell::start().await;
    shell.ok("starling put b k v").await;
    for format in ["ndjson", "json", "csv"] {
        let line = format!("starling export b --format {format} | starling import c --key key");
        assert!(shell.fails(&line).await.contains("leave out --key"), "{format}");
    }
    let plain = r#"starling import c <<<'{"key": "pin", "value": "1234"}'"#;
    assert!(shell.fails(plain).await.contains("read as base64"));
    assert_eq!(shell.ok("starling list c").await, "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_says_how_the_ttl_of_its_bucket_applies() {
    let shell = NodeShell::start().await;
    shell.ok("starling put b k v; starling bucket set c --ttl 1h").await;
    assert!(shell.ok("starling export b | starling import c 2>&1").await.contains("apply-ttl c"));
    let rows = "printf 'id,until\\na,\\nb,2034-01-01 10:00:00.000+0100\\n'";
    let told = shell.ok(&format!("{rows} | starling import c --key id --expires until 2>&1")).await;
    assert!(told.contains("expire in 1h"), "{told}");
    assert!(shell.ok("starling get c b --json").await.contains("2034-01-01T0"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_text_that_is_not_utf_8_needs_its_encoding() {
    let mut node = Importer::start().await;
    let table = b"id,name\n1,Gy\xf5r\n2,P\xe9cs\n";
    node.refuses(table, "", &["line 2", "--encoding"]).await;
    assert_eq!(node.takes(table, "--encoding windows-1250").await.row("1")["name"], "Győr");
    let wide: Vec<u8> = "id\nZoë\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    node.refuses(&wide, "", &["--encoding utf-16le"]).await;
    assert_eq!(node.takes(&wide, "--encoding utf-16le").await.keys(), "Zoë");
    assert_eq!(node.takes("id\n\u{fffd}\n", "").await.keys(), "\u{fffd}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_texts_of_cqlsh_and_dsbulk_come_back_unchanged() {
    let mut node = Importer::start().await;
    let texts = [r"C:\temp\new", "two\nlines\u{1}", r#""a", \b"#];
    let old = [r#""C:\\temp\\new""#, r#""two\nlines\x01""#, r#""\"a\", \\b""#];
    let new = [r"C:\\\\temp\\\\new", r"two\\nlines\\x01", r#""\"a\", \\\\b""#];
    let dsbulk = [r"C:\temp\new", "\"two\nlines\u{1}\"", r#""\"a\", \\b""#];
    let table = |[a, b, c]: [&str; 3]| format!("id,v\r\n0,{a}\r\n1,{b}\r\n2,{c}\r\n");
    for (cells, flags) in [
        (old, "--escape cqlsh"),
        (old, ""),
        (new, "--escape cqlsh"),
        (dsbulk, "--escape backslash"),
        (dsbulk, ""),
    ] {
        let imported = node.takes(table(cells), flags).await;
        assert_eq!(["0", "1", "2"].map(|key| &imported.row(key)["v"]), texts, "{cells:?} {flags}");
    }
    node.refuses(table(new), "", &["line 2", "--escape backslash or cqlsh-new"]).await;
    node.refuses(table(old), "--escape cqlsh-new", &["line 2", "does not fit"]).await;
    node.refuses(table(old) + "3,\"cut", "", &["line 5", "cut off"]).await;

    let either = concat!("id,v\n", r#"1,"a, C:\\temp""#, "\n");
    node.refuses(either, "--escape cqlsh", &["--escape cqlsh-new or cqlsh-old"]).await;
    for (escape, text) in
        [("cqlsh-old", r"a, C:\temp"), ("cqlsh-new", "a, C:\temp"), ("none", r"a, C:\\temp")]
    {
        assert_eq!(node.takes(either, &format!("--escape {escape}")).await.row("1")["v"], text);
    }
    for (cell, flags, text) in [
        (r"\\server\share", "--escape backslash", r"\\server\share"),
        (r"\\server\share", "", r"\\server\share"),
        (r#""C:\Users, D:\""#, "", r"C:\Users, D:\"),
        (r#""{""a"":""b\nc""}""#, "", r#"{"a":"b\nc"}"#),
        (r#"\"27\" screen"#, "--escape cqlsh", r#""27" screen"#),
    ] {
        assert_eq!(node.takes(format!("id,v\n1,{cell}\n"), flags).await.row("1")["v"], text);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn numbers_that_a_bucket_would_sort_wrongly_need_padding_or_consent() {
    let mut node = Importer::start().await;
    let table = "id,seq\n1,9\n1,10\n20,2.5\n";
    assert_eq!(node.takes(table, "--key seq").await.keys(), "1/10|1/9|20/2.5");
    node.prepare("--group-by", "/").await;
    node.refuses(table, "--key seq", &["9 and 10", "seq=2", "--keys-as-written"]).await;
    for (flags, keys) in
        [("--pad seq=3", "1/009|1/010|20/002.5"), ("--keys-as-written", "1/10|1/9|20/2.5")]
    {
        node.prepare("--group-by", "/").await;
        assert_eq!(node.takes(table, &format!("--key seq {flags}")).await.keys(), keys);
    }
    for (file, cause) in [("{\"id\":9}\n{\"id\":10}", "id=2"), ("id\n-1\n-2\n", "negative")] {
        node.prepare("--exact", "true").await;
        node.refuses(file, "", &[cause]).await;
    }
    node.prepare("--exact", "true").await;
    assert_eq!(node.takes("id\n9\n10\n1a\n", "").await.keys(), "10|1a|9");
    for (id, cause) in
        [("100", "more than the 2 digits"), ("-1", "negative"), ("a", "needs numbers")]
    {
        node.refuses(format!("id\n1\n{id}\n"), "--pad id=2", &["line 3", cause]).await;
    }
    node.import(2, table, &by_id("--pad seq=2")).await.assert_says("no --key");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ids_that_are_written_as_floats_need_a_choice() {
    let mut node = Importer::start().await;
    let table = "id\n1.0\n12.0\n";
    node.refuses(table, "", &["like 1.0", "id=0", "--keys-as-written"]).await;
    assert_eq!(node.takes(table, "--pad id=0").await.keys(), "1|12");
    assert_eq!(node.takes(table, "--keys-as-written").await.keys(), "1.0|12.0");
    assert_eq!(node.takes("id\n1.0\n1.1\n", "").await.keys(), "1.0|1.1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_column_or_field_gives_the_expiry_date() {
    let mut node = Importer::start().await;
    let table = "id,ttl\nlater,2019686400\npast,2020-01-01T00:00:00+01:00\nnever,\n";
    let items = [
        json!({"Item": {"id": {"S": "later"}, "ttl": {"N": "2019686400"}}}),
        json!({"Item": {"id": {"S": "past"}, "ttl": {"N": "1600000000"}}}),
        json!({"Item": {"id": {"S": "never"}}}),
    ];
    for file in [table.to_owned(), json!(items).to_string()] {
        let imported = node.takes(file, "--expires ttl").await;
        assert_eq!(imported.keys(), "later|never");
        assert!(imported.entries["never"]["expires"].is_null());
        let (shown, _) = node.ends(0, &["get", &imported.bucket, "later", "--json"]).await;
        assert!(
            shown.contains("2034-01-01T00:00") || shown.contains("2033-12-31T23:59"),
            "{shown}"
        );
    }
    for date in ["2019686400000", "3600", "0", "2030-01-01", "2030-01-01T00:00:00"] {
        node.refuses(format!("id,ttl\n1,{date}\n"), "--expires ttl", &["line 2", date]).await;
    }
    node.refuses(json!(items).to_string(), "--expires tll", &["no entry has a date"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_folder_of_a_dynamodb_export_is_imported_as_its_error_says() {
    let shell = NodeShell::start().await;
    shell.ok("mkdir data; gzip </dev/null >data/a.json.gz; cp data/a.json.gz data/c.json.gz").await;
    shell.ok(r#"echo '{"Item":{"pk":{"S":"ada"}}}' | gzip >data/b.json.gz"#).await;
    shell.ok("starling import b data/a.json.gz --key pk").await;
    let refused = shell.fails("starling import b data --key pk").await;
    assert!(refused.contains("cat data/*.json.gz | starling import"), "{refused}");
    shell.ok("cat data/*.json.gz | starling import b --key pk").await;
    assert_eq!(shell.ok("starling list b").await.trim(), "ada");
}
