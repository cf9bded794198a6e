use super::*;
use crate::Spaces;
use crate::place::Place;
use crate::source::Source;

/// Returns the line numbers, keys and values of a table, or the error.
fn read_all(table: &[u8], keys: &[&str]) -> Result<Vec<(u64, String, String)>, String> {
    let keys: Vec<String> = keys.iter().map(|key| (*key).to_owned()).collect();
    let read = || {
        let about = About { keys: &keys, spaces: Some(Spaces::Trim), ..About::default() };
        let table = Table::open(&Text::of(Source::copy_of(table)?, None)?, &about)?;
        let row = |found: anyhow::Result<crate::reading::FoundEntry>| {
            let found = found?;
            let Place::Line(line) = found.place else { panic!("{}", found.place) };
            let key = found.entry.key.clone();
            let json = found.entry.json.clone();
            Ok((line, key.expect("a key"), json.expect("an object")))
        };
        table.entries()?.map(row).collect::<anyhow::Result<_>>()
    };
    read().map_err(|error| format!("{error:#}"))
}

fn read(table: &str) -> Result<Vec<(u64, String, String)>, String> {
    read_all(table.as_bytes(), &["id"])
}

fn lines(table: &str) -> Vec<u64> {
    read(table).expect(table).into_iter().map(|(line, ..)| line).collect()
}

fn values(table: &str) -> Vec<String> {
    read(table).expect(table).into_iter().map(|(.., value)| value).collect()
}

#[test]
fn a_table_is_the_same_in_every_form_that_spreadsheets_save() {
    let expected = [r#"{"id":"1","name":"Zoë, A."}"#, r#"{"id":"2","name":""}"#];
    let rows = ["id;name", "1;\"Zoë, A.\"", "2;", ";", ""];
    for (separator, line_end, begin) in [
        (",", "\n", ""),
        (";", "\r\n", ""),
        (";", "\r", ""),
        ("\t", "\r\n", ""),
        ("|", "\r\n", "sep=|\r\n"),
        (";", "\n", "Customers, December 2026;\n\n"),
        (";", "\n", "\u{feff}\u{feff}"),
    ] {
        let table = begin.to_owned() + &rows.map(|row| row.replace(';', separator)).join(line_end);
        assert_eq!(values(&table), expected, "{table}");
    }
}

#[test]
fn column_names_are_found_in_any_case_and_below_a_title() {
    for (table, line) in [
        ("id , name\n1,Ada\n", 2),
        (" ID ,name\n1,Ada\n", 2),
        ("Id,id\n2,1\n", 2),
        ("Customers, December 2026\n\nid;name\n1;Ada\n", 4),
        (";Person\nid;name\n1;Ada\n", 3),
    ] {
        let rows = read(table).expect(table);
        assert_eq!((rows[0].0, &*rows[0].1), (line, "1"), "{table}");
    }
    // Here, the key column's name appears only in a data cell.
    let error = read("name,kind\nid,column\n").expect_err("no column");
    assert_eq!(error, "there is no column \"id\"; there are name, kind");
}

#[test]
fn the_key_column_determines_the_separator() {
    for table in ["id;last, first\n1;\"a\"\n", "x|y|z;id\n|;1\n", "sep=;\nid;last, first\n1;\n"] {
        let rows = read(table).expect(table);
        assert_eq!((rows.len(), &*rows[0].1), (1, "1"), "{table}");
    }
}

#[test]
fn rows_know_their_lines() {
    for line_end in ["\n", "\r\n", "\r"] {
        let table = ["id,name", "1,\"a", "b\"", "2,", "", "3,"].join(line_end);
        assert_eq!(lines(&table), [2, 4, 6], "{line_end:?}");
    }
    assert_eq!(lines("sep=,\r\nid,a\r\n\r\n1,\"x\r\ny\"\r\n,\r\n2,z\r\n"), [4, 7]);
    let many: String = (0..5_000).map(|row| format!("{row},\"a\r\nb\"\r\n\r\n")).collect();
    let expected: Vec<u64> = (0..5_000).map(|row| 2 + 3 * row).collect();
    assert_eq!(lines(&format!("id,name\r\n{many}")), expected);
}

#[test]
fn invalid_rows_are_rejected_with_their_line() {
    let quotes = |line| {
        format!(
            "line {line}: the quotes that begin here do not end with the cell. If quotes are ordinary text, add --escape unquoted"
        )
    };
    for (table, why) in [
        (
            "id,a\n1,b\n2,\"c\n3,d\n",
            "line 3: the quotes that begin here never end: the file may be cut off",
        ),
        (
            "id,a\n1, \"b\"\n",
            "line 2: a space stands before the quotes of a cell; remove the spaces after the separators",
        ),
        ("id,a\r\n1,\"b\r\n2,\"c\"\r\n3,d\r\n", &*quotes(2)),
        ("id,a\n1,\"b\" c\n", &*quotes(2)),
        ("name\na\n", "there is no column \"id\"; there are name"),
        (
            "id,name\n1,a\n,b\n",
            "line 3: it has no key: give it one, or remove it. If the table ends above it, use --skip-footer 1",
        ),
        ("id,a,a\n1,2,3\n", "two columns have the name \"a\": rename one"),
        (
            "id,a,\n1,2,3\n",
            "line 2: \"3\" stands in a column without a name: name the column, or remove it",
        ),
    ] {
        assert_eq!(read(table), Err(why.to_owned()), "{table}");
    }
    assert_eq!(lines("id,a,\n1,2,,\n2,3\n").len(), 2, "empty cells without a name");
    assert_eq!(
        lines("id,a\n1,\"b \"\"c\"\"\n, d\"\n2,5\" wide\n3,\"\"").len(),
        3,
        "quotes that end"
    );
}

#[test]
fn several_columns_make_up_a_key() {
    let table = b"order;product;count\n7;apple;1\n7;pear;2\n";
    let rows = read_all(table, &["Order", "product"]).expect("a table");
    let keys: Vec<&str> = rows.iter().map(|(_, key, _)| &**key).collect();
    assert_eq!(keys, ["7/apple", "7/pear"]);
    let missing = read_all(table, &["order", "item"]).expect_err("no column");
    assert_eq!(missing, "there is no column \"item\"; there are order, product, count");
}
