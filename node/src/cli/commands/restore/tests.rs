//! Tests of the options that a restore refuses, and of its verdict.

use clap::Parser as _;
use repo::{FileProblems, RestoreOutcome};

use super::*;

#[derive(clap::Parser)]
struct Line {
    #[command(flatten)]
    args: RestoreArgs,
}

fn parse(line: &str) -> RestoreArgs {
    Line::try_parse_from(format!("restore {line}").split_whitespace()).unwrap().args
}

#[test]
fn a_device_takes_only_one_whole_image() {
    for (options, is_allowed) in [
        ("", true),
        ("--yes", true),
        ("--overwrite always", true),
        ("--overwrite never", false),
        ("--overwrite if-newer", false),
        ("--delete", false),
        ("--path a", false),
        ("--include a", false),
        ("--exclude a", false),
    ] {
        let args = parse(&format!("latest:/image /target {options}"));
        assert_eq!(check_options(&args, true).is_ok(), is_allowed, "{options}");
    }
    assert!(check_options(&parse("latest /target"), true).is_err());
    assert!(check_options(&parse("latest /target --yes"), false).is_err());
    assert!(check_options(&parse("latest /target --yes --delete"), false).is_ok());
}

#[test]
fn a_restore_fails_if_it_had_files_to_restore_and_has_restored_none() {
    let nothing = RestoreOutcome::default();
    assert!(report::total_failure(&nothing).is_none());
    for outcome in [
        RestoreOutcome { problems: FileProblems { count: 1, ..FileProblems::default() }, ..nothing.clone() },
        RestoreOutcome { skipped_data_dirs: vec!["/data".into()], ..nothing.clone() },
        RestoreOutcome { has_excluded: true, ..nothing },
    ] {
        assert!(report::total_failure(&outcome).is_some(), "{outcome:?}");
        assert!(report::total_failure(&RestoreOutcome { files: 1, ..outcome }).is_none());
    }
}
