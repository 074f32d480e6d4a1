//! Tests of the matches of a wildcard source that a backup leaves out.

use std::path::Path;

use protocol::{ids::RepositoryId, record::Storage};
use repo::{BackupRules, ProtectedDirs, SourceWildcard};

use crate::support::files::{MemoryFiles, PROC};

#[test]
fn wildcard_matches_leave_out_virtual_file_systems_and_the_data_directory() {
    let files = MemoryFiles::new();
    for path in ["/data/client", "/data/cache/page", "/disk/file", "/home/file", "/proc/sys/file"] {
        files.write(path, "x");
    }
    files.change("/disk", |found| found.device = 8);
    for path in ["/proc", "/proc/sys"] {
        files.change(path, |found| found.device = PROC);
    }
    let storage = Storage {
        repository: RepositoryId([1; 16]),
        name: "main".into(),
        endpoint: String::new(),
        region: String::new(),
        bucket: "bucket".into(),
        prefix: String::new(),
        virtual_host: false,
        ca_certificates: Vec::new(),
        credential: Default::default(),
        flags: 0,
        capacity: None,
        public: None,
        more: Default::default(),
    };
    let rules = BackupRules {
        protected_dirs: ProtectedDirs::new(Some(Path::new("/data")), &storage),
        ..BackupRules::default()
    };
    let is_unfit = rules.unfit_source_test(&files);
    for (pattern, matches, sources) in [("/*", 4, ["/disk", "/home"]), ("/*/*", 5, ["/disk/file", "/home/file"])] {
        let mut paths = SourceWildcard::parse(pattern).unwrap().expand(&files).paths;
        assert_eq!(paths.len(), matches, "{paths:?}");
        paths.retain(|path| !is_unfit(path));
        assert_eq!(paths, sources.map(Path::new));
    }
}
