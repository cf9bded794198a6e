use super::*;

fn terms(query: &str, kind: Kind) -> Result<ParsedOptions, Failure> {
    let headers = HeaderMap::new();
    RawParameters::collect(Some(query), &headers, kind)?.terms(kind, || 3)
}

#[test]
fn timeouts_keep_to_their_grammar() {
    for (text, ms) in
        [("1ms", 1), ("5s", 5_000), ("1.5s", 1_500), ("1m0s", 60_000), ("60000ms", 60_000)]
    {
        assert_eq!(parse_timeout("timeout", text).expect(text), Duration::from_millis(ms));
    }
    for bad in [
        "",
        "s",
        "ms",
        "0s",
        "05s",
        "5",
        "5m",
        "+5s",
        "-5s",
        "5 s",
        "61s",
        "60001ms",
        "1m0.001s",
        "99999999999999999999s",
    ] {
        assert!(parse_timeout("timeout", bad).is_err(), "{bad:?}");
    }
}

#[test]
fn counts_win_over_names_and_both_are_checked() {
    let two = Level::parse_count("2").expect("a number");
    assert_eq!(terms("r=2&consistency=all", Kind::Read).expect("valid").level, Some(two));
    assert_eq!(terms("", Kind::Read).expect("valid").level, None);
    assert_eq!(terms("consistency=any", Kind::Write).expect("valid").level, Some(Level::Any));
    for (query, kind) in [
        ("r=2&consistency=most", Kind::Read),
        ("consistency=any", Kind::Read),
        ("consistency=any&r=1", Kind::Read),
        ("w=1", Kind::Read),
        ("r=1", Kind::Write),
        ("r=0", Kind::Read),
    ] {
        let failure = terms(query, kind).expect_err(query);
        assert_eq!(failure.code(), Code::InvalidParameter);
        assert!(failure.detail().contains("n is 3"), "{query}: {}", failure.detail());
    }
}

#[test]
fn a_batch_has_a_level_for_reads_and_one_for_writes() {
    let headers = HeaderMap::new();
    let both = RawParameters::collect(Some("r=1&w=3"), &headers, Kind::Batch).expect("valid");
    for (kind, count) in [(Kind::Read, "1"), (Kind::Write, "3")] {
        let level = both.terms(kind, || 3).expect("valid").level;
        assert_eq!(level, Level::parse_count(count).ok(), "{kind:?}");
    }
    let mut headers = HeaderMap::new();
    headers.insert("starling-context", HeaderValue::from_static("none"));
    assert!(RawParameters::collect(None, &headers, Kind::Batch).is_err(), "for which operation?");
}

#[test]
fn a_repeated_option_must_have_the_same_value() {
    assert!(terms("r=2&r=2&&timeout=1s", Kind::Read).is_ok());
    assert!(terms("%72=%32", Kind::Read).is_ok(), "names and values are decoded");
    for bad in ["r=2&r=1", "timeout=1s&timeout=1000ms", "R=1", "foo=1", "r", "r=%zz", "r=%FF"] {
        assert!(terms(bad, Kind::Read).is_err(), "{bad}");
    }
    assert!(terms("version=x", Kind::Write).is_err());
}

#[test]
fn a_ttl_goes_with_writes() {
    let lifespan = |query: &str| {
        RawParameters::collect(Some(query), &HeaderMap::new(), Kind::Write)?.lifespan()
    };
    for ttl in ["30m", "none", "keep"] {
        let asked = lifespan(&format!("ttl={ttl}")).expect(ttl).to_string();
        assert_eq!(asked, ttl);
    }
    assert_eq!(lifespan("").expect("none is needed"), Lifespan::default());
    for bad in ["ttl=", "ttl=5", "ttl=never", "ttl=0s", "ttl=3651d"] {
        assert_eq!(lifespan(bad).expect_err(bad).code(), Code::InvalidParameter);
    }
    assert!(terms("ttl=5m", Kind::Read).is_err());
    let mut headers = HeaderMap::new();
    headers.insert("starling-ttl", HeaderValue::from_static("5m"));
    let asked = RawParameters::collect(None, &headers, Kind::Read).expect("a known header");
    let failure = asked.terms(Kind::Read, || 3).expect_err("it goes with writes");
    assert!(failure.detail().starts_with("Starling-Ttl says"), "{}", failure.detail());
}

#[test]
fn a_header_works_like_a_parameter() {
    let mut headers = HeaderMap::new();
    headers.insert("starling-r", HeaderValue::from_static("2"));
    headers.insert("starling-sloppy", HeaderValue::from_static("true"));
    let asked = RawParameters::collect(Some("r=2"), &headers, Kind::Read).expect("the same twice");
    assert_eq!(asked.terms(Kind::Read, || 3).expect("valid").sloppy, Some(true));
    assert!(RawParameters::collect(Some("r=1"), &headers, Kind::Read).is_err());
    headers.insert("starling-consistancy", HeaderValue::from_static("all"));
    assert!(RawParameters::collect(None, &headers, Kind::Read).is_err());
}

#[test]
fn errors_name_what_the_client_wrote() {
    for (query, header, kind, detail) in [
        ("", ("starling-sloppy", "yes"), Kind::Read, "Starling-Sloppy is true or false"),
        ("sloppy=yes", ("starling-r", "1"), Kind::Read, "sloppy is true or false"),
        ("", ("starling-timeout", "5"), Kind::Read, "Starling-Timeout is a duration"),
        (
            "",
            ("starling-w", "1"),
            Kind::Read,
            "Starling-W goes with writes; reads take Starling-R,",
        ),
        ("r=1", ("starling-w", "1"), Kind::Write, "r goes with reads; writes take w,"),
        ("", ("starling-consistency", "most"), Kind::Read, "Starling-Consistency: \"most\""),
        ("", ("starling-r", "0"), Kind::Read, "Starling-R: \"0\" is not a number"),
        ("r=1", ("starling-r", "2"), Kind::Read, "r and Starling-R ask for the same"),
        ("r=1&r=2", ("starling-w", "2"), Kind::Read, "r is asked for twice"),
        ("", ("starling-mine", "2"), Kind::Read, "there is no header Starling-mine"),
        ("", ("starling-meta-a", "\u{e9}"), Kind::Write, "the value of the header Starling-meta-a"),
    ] {
        let mut headers = HeaderMap::new();
        // Encode as Latin-1, so that non-ASCII characters are invalid UTF-8.
        let value: Vec<u8> = header.1.chars().map(|c| c as u8).collect();
        headers.insert(header.0, HeaderValue::from_bytes(&value).expect("a value"));
        let asked = RawParameters::collect(Some(query), &headers, kind);
        let failure = asked.and_then(|asked| asked.terms(kind, || 3)).expect_err(detail);
        assert!(failure.detail().starts_with(detail), "{}", failure.detail());
    }
}
