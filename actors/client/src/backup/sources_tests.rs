//! Tests of the sources that a policy's paths resolve to.

use super::*;
use crate::tests::{layers, support::files::MemoryFiles};

/// Resolves sources beside `/ok`. Links belong to root, unless their names begin with `user`.
fn resolve(sources: &[&str]) -> ResolvedSources {
    let files = MemoryFiles::new();
    for directory in ["/ok", "/data/inner", "/links", "/dev", "/disks"] {
        files.dir(directory);
    }
    for (link, target) in
        [("/links/root", "../data"), ("/broken", "/gone"), ("/loop", "/loop"), ("/chain", "/links/user")]
    {
        files.link(target, link);
        files.change(link, |metadata| metadata.uid = 0);
    }
    files.link("/data", "/links/user");
    files.special("/pipe", Kind::Fifo);
    files.special("/dev/sda", Kind::BlockDevice);
    files.special("/disks/sdb", Kind::BlockDevice);

    let added: Vec<String> = sources.iter().map(|source| format!("sources+={source}")).collect();
    let changes: Vec<&str> = std::iter::once("sources=/ok").chain(added.iter().map(String::as_str)).collect();
    ResolvedSources::resolve(&files, &layers(&changes), &ProtectedDirs::default(), &RunProgress::default())
}

#[test]
fn source_that_cannot_be_backed_up_has_a_reason_and_stays_in_the_series() {
    for (source, reason) in [
        ("/gone", "does not exist"),
        ("/gone/*", "/gone/*"),
        ("/broken", "broken symbolic link"),
        ("/loop", "broken symbolic link"),
        ("/pipe", "is a pipe"),
        ("/links/user", "root does not own"),
        ("/chain", "root does not own"),
        ("/links/user/inner", "below a symbolic link"),
    ] {
        let sources = resolve(&[source]);
        assert_eq!(sources.existing, [Path::new("/ok")], "{source}");
        assert!(matches!(&sources.missing_reasons[..], [only] if only.contains(reason)), "{source}");
        assert_eq!(sources.series_names.len(), 2, "{source}");

        let mut request = BackupRequest::by_policy("nest".into());
        sources.apply_to(&mut request).unwrap();
        assert_eq!(request.rules.missing_sources, [Path::new(source)]);
    }
}

#[test]
fn wildcard_follows_the_links_of_root_and_reports_the_others() {
    let sources = resolve(&["/links/*"]);
    assert_eq!(sources.existing, [Path::new("/data"), Path::new("/ok")]);
    assert_eq!(sources.missing_paths, [Path::new("/links/user")]);
}

#[test]
fn only_a_wildcard_in_dev_reads_whole_disks() {
    assert_eq!(resolve(&["/dev/sd*", "/disks/*"]).devices, [Path::new("/dev/sda")]);
    assert_eq!(resolve(&["/disks/sdb"]).devices, [Path::new("/disks/sdb")]);
    for (path, is_device) in
        [("/dev/vg/root", true), ("/dev/shm/a", false), ("/dev/mqueue/a", false), ("/dev/../tmp/a", false)]
    {
        assert_eq!(is_device_name(Path::new(path)), is_device, "{path}");
    }
}
