//! Tests of the tar reader on archives that real programs do not readily write.

use std::io::Cursor;

use protocol::time::FileTime;
use tar::{Builder, EntryType};

use super::*;

fn append(builder: &mut Builder<Vec<u8>>, flag: u8, name: &str, data: &[u8]) {
    let mut header = Header::new_ustar();
    header.set_entry_type(EntryType::new(flag));
    header.set_size(data.len() as u64);
    header.set_mtime(7);
    builder.append_data(&mut header, name, data).unwrap();
}

fn records(pairs: &[(&str, &[u8])]) -> Vec<u8> {
    // A length of four digits may have leading zeros.
    let record = |(key, value): &(&str, &[u8])| {
        [format!("{:04} {key}=", key.len() + value.len() + 7).as_bytes(), value, b"\n"].concat()
    };
    pairs.iter().flat_map(record).collect()
}

/// An archive of one file with these PAX records.
fn archive(pairs: &[(&str, &[u8])], data: &[u8]) -> Vec<u8> {
    let mut builder = Builder::new(Vec::new());
    append(&mut builder, b'x', "pax", &records(pairs));
    append(&mut builder, b'0', "file", data);
    builder.into_inner().unwrap()
}

/// Returns each entry with its stored content.
fn read(bytes: &[u8]) -> Result<Vec<(ImportEntry, Vec<u8>)>, String> {
    let mut archive = TarReader::new(Cursor::new(bytes.to_vec()));
    let mut entries = Vec::new();
    while let Some(entry) = archive.next_entry().map_err(|error| error.to_string())? {
        let mut content = vec![0; if matches!(entry.kind, ImportKind::File { .. }) { 4096 } else { 0 }];
        let len = archive.read(&mut content).map_err(|error| error.to_string())?;
        entries.push((entry, content[..len].to_vec()));
    }
    Ok(entries)
}

#[test]
fn an_archive_that_is_cut_anywhere_is_refused() {
    let bytes = archive(&[("uid", b"5")], &[1; 700]);
    assert_eq!(read(&bytes).unwrap()[0].1, [1; 700]);
    for len in 512..bytes.len() {
        assert!(read(&bytes[..len]).unwrap_err().contains("truncated"), "{len}");
    }
}

#[test]
fn input_that_is_not_one_sound_archive_is_refused() {
    let sound = archive(&[], b"data");
    let mut flipped = sound.clone();
    flipped[513] ^= 1;
    for (bytes, reason) in [
        (Vec::new(), "the input is empty"),
        (vec![0; 10240], "no entries"),
        (b"\x1f\x8b\x08rest".to_vec(), "gzip -dc"),
        (vec![b'a'; 2000], "not a tar archive"),
        (flipped, "at byte 512 has a wrong checksum"),
        (sound.repeat(2), "data after the end"),
        (archive(&[("mtime", b"soon")], b""), "mtime is not a valid number"),
        (archive(&[("uid", b"4294967296")], b""), "uid is not valid"),
    ] {
        let error = read(&bytes).unwrap_err();
        assert!(error.contains(reason), "{reason}: {error}");
    }
}

#[test]
fn a_name_is_not_taken_for_compression() {
    let mut builder = Builder::new(Vec::new());
    append(&mut builder, b'0', "BZh", b"");
    let mut bytes = builder.into_inner().unwrap();
    assert_eq!(decompressor(Header::from_byte_slice(&bytes[..512])), None);
    bytes[3] = b'9';
    assert_eq!(decompressor(Header::from_byte_slice(&bytes[..512])), Some("bzip2"));
}

#[test]
fn pax_records_override_the_header_and_global_records() {
    let mut builder = Builder::new(Vec::new());
    append(&mut builder, b'g', "global", &records(&[("uid", b"9"), ("gid", b"9"), ("path", b"ignored")]));
    append(&mut builder, b'x', "pax", &records(&[("path", b"a=\nb"), ("uid", b"3000000"), ("mtime", b"-1.25")]));
    append(&mut builder, b'0', "first", b"");
    append(&mut builder, b'0', "second", b"");
    let entries = read(&builder.into_inner().unwrap()).unwrap();
    let summary = |(entry, _): &(ImportEntry, Vec<u8>)| {
        (entry.path.display().to_string(), entry.metadata.uid, entry.metadata.gid, entry.metadata.mtime)
    };
    assert_eq!(summary(&entries[0]), ("a=\nb".into(), 3_000_000, 9, FileTime { secs: -2, nanos: 750_000_000 }));
    assert_eq!(summary(&entries[1]), ("second".into(), 9, 9, FileTime { secs: 7, nanos: 0 }));
}

#[test]
fn extended_attributes_of_both_dialects_are_decoded() {
    let xattr = |pairs: &[(&str, &[u8])]| {
        let xattrs = read(&archive(pairs, b"")).unwrap().remove(0).0.metadata.xattrs;
        xattrs.into_iter().map(|xattr| (xattr.name.0, xattr.value.0)).collect::<Vec<_>>()
    };
    assert_eq!(xattr(&[("SCHILY.xattr.user.a%3Db%20", b"\n\0")]), [(b"user.a=b%20".to_vec(), b"\n\0".to_vec())]);
    let both: [(&str, &[u8]); 2] = [("LIBARCHIVE.xattr.user.a%20b", b"aGk"), ("SCHILY.xattr.user.a%20b", b"hi")];
    assert_eq!(xattr(&both), [(b"user.a b".to_vec(), b"hi".to_vec())]);
}

#[test]
fn an_acl_with_an_unknown_name_is_a_file_error() {
    let acl = |text: &str| read(&archive(&[("SCHILY.acl.access", text.as_bytes())], b"")).unwrap();
    let with_id = acl("user::rw-,group::---,other::---,user:no-such-user:r-x:77,mask::r-x");
    assert_eq!(with_id[0].0.metadata.xattrs[0].value.0[12..20], [2, 0, 5, 0, 77, 0, 0, 0]);
    let without = acl("user::rw-\nuser:no-such-user:r-x\ngroup::---\nmask::r-x\nother::---\n");
    assert!(matches!(&without[0].0.kind, ImportKind::Problem(reason) if reason.contains("no-such-user")));
    assert!(without[1].0.metadata.xattrs.is_empty());
}

#[test]
fn a_sparse_map_is_never_taken_for_content() {
    let version = |major: &'static [u8]| -> [(&'static str, &'static [u8]); 3] {
        [("GNU.sparse.major", major), ("GNU.sparse.minor", b"0"), ("GNU.sparse.realsize", b"100")]
    };
    let content = |map: &str| [format!("{map:\0<512}").as_bytes(), b"data"].concat();
    let (entry, data) = read(&archive(&version(b"1"), &content("1\n10\n4\n"))).unwrap().remove(0);
    assert_eq!((entry.kind, data), (ImportKind::File { len: 100, holes: vec![0..10, 14..100] }, b"data".to_vec()));
    for map in ["1\n10\n3\n", "1\n98\n4\n", "2\n10\n2\n5\n2\n", "2\n10\n4\n", "x\n"] {
        assert!(read(&archive(&version(b"1"), &content(map))).unwrap_err().contains("malformed"), "{map:?}");
    }
    assert!(read(&archive(&version(b"2"), &content("1\n10\n4\n"))).unwrap_err().contains("unsupported format"));
}
