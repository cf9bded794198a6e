//! The memory that documents take while they are parsed.

use super::*;

/// The most memory that `work` holds at once.
fn peak_bytes(work: impl FnOnce()) -> usize {
    allocation_counter::measure(work).bytes_max as usize
}

fn joined(count: usize, item: impl Fn(usize) -> String) -> String {
    Vec::from_iter((0..count).map(item)).join(",")
}

#[test]
fn the_estimates_cover_documents_of_every_shape() {
    let nested = format!("{}0{}", r#"{"":"#.repeat(28), "}".repeat(28));
    for value in [
        format!("{{{}}}", joined(5_000, |at| format!(r#""{at:x}":0"#))),
        format!("{{{}}}", joined(5_000, |at| format!(r#""{at:x}":[]"#))),
        format!("{{{}}}", joined(100, |at| format!(r#""{at}":{nested}"#))),
        format!("[{}]", joined(20_000, |_| "0".into())),
        format!("[{}]", joined(5_000, |at| format!(r#""{at:032}""#))),
        format!(r#""{}""#, "x".repeat(300_000)),
    ] {
        let mut sources = vec![(WriteKind::Whole, format!(r#"{{"a":{value}}}"#))];
        let operation = if value.starts_with('[') { "add" } else { "set" };
        sources.push((WriteKind::Edit, format!(r#"{{"{operation}":{{"/a":{value}}}}}"#)));
        for (kind, source) in sources {
            let [mut a] = replicas();
            let start = &source[..30];
            let for_source = memory_for_source(source.as_bytes());
            let write = |a: &mut TestReplica| {
                peak_bytes(|| {
                    a.write(parsed(kind, &source, "keep"));
                })
            };
            assert!(write(&mut a) <= for_source, "{start}");
            let for_record = memory_for_record(&a.record);
            assert!(peak_bytes(|| drop(a.shows())) <= for_record, "{start}");
            assert!(write(&mut a) <= for_source + for_record, "{start}");
        }
    }
}

#[test]
fn a_repeated_increment_does_not_make_reads_copy_long_paths() {
    let fields = joined(2_000, |at| format!(r#""{at:x}":0"#));
    let [mut a, mut b] = replicas();
    b.take(a.write(put(&format!(r#"{{"{}":{{{fields}}}}}"#, "x".repeat(100_000)))));
    let allocated = |a: &TestReplica| allocation_counter::measure(|| drop(a.shows())).bytes_total;
    let usual = allocated(&a);
    a.write(named(plus(1), 1, None)).take(b.write(named(plus(1), 1, None)));
    assert!(a.shows().starts_with(r#"{"n":1,"#));
    assert!(allocated(&a) < 5 * usual);
}
