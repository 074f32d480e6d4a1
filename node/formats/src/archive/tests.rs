//! Tests of the encoders. `tests/cli/restore/mount.rs` checks whole archives with GNU tar.

use std::{
    ffi::OsStr,
    io::{Cursor, Read as _},
    os::unix::ffi::OsStrExt as _,
    path::Path,
};

use protocol::{
    codec::blob::Blob,
    format::tree::{Entry, EntryAttributes, EntryContent, Xattr},
    system::System,
    time::FileTime,
};

use super::{
    AddOutcome, ArchiveEncoder, ExportSummary, omissions, relative_name,
    tar::{TarEncoder, acl_text, decimal_time, device_numbers},
    zip::ZipEncoder,
};

fn file(len: u64) -> Entry {
    let attributes = EntryAttributes { mode: 0o4755, uid: 4_000_000_000, links: 1, ..EntryAttributes::default() };
    Entry::new(Blob::default(), attributes, EntryContent::File { len, content: Vec::new() })
}

fn add_hello(encoder: &mut dyn ArchiveEncoder, name: &[u8]) {
    assert_eq!(encoder.start_entry(Path::new(OsStr::from_bytes(name)), &file(5)).unwrap(), AddOutcome::NeedsContent);
    encoder.write_content(b"hello").unwrap();
}

#[test]
fn tar_keeps_names_of_every_length_and_large_ids() {
    // The lengths cross the end of the name field and the point where a record's length gains a digit.
    let names: Vec<Vec<u8>> = (95..105).chain(985..1000).map(|len| vec![0xff; len]).collect();
    let mut encoder = TarEncoder::new(&[], &[]);
    for name in &names {
        add_hello(&mut encoder, name);
    }
    encoder.finish().unwrap();
    let mut archive = ::tar::Archive::new(Cursor::new(encoder.take_output()));
    let read = archive.entries().unwrap().map(|entry| {
        let entry = entry.unwrap();
        assert_eq!((entry.header().uid().unwrap(), entry.size()), (4_000_000_000, 5));
        entry.path_bytes().into_owned()
    });
    assert_eq!(read.collect::<Vec<_>>(), names);
}

#[test]
fn a_tar_archive_that_fails_between_entries_is_invalid() {
    let mut encoder = TarEncoder::new(&[], &[]);
    add_hello(&mut encoder, b"first");
    encoder.abort();
    let mut archive = ::tar::Archive::new(Cursor::new(encoder.take_output()));
    assert!(archive.entries().unwrap().any(|entry| entry.is_err()));
}

#[test]
fn only_a_finished_zip_archive_opens() {
    let mut finished = ZipEncoder::new();
    let mut aborted = ZipEncoder::new();
    add_hello(&mut finished, b"caf\xe9");
    add_hello(&mut aborted, b"caf\xe9");
    finished.finish().unwrap();
    aborted.abort();
    assert!(::zip::ZipArchive::new(Cursor::new(aborted.take_output())).is_err());

    let mut archive = ::zip::ZipArchive::new(Cursor::new(finished.take_output())).unwrap();
    let mut member = archive.by_index(0).unwrap();
    let mut text = String::new();
    member.read_to_string(&mut text).unwrap();
    assert_eq!((member.name_raw(), member.unix_mode(), &*text), (&b"caf\xe9"[..], Some(0o100755), "hello"));
}

#[test]
fn zip_keeps_directories_of_any_name() {
    let mut encoder = ZipEncoder::new();
    for name in [&b"plain"[..], b"caf\xe9"] {
        assert_eq!(
            encoder.start_entry(Path::new(OsStr::from_bytes(name)), &Entry::default()).unwrap(),
            AddOutcome::Complete
        );
    }
    encoder.finish().unwrap();
    let mut archive = ::zip::ZipArchive::new(Cursor::new(encoder.take_output())).unwrap();
    assert_eq!(archive.by_index(0).unwrap().name_raw(), b"plain/");
    assert_eq!(archive.by_index(1).unwrap().name_raw(), b"caf\xe9/");
}

#[test]
fn drives_lose_their_colon_in_archives_of_windows_snapshots() {
    let name = |path: &str, base: &str, system| relative_name(path.as_ref(), base.as_ref(), system).into_os_string();
    assert_eq!(name("/C:", "/", System::Windows), "C");
    assert_eq!(name("/UNC:/nas/home", "/", System::Windows), "UNC/nas/home");
    assert_eq!(name("/C:/Users/ann", "/C:", System::Windows), "Users/ann");
    assert_eq!(name("/C:/a", "/", System::Linux), "C:/a");
}

#[test]
fn device_numbers_are_split_as_linux_does() {
    assert_eq!(device_numbers(rustix::fs::makedev(0x1234_5678, 0x9abc_def1)), (0x1234_5678, 0x9abc_def1));
}

#[test]
fn times_before_1970_count_backwards() {
    assert_eq!(decimal_time(FileTime { secs: 1, nanos: 5 }), "1.000000005");
    assert_eq!(decimal_time(FileTime { secs: -1, nanos: 250_000_000 }), "-0.750000000");
}

#[test]
fn acls_become_text() {
    let binary = [2, 0, 0, 0, 1, 0, 6, 0, 255, 255, 255, 255, 2, 0, 5, 0, 232, 3, 0, 0];
    assert_eq!(acl_text(&binary).as_deref(), Some("user::rw-\nuser:1000:r-x\n"));
    assert_eq!(acl_text(&binary[..10]), None);
}

#[test]
fn a_default_acl_comes_with_an_access_acl_that_repeats_the_mode() {
    let mut encoder = TarEncoder::new(&[], &[]);
    let mut directory = Entry::default();
    let value = Blob(vec![2, 0, 0, 0, 1, 0, 6, 0, 255, 255, 255, 255]);
    directory.xattrs.push(Xattr { name: Blob(b"system.posix_acl_default".to_vec()), value });
    directory.attributes.mode = 0o751;
    encoder.start_entry(Path::new("shared"), &directory).unwrap();
    assert!(
        String::from_utf8_lossy(&encoder.take_output())
            .contains("SCHILY.acl.access=user::rwx\ngroup::r-x\nother::--x\n")
    );
}

#[test]
fn list_of_missing_files_has_one_line_for_each() {
    let mut summary = ExportSummary::default();
    assert_eq!(omissions::missing_files_text(&summary), "");
    summary.never_saved.add(Path::new("/src/secret"), "denied");
    summary.skipped.add(Path::new("/src/two\nlines"), "a pipe");
    let text = omissions::missing_files_text(&summary);
    assert!(text.starts_with("1 item could not be read") && text.contains("  /src/secret: denied\n"), "{text}");
    assert!(text.lines().count() == 4 && text.ends_with("lines: a pipe\n"), "{text}");
}
