use tokio::time::advance;

use super::*;

fn use_key(usage: &Usage, bucket: &str, key: &str, siblings: usize) {
    let bucket = Bucket::new(bucket).expect("valid");
    let key = Key::new(key.to_owned()).expect("valid");
    let kind = UseKind::Write;
    let siblings = Some(siblings);
    usage.count(&KeyUse {
        kind,
        bucket: &bucket,
        key: Some(&key),
        bytes: 10,
        siblings,
        token: None,
    });
}

fn requests(usage: &Usage) -> BTreeMap<String, f64> {
    let samples = usage.samples().into_iter().filter(|sample| sample.name == "bucket_requests");
    samples.map(|sample| (sample.labels[1].1.clone(), sample.value)).collect()
}

#[tokio::test(start_paused = true)]
async fn a_hot_key_is_counted_exactly_among_many_others_and_for_one_minute() {
    let usage = Usage::default();
    for i in 0..40 * busiest::MAX_NAMES {
        use_key(&usage, "b", &format!("cold-{i}"), 1);
        if i % 64 == 0 {
            use_key(&usage, "b", "hot", 1);
            advance(Duration::from_millis(125)).await;
        }
    }
    let Top { covers, buckets, keys, .. } = usage.top();
    assert_eq!(covers, Duration::from_secs(40));
    assert_eq!((keys[0].0.key.as_bytes(), keys[0].1.writes), (&b"hot"[..], 320));
    assert_eq!((keys.len(), buckets[0].1.written_bytes), (MAX_LISTED, 208_000));
    advance(MINUTE).await;
    assert!(usage.top().keys.is_empty());
}

#[tokio::test(start_paused = true)]
async fn further_buckets_share_a_series_until_an_idle_one_makes_room() {
    let usage = Usage::default();
    (0..MOST_BUCKETS + 7).for_each(|i| use_key(&usage, &format!("b{i}"), "k", 1));
    let counted = requests(&usage);
    assert_eq!((counted.len(), counted[OTHER_BUCKETS]), (MOST_BUCKETS + 1, 7.0));
    advance(IDLE).await;
    use_key(&usage, "b0", "k", 1);
    use_key(&usage, "new", "k", 1);
    let counted = requests(&usage);
    assert_eq!((counted.len(), counted["b0"], counted["new"]), (3, 2.0, 1.0));
}

#[tokio::test(start_paused = true)]
async fn a_key_is_listed_while_it_has_many_siblings() {
    let usage = Usage::default();
    (0..2 * MAX_LISTED).for_each(|i| use_key(&usage, "b", &format!("k{i}"), MANY_SIBLINGS));
    use_key(&usage, "b", "cart", 40);
    let listed = usage.top().siblings;
    assert_eq!((listed.len(), listed[0].1), (MAX_LISTED, 40));
    use_key(&usage, "b", "cart", 1);
    assert_eq!(usage.top().siblings[0].1, MANY_SIBLINGS);
    advance(SIBLINGS_LISTED_FOR).await;
    assert!(usage.top().siblings.is_empty());
}

#[tokio::test(start_paused = true)]
async fn one_large_request_is_listed_among_many_small_ones() {
    let usage = Usage::default();
    let bucket = Bucket::new("films").expect("valid");
    let key = Key::new("k".to_owned()).expect("valid");
    let kind = UseKind::Read;
    let bytes = 1 << 20;
    let token = Some("cinema");
    usage.count(&KeyUse { kind, bucket: &bucket, key: Some(&key), bytes, siblings: None, token });
    for i in 0..10 * busiest::MAX_NAMES {
        (0..2 + i % 5).for_each(|_| use_key(&usage, &format!("b{i}"), "k", 1));
    }
    let Top { buckets, keys, tokens, .. } = usage.top();
    let traffic = Traffic { reads: 1, read_bytes: bytes, ..Traffic::default() };
    assert_eq!(buckets[MAX_LISTED..], [(bucket.clone(), traffic)]);
    assert_eq!(keys[MAX_LISTED..], [(KeyPath { bucket, key }, traffic)]);
    assert_eq!(tokens, [("cinema".to_owned(), traffic)]);
}
