use super::*;

#[test]
fn the_table_is_in_the_order_of_the_codes() {
    for (index, about) in ABOUT.iter().enumerate() {
        assert_eq!(about.code as usize, index, "{}", about.name);
        assert_eq!(about.code.about().name, about.name);
        assert_eq!(Code::by_name(about.name), Some(about.code));
    }
    assert_eq!(Code::by_name("no-such-code"), None);
}

#[test]
fn retryable_errors_have_a_retry_after() {
    for about in &ABOUT {
        let wants = matches!(about.status.as_u16(), 429 | 503 | 507);
        assert_eq!(about.retry_after_seconds.is_some(), wants, "{}", about.name);
    }
}
