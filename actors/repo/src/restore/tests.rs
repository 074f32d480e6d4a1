//! Tables of the decisions about existing entries, and of the way in which a restore adds up its outcome.

use env::files::{Attributes, FileTime, Kind, Metadata, UNFINISHED_DIRECTORY_MODE, UNFINISHED_FILE_MODE};
use protocol::time::UnixMillis;

use super::{
    OverwritePolicy::{self, Always, IfChanged, IfNewer, Never, Refuse},
    RestoreOutcome, SETGID,
    plan::compare::is_unchanged,
    survey::is_same_time,
    target::destination::{check_not_device, is_unsafe_in_place},
};

/// The mtime in the snapshot.
const STORED_SECS: i64 = 1000;
/// The start of the first run.
const BEGAN_SECS: i64 = 5000;

fn time(secs: i64) -> FileTime {
    FileTime { secs, nanos: 1 }
}

fn wanted() -> Attributes {
    Attributes {
        kind: Kind::File,
        mode: 0o644,
        owner: Some((1, 1)),
        group: None,
        mtime: time(STORED_SECS),
        xattrs: Vec::new(),
        flags: 0,
    }
}

fn file(mtime_secs: i64, ctime_secs: i64) -> Metadata {
    Metadata {
        kind: Kind::File,
        len: 10,
        allocated: 4096,
        mode: 0o644,
        uid: 1,
        gid: 1,
        mtime: time(mtime_secs),
        ctime: time(ctime_secs),
        birth: None,
        inode: 1,
        device: 1,
        links: 1,
        rdev: 0,
        usn: 0,
        is_cloud_only: false,
        locks: 0,
    }
}

fn continued(policy: OverwritePolicy) -> OverwritePolicy {
    policy.continued(UnixMillis(BEGAN_SECS.unsigned_abs() * 1000))
}

#[test]
fn each_policy_keeps_the_entries_that_it_promises_to() {
    let policies = [
        Never,
        IfNewer,
        IfChanged,
        continued(Refuse),
        continued(Never),
        continued(IfNewer),
        continued(IfChanged),
        continued(Always),
    ];
    let edited = file(BEGAN_SECS, BEGAN_SECS);
    let directory = Metadata { kind: Kind::Directory, ..edited.clone() };
    // `k` stands for each policy that keeps the entry.
    for (existing, expected) in [
        (file(STORED_SECS - 1, 2000), "k--kk---"),
        (file(STORED_SECS + 1, 2000), "kk-kkk--"),
        // It looks restored, and its ctime says whether an earlier run may have written it.
        (file(STORED_SECS, BEGAN_SECS - 3), "kk--kk--"),
        (file(STORED_SECS, BEGAN_SECS - 2), "kk------"),
        (Metadata { kind: Kind::Symlink, ..file(STORED_SECS, BEGAN_SECS) }, "kk-kkk--"),
        // An edit needs both times.
        (edited.clone(), "kk-kkkk-"),
        (file(BEGAN_SECS - 1, BEGAN_SECS), "kk-kkk--"),
        (file(BEGAN_SECS, 2000), "kk-kkk--"),
        (directory.clone(), "kk-kkk--"),
        (Metadata { mode: UNFINISHED_FILE_MODE, ..edited }, "--------"),
        (Metadata { mode: UNFINISHED_DIRECTORY_MODE | SETGID, ..directory }, "--------"),
    ] {
        let verdicts = policies.map(|policy| if policy.keeps_entry(&existing, &wanted()) { 'k' } else { '-' });
        assert_eq!(String::from_iter(verdicts), expected, "{existing:?}");
    }
    assert_eq!(
        policies.map(OverwritePolicy::keeps_all_existing),
        [true, false, false, true, true, false, false, false]
    );
}

#[test]
fn a_file_that_arrives_after_the_comparison_is_kept_whatever_its_mtime() {
    let policy = OverwritePolicy::after_comparison(UnixMillis(BEGAN_SECS.unsigned_abs() * 1000));
    for mtime_secs in [STORED_SECS - 1, STORED_SECS, STORED_SECS + 1] {
        let arrived = file(mtime_secs, BEGAN_SECS);
        assert!(policy.keeps_entry(&arrived, &wanted()));
        assert!(!policy.keeps_entry(&file(mtime_secs, BEGAN_SECS - 1), &wanted()));
        assert!(!policy.keeps_entry(&Metadata { mode: UNFINISHED_FILE_MODE, ..arrived }, &wanted()));
    }
}

#[test]
fn only_a_shorter_file_with_the_stored_mtime_may_be_truncated() {
    let keeps = |mtime_secs, stored_len| Never.keeps_file(&file(mtime_secs, 2000), &wanted(), stored_len);
    assert!(!keeps(STORED_SECS, 11));
    assert!(keeps(STORED_SECS, 10) && keeps(STORED_SECS, 9) && keeps(STORED_SECS + 1, 11));
}

#[test]
fn times_are_the_same_only_within_the_rounding_of_a_file_system() {
    let wanted = FileTime { secs: 100, nanos: 510_000_000 };
    for (secs, nanos, is_same) in [
        (102, 0, true),
        (98, 0, true),
        (103, 0, false),
        (97, 0, false),
        (100, 500_000_100, true),
        (100, 500_000_000, false),
        (101, 510_000_000, false),
        (100, 510_000_001, false),
    ] {
        assert_eq!(is_same_time(FileTime { secs, nanos }, wanted), is_same, "{secs}.{nanos}");
    }
}

#[test]
fn any_change_but_the_loss_of_another_name_ends_the_reuse_of_a_file() {
    let earlier = Metadata { links: 2, ..file(1, 1) };
    assert!(is_unchanged(&earlier, &earlier) && is_unchanged(&file(1, 2), &earlier));
    for current in [
        Metadata { device: 2, ..earlier.clone() },
        Metadata { inode: 2, ..earlier.clone() },
        Metadata { len: 2, ..earlier.clone() },
        Metadata { ctime: time(2), ..earlier.clone() },
        file(2, 2),
    ] {
        assert!(!is_unchanged(&current, &earlier), "{current:?}");
    }
}

#[test]
fn file_that_others_can_reach_is_not_changed_in_place() {
    let shared = Attributes { mode: 0o664, ..wanted() };
    let existing = file(1, 1);
    for (existing, wanted, stored_links, is_unsafe) in [
        (existing.clone(), wanted(), 1, false),
        (Metadata { links: 2, ..existing.clone() }, wanted(), 2, false),
        (Metadata { gid: 2, ..existing.clone() }, wanted(), 1, false),
        (Metadata { mode: 0o664, ..existing.clone() }, shared.clone(), 1, false),
        (Metadata { links: 2, ..existing.clone() }, wanted(), 1, true),
        (Metadata { uid: 2, ..existing.clone() }, wanted(), 1, true),
        (Metadata { mode: 0o664, ..existing.clone() }, wanted(), 1, true),
        (Metadata { mode: 0o646, ..existing.clone() }, wanted(), 1, true),
        (Metadata { mode: 0o664, gid: 2, ..existing }, shared, 1, true),
    ] {
        assert_eq!(is_unsafe_in_place(&existing, &wanted, stored_links), is_unsafe, "{existing:?}");
    }
}

#[test]
fn file_replaces_no_device() {
    for (kind, rdev, is_image, is_refused) in [
        (Kind::BlockDevice, 0, false, true),
        (Kind::CharDevice, 1, false, true),
        (Kind::CharDevice, 0, false, false),
        (Kind::Symlink, 0, true, true),
        (Kind::Symlink, 0, false, false),
    ] {
        let existing = Metadata { kind, rdev, ..file(1, 1) };
        assert_eq!(check_not_device(&existing, is_image).is_err(), is_refused, "{kind:?}");
    }
}

#[test]
fn merged_outcome_keeps_the_findings_of_either_part() {
    let mut troubled = RestoreOutcome {
        no_space_problems: 1,
        has_damage: true,
        has_archived: true,
        has_withheld: true,
        has_excluded: true,
        kept_paths: vec!["/kept".into()],
        flaws: crate::FileProblems { count: 2, ..Default::default() },
        database_dumps: vec!["/dump".into()],
        skipped_data_dirs: vec!["/keys".into()],
        ..RestoreOutcome::default()
    };
    troubled.problems.add("/lost".as_ref(), "it is damaged");
    let mut total = RestoreOutcome::default();
    total.merge(troubled.clone());
    total.merge(RestoreOutcome::default());
    assert_eq!(total, troubled);
}
