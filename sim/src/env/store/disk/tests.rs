//! Tests of the faults that strike the storage's disk.

use super::*;

#[test]
fn where_the_second_half_is_broken_the_first_can_be_read() {
    let mut disk = Disk::default();
    disk.put(0, "o", Bytes::from_static(b"12345678"));
    disk.break_object("o".into(), Unreadable::SecondHalf);
    let reads = |range: Option<Range<u64>>| disk.unreadable("o", range.as_ref()).is_none();
    assert!(reads(Some(0..4)) && !reads(Some(0..5)) && !reads(Some(4..8)) && !reads(None));
}

fn names(disk: &Disk) -> Vec<String> {
    disk.list("").into_iter().map(|(name, _)| name).collect()
}

fn disk() -> Disk {
    let mut disk = Disk::default();
    for number in 1..4 {
        disk.put(number * 10, &format!("o{number}"), Bytes::from(vec![number as u8]));
    }
    disk
}

#[test]
fn objects_stored_on_a_substitute_disk_vanish_with_it() {
    let mut disk = disk();
    disk.exchange(20);
    assert_eq!(names(&disk), ["o1", "o2"]);
    // A second exchange has no effect.
    disk.exchange(0);
    disk.put(40, "meanwhile", Bytes::new());
    disk.come_back(50);
    assert_eq!(names(&disk), ["o1", "o2", "o3"]);
    assert!(disk.put_back(50) && !disk.put_back(50));
    assert_eq!(names(&disk), ["meanwhile", "o1", "o2", "o3"]);
}

#[test]
fn objects_in_a_foreign_repository_are_strays_until_they_are_stored_again() {
    let mut disk = disk();
    disk.put(0, "bucket/nuthatch", Bytes::from_static(b"ours"));
    disk.mount_foreign();
    assert_eq!(names(&disk), ["bucket/nuthatch"]);
    assert_eq!(disk.get("bucket/nuthatch").map(|bytes| marker::decode(bytes)), Some(Ok(FOREIGN)));
    for target in ["again", "stray"] {
        disk.put(40, target, Bytes::new());
    }
    disk.come_back(50);
    disk.put(60, "again", Bytes::new());
    assert_eq!(Vec::from_iter(disk.strays()), ["stray"]);
    assert_eq!(disk.get("bucket/nuthatch"), Some(&Bytes::from_static(b"ours")));
}

#[test]
fn a_truncated_object_is_never_put_back() {
    let mut disk = Disk { len_max: Some(2), ..Disk::default() };
    disk.put(10, "short", Bytes::from_static(b"12"));
    assert!(disk.is_whole());
    disk.put(10, "long", Bytes::from_static(b"123"));
    assert!(!disk.is_whole() && !disk.put_back(0));
    assert_eq!(disk.get("long"), Some(&Bytes::from_static(b"12")));
}

#[test]
fn put_back_restores_the_originals_of_objects_destroyed_since_a_time() {
    let mut disk = disk();
    disk.tamper(40, "o1", None);
    disk.tamper(45, "o2", Some(Bytes::from_static(b"x")));
    disk.tamper(60, "o2", None);
    disk.roll_back(70, 0);
    assert!(names(&disk).is_empty());
    assert!(disk.put_back(50));
    assert_eq!((names(&disk), disk.get("o2")), (vec!["o2".into(), "o3".into()], Some(&Bytes::from_static(b"x"))));
    assert!(disk.put_back(50), "it is rotten");
    assert_eq!((disk.get("o2"), disk.get("o1")), (Some(&Bytes::from(vec![2])), None));
}

#[test]
fn put_back_never_replaces_an_intact_object_with_a_corrupt_one() {
    let mut disk = disk();
    disk.tamper(40, "o2", Some(Bytes::from_static(b"x")));
    disk.exchange(50);
    disk.roll_back(45, 10);
    disk.come_back(48);
    assert!(disk.put_back(50), "it is rotten");
    disk.put_back(0);
    assert_eq!(disk.get("o2"), Some(&Bytes::from(vec![2])));
}
