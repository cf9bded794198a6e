use calamine::ExcelDateTimeType;

use super::*;
use crate::reading::FoundEntry;

#[test]
fn cells_are_formatted_as_in_csv_with_iso_dates() {
    let date = |days| Data::DateTime(ExcelDateTime::new(days, ExcelDateTimeType::DateTime, false));
    let duration =
        |days| Data::DateTime(ExcelDateTime::new(days, ExcelDateTimeType::TimeDelta, false));
    for (cell, expected) in [
        (Data::Float(7.0), "7"),
        (Data::Float(-0.5), "-0.5"),
        (Data::Float(0.1 + 0.2), "0.3"),
        (Data::Float(1234567890123456.0), "1234567890123456"),
        (Data::Int(7), "7"),
        (Data::Bool(true), "TRUE"),
        (Data::Empty, ""),
        (Data::String("007".into()), "007"),
        (date(46_375.0), "2026-12-19"),
        (date(46_375.437_5), "2026-12-19T10:30:00"),
        (date(0.75), "18:00:00"),
        (duration(1.0625), "25:30:00"),
    ] {
        assert_eq!(text(&cell), expected, "{cell:?}");
    }
}

/// Returns the rows, keys and values of a sheet, or the error.
fn read(name: Option<&str>, key: &str) -> Result<Vec<(String, String, String)>, String> {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/fixtures/people.xlsx");
    let source = Source::open(Some(path.as_ref())).expect("opened");
    let sheet = Sheet::open(
        &source,
        &About {
            keys: &[key.to_owned()],
            sheet: name,
            spaces: Some(crate::Spaces::Trim),
            ..About::default()
        },
    )
    .map_err(|error| error.to_string())?;
    let row = |found: anyhow::Result<FoundEntry>| {
        let FoundEntry { entry, place, .. } = found.expect("a good row");
        (place.to_string(), entry.key.expect("a key"), entry.json.expect("an object"))
    };
    Ok(sheet.entries().map(row).collect())
}

#[test]
fn the_sheet_with_the_column_is_read_below_its_title() {
    let ada = r#"{"Active":"TRUE","Balance":"0.3","Id":"1","Name":"Ada","Since":"2025-12-10"}"#;
    let zoe =
        r#"{"Active":"FALSE","Balance":"","Id":"007","Name":"Zoë","Since":"2026-12-19T10:30:00"}"#;
    let expected = [("row 4", "1", ada), ("row 6", "007", zoe)];
    let expected = expected.map(|(place, key, json)| (place.into(), key.into(), json.into()));
    assert_eq!(read(None, "id"), Ok(expected.to_vec()));
    let old = ("row 2".into(), "9".into(), r#"{"id":"9","name":"old"}"#.into());
    assert_eq!(read(Some("Old"), "id"), Ok(vec![old]), "a hidden sheet that is named");
}

#[test]
fn a_missing_sheet_or_column_lists_the_existing_ones() {
    for (name, key, why) in [
        (None, "email", "there is no column \"email\"; there are Id, Name, Since, Balance, Active"),
        (Some("old"), "id", "there is no sheet \"old\"; there are \"People\", \"Notes\", \"Old\""),
    ] {
        assert_eq!(read(name, key), Err(why.into()));
    }
}
