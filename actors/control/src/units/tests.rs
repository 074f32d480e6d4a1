use proptest::prelude::*;

use super::*;

#[test]
fn durations_are_read_as_people_write_them() {
    for (text, expected) in [
        ("24h", "1d"),
        (" 500 ms", "500ms"),
        ("1h30m", "90m"),
        ("1H 30M", "90m"),
        ("1 hour, 30 minutes", "90m"),
        ("1.5h", "90m"),
        ("1.5d", "36h"),
        (".5s", "500ms"),
        ("2w", "14d"),
        ("36 Hours", "36h"),
        ("6mo", "180d"),
        ("1y", "365d"),
        ("PT30M", "30m"),
    ] {
        assert_eq!(parse_duration(text).map(duration_text).as_deref(), Ok(expected), "{text}");
    }
}

#[test]
fn sizes_and_rates_are_read_as_people_write_them() {
    for (text, expected) in
        [("64 MiB", "64MiB"), ("1.5GB", "1500MB"), ("0.5 gib", "512MiB"), ("2Gi", "2GiB"), ("3 megabytes", "3MB")]
    {
        assert_eq!(parse_size(text).map(size_text).as_deref(), Ok(expected), "{text}");
    }
    for text in ["10MB", "10 MB/s", "10mb/sec", "10MBps", "10 MB per second", "80Mbit", "80 Mbit/s", "0.08 Gbps"] {
        assert_eq!(parse_rate(text), Ok(10_000_000), "{text}");
    }
    assert_eq!(parse_rate("800 bit/s"), Ok(100));
}

#[test]
fn refused_values_name_the_cause() {
    for (text, cause) in [
        ("", "not a duration"),
        ("h", "not a duration"),
        ("-1s", "not a duration"),
        ("1h ago", "not a duration"),
        ("1.2.3h", "not a duration"),
        ("10", "no unit"),
        ("10 fortnights", "not a unit"),
        ("1,5h", "comma"),
        ("6M", "minutes or months"),
        ("1y6m", "minutes or months"),
        ("18446744073709551615d", "too long"),
    ] {
        assert!(parse_duration(text).unwrap_err().contains(cause), "{text}: {:?}", parse_duration(text));
    }
    for (text, cause) in [
        ("MiB", "not a size"),
        ("-1MB", "not a size"),
        ("10", "no unit"),
        ("10 MiBs", "not a unit"),
        ("1,5GB", "comma"),
        ("10Mbit", "bits"),
        ("99999999999TiB", "too large"),
    ] {
        assert!(parse_size(text).unwrap_err().contains(cause), "{text}: {:?}", parse_size(text));
    }
}

#[test]
fn switches_have_their_usual_spellings() {
    assert_eq!(["Yes", "on", "TRUE", "1"].map(parse_switch), [const { Ok(true) }; 4]);
    assert_eq!(["No", "off", "False", "0"].map(parse_switch), [const { Ok(false) }; 4]);
    parse_switch("maybe").unwrap_err();
}

proptest! {
    #[test]
    fn formatted_values_are_in_the_stored_form(number: u32, unit in prop::sample::select(vec![1, 1000, 1024, 3_600_000])) {
        let amount = u64::from(number) * unit;
        prop_assert_eq!(stored::size(&size_text(amount)), Ok(amount));
        let span = Duration::from_millis(amount);
        prop_assert_eq!(stored::duration(&duration_text(span)), Ok(span));
    }

    #[test]
    fn stored_forms_keep_their_meaning(text in "[0-9]{1,12} ?(ms|s|m|min|h|d|b|B|kb|k|Mb|M|GB|t|KiB|mib|GiB|TiB)") {
        if let Ok(span) = stored::duration(&text) {
            prop_assert_eq!(parse_duration(&text), Ok(span));
        }
        if let Ok(bytes) = stored::size(&text) {
            prop_assert_eq!((parse_size(&text), parse_rate(&text)), (Ok(bytes), Ok(bytes)));
        }
    }
}

#[test]
fn sizes_are_rounded_in_two_forms() {
    for (bytes, three_digits, one_decimal) in [
        (500, "500 B", "0.5 kB"),
        (999_600, "1.00 MB", "999.6 kB"),
        (12_340_000, "12.3 MB", "12.3 MB"),
        (123_400_000_000, "123 GB", "123.4 GB"),
        (2_000_000_000_000_000, "2.00 PB", "2000.0 TB"),
    ] {
        assert_eq!(rounded_size(bytes, SizeRounding::ThreeDigits), three_digits);
        assert_eq!(rounded_size(bytes, SizeRounding::OneDecimal), one_decimal);
    }
}
