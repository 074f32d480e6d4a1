//! The part of the default sources that no list can name: the other folders and disks that a machine finds itself.
//!
//! Invariant: nothing of it is in a signed policy, so clients of every release read the same policies.

use std::collections::BTreeSet;

use protocol::{path::Path, system::System, wire::ClientStatus};
use semver::Version;

use super::{
    PolicyLayers, SettingOrigin,
    source_text::{covers, pattern_for_source},
    values::has_wildcard,
};

/// The name of that part in lists of sources.
pub const OTHER_LOCAL_DATA: &str = "other local folders and disks";

/// The directories of each operating system, and those that its listed default sources cover.
const LINUX_SYSTEM: &str = "/.snapshots|/afs|/bin|/boot|/cdrom|/dev|/efi|/etc|/gnu|/home|/lib|/lib32|/lib64|/libx32|\
    /lost+found|/nix|/opt|/ostree|/proc|/root|/run|/sbin|/snap|/srv|/swap|/sys|/sysroot|/timeshift|/tmp|/usr|/var";
const MACOS_SYSTEM: &str = "/.*|/Applications|/Library|/Network|/System|/Users|/bin|/cores|/dev|/etc|/home|/net|/nix|\
    /private|/sbin|/tmp|/usr|/var";
const WINDOWS_SYSTEM: &str = "/UNC:|/C:/$*|/C:/Boot|/C:/Config.Msi|/C:/Documents and Settings|/C:/MSOCache|\
    /C:/OneDriveTemp|/C:/PerfLogs|/C:/Program Files*|/C:/ProgramData|/C:/Recovery|/C:/System Volume Information|\
    /C:/Users|/C:/Windows|/C:/Windows.old";

/// Whether a client's release searches for sources. Release 0.10.0 can delete this, with its support for 0.8.0.
pub fn searches_for_sources(client: &ClientStatus) -> bool {
    let report = client.health.as_ref().and_then(|health| health.report.as_ref());
    report.is_none_or(|(_, report)| !super::is_older(Some(&report.agent), &Version::new(0, 9, 0)))
}

/// The search of a job that keeps the default sources.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceDiscovery {
    system: System,
    /// The paths that the search skips, because a policy has removed them from `sources`.
    pub skipped: BTreeSet<String>,
    /// The sources that a policy has added.
    named: Vec<String>,
}

impl PolicyLayers {
    /// The search for further sources. `None` if a policy has replaced the default sources, or removed all of them.
    pub fn discovery(&self) -> Option<SourceDiscovery> {
        let resolved = self.resolve();
        let mut skipped = resolved.removed_from_default_sources()?.clone();
        let named = resolved.items("sources").iter().filter(|source| source.origin != SettingOrigin::Default);
        let named = named.map(|source| source.text.clone()).collect();

        let mut discovery = SourceDiscovery { system: self.system, skipped: BTreeSet::new(), named };
        // Any other path could take files out of the listed sources.
        let has_literal_top =
            |path: &str| path.split('/').nth(1).is_some_and(|top| !top.is_empty() && !has_wildcard(top));
        skipped.retain(|path| has_literal_top(path) && !discovery.is_of_system(path));
        discovery.skipped = skipped;
        Some(discovery)
    }
}

impl SourceDiscovery {
    /// The directories whose subdirectories are searched for. Each is a source itself only if a disk is mounted on it,
    /// and it is not the system's.
    pub fn parent_directories(&self) -> impl Iterator<Item = &'static Path> {
        let directories: &[&str] = match self.system {
            System::Linux => &["/", "/media", "/mnt"],
            System::MacOs => &["/", "/Volumes"],
            System::Windows => &["/", "/C:"],
        };
        directories.iter().map(|directory| Path::new(*directory))
    }

    /// Whether a path is in a directory of the operating system, or in one of the listed default sources.
    pub fn is_of_system(&self, path: &str) -> bool {
        let directories = match self.system {
            System::Linux => LINUX_SYSTEM,
            System::MacOs => MACOS_SYSTEM,
            System::Windows => WINDOWS_SYSTEM,
        };
        matches!(path, "/" | "/C:") || directories.split('|').any(|directory| covers(directory, path, self.system))
    }

    /// Whether the search finds a path, provided that it is on a local disk and that no pattern excludes it.
    pub fn covers(&self, path: &str) -> bool {
        !self.is_of_system(path) && !self.skipped.iter().any(|skipped| covers(skipped, path, self.system))
    }

    /// Whether no policy has added a path to the sources, or removed it from them.
    pub fn is_undecided(&self, path: &str) -> bool {
        !self.named.iter().chain(&self.skipped).any(|decided| covers(decided, path, self.system))
    }

    /// The patterns that exclude the skipped paths.
    pub fn patterns(&self) -> impl Iterator<Item = String> {
        self.skipped.iter().map(|path| pattern_for_source(path.trim_end_matches('/')))
    }
}

#[cfg(test)]
mod tests {
    use protocol::record::{Layer, Selector};

    use super::*;
    use crate::policy::{FieldChange, set_job_section};

    fn layer(changes: &[&str]) -> Layer {
        let changes: Vec<FieldChange> = changes.iter().map(|text| FieldChange::parse(text).unwrap()).collect();
        let mut layer = Layer::default();
        FieldChange::apply_all(&changes, &mut layer, None, None);
        layer
    }

    fn on(system: System, layer: Layer) -> PolicyLayers {
        PolicyLayers { system, layers: vec![(Selector::Cluster, layer)], ..PolicyLayers::default() }
    }

    #[test]
    fn search_lasts_until_the_default_sources_are_replaced() {
        for (system, changes, path, is_found) in [
            (System::Linux, &[][..], "/data/photos", true),
            (System::Linux, &[], "/usr/bin", false),
            (System::Linux, &["sources+=/boot", "sources-=/opt"], "/data", true),
            (System::Linux, &["sources-=/opt"], "/opt", false),
            (System::Linux, &["sources-=/data"], "/data/photos", false),
            (System::Linux, &["sources=/home"], "/data", false),
            (System::Linux, &[r"sources=D:\Work"], "/data", true),
            (System::Windows, &[], "/D:/Photos", true),
            (System::Windows, &[], "/C:/Projects", true),
            (System::Windows, &[], "/c:/program files (x86)/App", false),
            (System::Windows, &[r"sources-=C:\Users", r"sources+=E:\Work"], "/D:", false),
            (System::MacOs, &[], "/Volumes/Data", true),
            (System::MacOs, &[], "/System/Volumes/Data", false),
        ] {
            let discovery = on(system, layer(changes)).discovery();
            assert_eq!(discovery.is_some_and(|discovery| discovery.covers(path)), is_found, "{path} with {changes:?}");
        }
    }

    #[test]
    fn removed_source_is_skipped_and_that_of_a_named_job_is_not() {
        let plain = on(System::Linux, Layer::default());
        let removed = on(System::Linux, layer(&["sources-=/data/my db"]));
        assert_eq!(Vec::from_iter(removed.discovery().unwrap().patterns()), [r"/data/my\ db"]);
        assert!(removed.may_exclude_more_than(&plain) && !plain.may_exclude_more_than(&removed));

        let mut with_job = Layer::default();
        set_job_section(&mut with_job, &"db".parse().unwrap(), layer(&["sources=/data/db"]));
        let with_job = on(System::Linux, with_job);
        assert_eq!(with_job.discovery(), plain.discovery());
        assert_eq!(with_job.named_jobs()[0].layers.discovery(), None);
    }
}
