use proptest::prelude::*;
use protocol::record::Selector;

use super::*;
use crate::policy::{FIELDS, FieldChange, check_layer};

fn layer(changes: &[&str]) -> Layer {
    let changes: Vec<FieldChange> = changes.iter().map(|text| FieldChange::parse(text).unwrap()).collect();
    let mut layer = Layer::default();
    FieldChange::apply_all(&changes, &mut layer, None, None);
    layer
}

/// Returns the setting as it would be signed.
fn signed(change: &str) -> Result<String, String> {
    let layer = layer(&[change]);
    check_layer(&Selector::Cluster, &layer, None)?;
    let (name, setting) = layer.settings.first_key_value().unwrap();
    Ok(format!("{name}={}", texts(setting)[0]))
}

#[test]
fn everyday_spellings_are_signed_in_the_released_form() {
    for (field, written, stored) in [
        ("largest_file", "1.5GB", "1500MB"),
        ("largest_file", "Unlimited", "none"),
        ("bandwidth", "1 MiB", "1MiB"),
        ("bandwidth", "10 MB/s", "10MB"),
        ("bandwidth", "10Mbit", "1250kB"),
        ("download_bandwidth", "Weekdays 8 am - 6 pm 10Mbit", "mon..fri 08:00-18:00 1250kB"),
        ("bandwidth", "Weekdays 8 am - 6 pm 0.5 MB/s", "mon..fri 08:00-18:00 500kB"),
        ("bandwidth", "Sat, Sun unlimited", "sat,sun none"),
        ("overdue", "1h30m", "90m"),
        ("overdue", "2w", "14d"),
        ("overdue", "Never", "never"),
        ("schedule", "Every 4 hours", "every 4h"),
        ("schedule", "every hour", "every 1h"),
        ("schedule", "daily 02:00", "02:00"),
        ("schedule", "every day at 2am and 2pm", "02:00; 14:00"),
        ("schedule", "2:30 PM", "14:30"),
        ("schedule", "12am", "00:00"),
        ("schedule", "12:15 p.m.", "12:15"),
        ("schedule", "mon, wed 12:30", "mon,wed 12:30"),
        ("schedule", "every Sunday at noon", "sun 12:00"),
        ("schedule", "Mondays 8am, 8pm", "mon 08:00; mon 20:00"),
        ("schedule", "weekdays 8..17:0/15", "mon..fri 8..17:0/15"),
        ("schedule", "monthly 3.30", "*-*-01 03:30"),
        ("schedule", "*-*-15 2am", "*-*-15 02:00"),
        ("schedule", "@daily", "daily"),
        ("schedule", "@weekly", "sun 00:00"),
        ("schedule", "0 2 * * MON", "cron 0 2 * * MON"),
        ("schedule", "hourly; 0 2 * * *;", "hourly; cron 0 2 * * *"),
        ("schedule", "Manual", "manual"),
        ("windows", "22:00 - 06:00", "22:00-06:00"),
        ("windows", "10pm\u{2013}6am", "22:00-06:00"),
        ("windows", "Mon to Fri 22.00-06.00", "mon..fri 22:00-06:00"),
        ("windows", "weekends", "sat,sun"),
        ("on_metered", "No", "false"),
        ("on_battery", "30 %", "30%"),
        ("file_errors", "FAIL", "fail"),
        ("time_zone", "Local", "local"),
        ("sources", "/etc/", "/etc"),
        ("sources", "//Srv/./www", "/Srv/www"),
        ("least_version", "v1.2", "1.2.0"),
        ("upgrade", "v1.2.0 10 %", "1.2.0 10%"),
        ("upgrade_from", "HTTPS://example.org/Releases", "https://example.org/Releases"),
        ("before", " Dump ", "Dump"),
    ] {
        assert_eq!(signed(&format!("{field}={written}")), Ok(format!("{field}={stored}")), "{written}");
    }
    assert_eq!(signed("Min-Version = 1.0.0").as_deref(), Ok("least_version=1.0.0"));
}

#[test]
fn released_spellings_are_signed_unchanged() {
    for change in ["overdue=24h", "largest_file=4000kb", "bandwidth=10Mb/s", "schedule=Mon-Fri 8:00", "sources=/a "] {
        assert_eq!(signed(change).as_deref(), Ok(change));
    }
}

#[test]
fn unconverted_spellings_cannot_be_signed() {
    for (name, text) in [("overdue", "2w"), ("largest_file", "1.5GB"), ("schedule", "@daily"), ("on_metered", "no")] {
        PolicyField::named(name).unwrap().check(text).unwrap_err();
    }
}

#[test]
fn refused_values_name_the_cause() {
    for (change, cause) in [
        ("largest_file=1,5GB", "comma"),
        ("bandwidth=100kbit", "too slow"),
        ("bandwidth=1MB 08:00-18:00", "rate comes last"),
        ("overdue=6M", "minutes or months"),
        ("overdue=11y", "ten years"),
        ("schedule=25:00", "hour"),
        ("schedule=14:30pm", "24-hour"),
        ("schedule=4h", "every 4h"),
        ("schedule=every 4", "no unit"),
        ("schedule=every 2 days at 02:00", "no time of day"),
        ("schedule=0 0 2 * * *", "five fields"),
        ("schedule=@reboot", "not supported"),
        ("schedule=2am UTC", "time zone"),
        ("schedule=dayly", "Examples of schedules"),
        ("windows=9-5", "14:30"),
        ("sources=~/work", "does not expand"),
        ("sources=/a/../b", ".."),
    ] {
        let why = signed(change).unwrap_err();
        assert!(why.contains(cause), "{change}: {why}");
    }
}

#[test]
fn list_items_are_removed_in_any_spelling() {
    assert_eq!(layer(&["sources=/etc", "sources=/srv", "sources-=/etc/"]), layer(&["sources=/srv"]));
}

#[test]
fn valid_values_that_are_probably_mistakes_get_a_warning() {
    for (change, words) in [
        ("bandwidth=10Mb/s", "bytes per second"),
        ("download_bandwidth=10Mb/s", "bytes per second"),
        ("exclude=*.iso,*.tmp", "one item"),
        ("sources=/etc,/srv", "one item"),
        ("sources=/home/**/Documents", "one name only"),
        ("exclude=docs\\a.txt", "backslash"),
        ("schedule=mon 08:00,20:00", "separates minutes"),
        ("exclude=%LOCALAPPDATA%/Temp", "does not expand variables"),
        (r"sources=C:\Users\%USERNAME%\Documents", "does not expand variables"),
    ] {
        let layer = layer(&[change]);
        assert!(warnings(&layer, None).concat().contains(words), "{change}");
        assert_eq!(warnings(&layer, Some(&layer)), [""; 0], "{change}");
    }
    let plain = ["bandwidth=sat,sun 10MB/s", "exclude=*.{iso,tmp}", "sources=/Smith, J", "schedule=08:00, 12:00,20:00"];
    assert_eq!(warnings(&layer(&plain), None), [""; 0]);
    assert_eq!(warnings(&layer(&[r"exclude+=/home/a\ b/\[1\]\*/c\\d/"]), None), [""; 0]);
}

#[test]
fn oversized_input_is_refused_briefly() {
    let patterns: Vec<String> = (0..100_000).map(|number| format!("exclude+=*.{number}")).collect();
    let large = layer(&patterns.iter().map(String::as_str).collect::<Vec<_>>());
    assert!(check_layer(&Selector::Cluster, &large, None).unwrap_err().contains("too long"));
    let why = signed(&format!("overdue={}", "9".repeat(50_000))).unwrap_err();
    assert!(why.len() < 500 && why.starts_with("overdue"), "{why}");
}

proptest! {
    #[test]
    fn normalizing_gives_a_valid_value_or_changes_nothing(
        text in "(every|daily|mon|at|cron|@|am|pm|MB|bit|/s|h|v|[0-9]{1,2}|[ :.,;*/%\u{e9}\u{2013}-]){0,8}"
    ) {
        for field in FIELDS {
            let stored = field.normalize(&text);
            prop_assert!(stored == text || field.check(&stored).is_ok());
            prop_assert_eq!(field.normalize(&stored), stored);
        }
    }
}
