//! The default exclusions of each system: data that is regenerated, or is not this machine's to back up.
//!
//! Invariant: each default starts at the root directory and names a place that a program owns, so that it cannot match
//! a user's folder with a similar name.
//!
//! Policies refer to defaults by their text. So a released pattern keeps its text, or has an entry in
//! `REPLACED_PATTERNS`.

use std::borrow::Cow;

const DOCKER_OVERLAY: &str = "/var/lib/docker/overlay2";
/// An engine that finds the index of its layers without the layers cannot pull them again, so the index goes too.
const DOCKER_REST: &str = "/var/lib/docker/{aufs,btrfs,buildkit,fuse-overlayfs,image,rootfs,vfs,zfs}";
const ROOTLESS_DOCKER: &str =
    "/home/*/.local/share/docker/{btrfs,buildkit,fuse-overlayfs,image,overlay2,rootfs,vfs,zfs}";
const CONTAINERD: &str = "/var/lib/containerd/io.containerd.{content,metadata,snapshotter}.v1.*";
const PODMAN_OVERLAY: &str = "/var/lib/containers/storage/overlay";
const PODMAN_REST: &str = "/var/lib/containers/storage/{btrfs,vfs,zfs,*-containers,*-images,*-layers}";
const ROOTLESS_PODMAN: &str =
    "/home/*/.local/share/containers/storage/{btrfs,overlay,vfs,zfs,*-containers,*-images,*-layers}";
/// Windows leaves exactly these mailbox caches out of shadow copies.
const OUTLOOK_CACHES: &str = "/C:/Users/*/AppData/Local/Microsoft/Outlook/*.{nst,ost}";

pub(super) const LINUX: [&str; 18] = [
    "/home/*/.cache",
    "/home/*/.local/share/Trash",
    "/root/.cache",
    "/var/cache",
    "/var/crash",
    "/var/tmp",
    "/var/swap",
    "/var/lib/apt/lists",
    "/var/lib/lxcfs",
    "/var/lib/nuthatch*",
    "/var/lib/systemd/coredump",
    CONTAINERD,
    DOCKER_OVERLAY,
    DOCKER_REST,
    ROOTLESS_DOCKER,
    PODMAN_OVERLAY,
    PODMAN_REST,
    ROOTLESS_PODMAN,
];

pub(super) const WINDOWS: &[&str] = &[
    "/C:/Users/*/AppData/Local/Temp",
    "/C:/Users/*/AppData/Local/CrashDumps",
    "/C:/Users/*/AppData/Local/Microsoft/Windows/INetCache",
    "/C:/Users/*/AppData/Local/Microsoft/Windows/WebCache",
    "/C:/Users/*/AppData/Local/Microsoft/Windows/Explorer/{icon,thumb}cache_*.db",
    "/C:/Users/*/AppData/Local/Microsoft/WindowsApps",
    OUTLOOK_CACHES,
    "/C:/Users/*/AppData/Local/Mozilla/Firefox/Profiles/*/cache2",
    // Chrome, Edge and the other browsers that are based on Chromium.
    "/C:/Users/*/AppData/Local/**/User Data/*/*Cache",
    "/C:/Users/*/AppData/Local/**/User Data/*/Service Worker",
    // Programs that embed Edge, such as Teams and the new Outlook, and those that embed Chromium.
    "/C:/Users/*/AppData/Local/**/EBWebView/*/{Cache,Code Cache,GPUCache,Service Worker}",
    "/C:/Users/*/AppData/Roaming/{discord,Microsoft/Teams,Slack}/{Cache,Code Cache,GPUCache,Service Worker}",
    "/C:/Users/*/AppData/Roaming/Code/{Cache,CachedData,CachedExtensionVSIXs,Code Cache,GPUCache}",
    // Apps from the Store keep real data in `LocalCache`, so that directory is not excluded as a whole.
    "/C:/Users/*/AppData/Local/Packages/*/{AC/INetCache,AC/Temp,TempState}",
    "/C:/Users/*/AppData/Local/Packages/SpotifyAB.SpotifyMusic_*/LocalCache/Spotify/Data",
    "/C:/Users/*/AppData/Local/Spotify/{Data,Storage}",
    "/C:/Users/*/AppData/Roaming/Adobe/Common/{Media Cache,Media Cache Files}",
    // Compiled shaders.
    "/C:/Users/*/AppData/Local/D3DSCache",
    "/C:/Users/*/AppData/{Local,LocalLow}/{AMD,NVIDIA}/**/{DXCache,DxcCache,GLCache,VkCache}",
    // Development tools.
    "/C:/Users/*/AppData/Local/{go-build,npm-cache,NuGet/v3-cache,pip/cache,uv/cache,Yarn/Cache}",
    "/C:/Users/*/AppData/Local/JetBrains/*/{caches,index}",
    "/C:/Users/*/.gradle/caches",
    "/C:/ProgramData/Nuthatch",
    "/?:/$Recycle.Bin",
    "/?:/System Volume Information",
    "/?:/DumpStack.log.tmp",
    "/?:/hiberfil.sys",
    "/?:/pagefile.sys",
    "/?:/swapfile.sys",
];

pub(super) const MACOS: &[&str] = &["/Users/*/.Trash", "/Users/*/.cache", "/Users/*/Library/Caches"];

/// The part of an excluded directory that is stored all the same, because a restored system needs it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeptDirectory {
    /// The default exclusion that matches the directory.
    pub pattern: &'static str,
    /// The levels of subdirectories that are stored, without their files.
    pub depth: usize,
    /// The subdirectories that are stored with their files.
    pub whole: &'static [&'static str],
}

const fn kept_directory(pattern: &'static str, depth: usize) -> KeptDirectory {
    KeptDirectory { pattern, depth, whole: &[] }
}

/// Packages create these directories once, with special owners and modes, and their services do not start without them.
pub(super) const KEPT_DIRECTORIES: &[KeptDirectory] = &[
    // The depth reaches `apt/archives/partial`. BIND keeps zones and DNSSEC keys here, and debconf the admin's answers.
    KeptDirectory { pattern: "/var/cache", depth: 3, whole: &["bind", "debconf"] },
    kept_directory("/var/crash", 0),
    kept_directory("/var/tmp", 0),
    kept_directory("/var/lib/apt/lists", 1),
    kept_directory("/var/lib/lxcfs", 0),
    kept_directory("/var/lib/systemd/coredump", 0),
    kept_directory("/home/*/.cache", 0),
    kept_directory("/root/.cache", 0),
    kept_directory("/C:/Users/*/AppData/Local/Temp", 0),
    kept_directory("/Users/*/.cache", 0),
    kept_directory("/Users/*/Library/Caches", 0),
];

/// Patterns of earlier releases, each with the patterns that have taken its place.
const REPLACED_PATTERNS: &[(&str, &[&str])] = &[
    ("*.ost", &[OUTLOOK_CACHES]),
    (DOCKER_OVERLAY, &[DOCKER_OVERLAY, DOCKER_REST, ROOTLESS_DOCKER, CONTAINERD]),
    (PODMAN_OVERLAY, &[PODMAN_OVERLAY, PODMAN_REST, ROOTLESS_PODMAN]),
    // These two took Podman's volumes and the saved games with them.
    ("/home/*/.local/share/containers", &[ROOTLESS_PODMAN]),
    (
        "/home/*/.local/share/Steam",
        &["/home/*/.local/share/Steam/{appcache,depotcache,package,ubuntu12_*}", STEAM_GAMES],
    ),
];
const STEAM_GAMES: &str = "/home/*/.local/share/Steam/steamapps/{common,downloading,shadercache,temp,workshop}";

/// The former lists that have a replaced pattern: the defaults of Linux and of Windows, and the preset
/// `laptop`. A setting that contains a whole list is a copy of it, and not a choice of each pattern.
const RELEASED_LISTS: [&[&str]; 3] = [
    &[
        "/home/*/.cache",
        "/home/*/.local/share/Trash",
        "/root/.cache",
        "/var/cache",
        "/var/crash",
        "/var/tmp",
        "/var/swap",
        "/var/lib/apt/lists",
        PODMAN_OVERLAY,
        DOCKER_OVERLAY,
        "/var/lib/lxcfs",
        "/var/lib/nuthatch*",
        "/var/lib/systemd/coredump",
    ],
    &[
        "/C:/Users/*/AppData/Local/Temp",
        "/C:/Users/*/AppData/Local/CrashDumps",
        "/C:/Users/*/AppData/Local/Microsoft/Windows/INetCache",
        "/C:/Users/*/AppData/Local/Microsoft/Windows/WebCache",
        "/C:/Users/*/AppData/Local/Microsoft/WindowsApps",
        "/C:/Users/*/AppData/Local/Mozilla/Firefox/Profiles/*/cache2",
        "/C:/Users/*/AppData/Local/**/User Data/*/*Cache",
        "/C:/ProgramData/Nuthatch",
        "/?:/$Recycle.Bin",
        "/?:/System Volume Information",
        "/?:/DumpStack.log.tmp",
        "/?:/hiberfil.sys",
        "/?:/pagefile.sys",
        "/?:/swapfile.sys",
        "*.ost",
    ],
    &[
        "/home/*/.cargo/registry",
        "/home/*/.local/share/Steam",
        "/home/*/.local/share/containers",
        "/home/*/.npm/_cacache",
        "/home/*/.rustup",
        "/home/*/.var/app/*/cache",
        "__pycache__/",
        "node_modules/",
    ],
];

/// Whether a pattern is a default of some system.
pub(super) fn is_default(pattern: &str) -> bool {
    [&LINUX[..], WINDOWS, MACOS].iter().any(|defaults| defaults.contains(&pattern))
}

/// The defaults that together also stand for the layers of Docker and containerd in other directories.
pub(super) const DOCKER_LAYERS: &[&str] = &[DOCKER_REST, ROOTLESS_DOCKER, CONTAINERD];
/// The defaults that together also stand for the layers of Podman in other directories.
pub(super) const PODMAN_LAYERS: &[&str] = &[PODMAN_REST, ROOTLESS_PODMAN];

fn replacements(pattern: &str) -> Option<&'static [&'static str]> {
    REPLACED_PATTERNS.iter().find(|(old, _)| *old == pattern).map(|(_, new)| *new)
}

/// Updates the patterns that a setting adds. If they contain a whole list of `RELEASED_LISTS`, its outdated patterns
/// are replaced as `REPLACED_PATTERNS` says. Any other pattern stays as it was written.
pub(super) fn update_copied_defaults(added: &[String]) -> Cow<'_, [String]> {
    let is_copied = |list: &&[&str]| list.iter().all(|pattern| added.iter().any(|own| own == pattern));
    let copied: Vec<&str> = RELEASED_LISTS.into_iter().filter(is_copied).flatten().copied().collect();
    if copied.is_empty() {
        return added.into();
    }

    let mut corrected: Vec<String> = Vec::new();
    for pattern in added.iter().map(String::as_str) {
        let own = [pattern];
        let replaced = if copied.contains(&pattern) { replacements(pattern) } else { None };
        for pattern in replaced.unwrap_or(&own) {
            if !corrected.iter().any(|earlier| earlier == pattern) {
                corrected.push((*pattern).into());
            }
        }
    }
    corrected.into()
}

/// The patterns that a setting removes. One that removes a replaced pattern, or negates it, removes its replacements.
pub(super) fn removed_patterns(removed: &[String], added: &[String]) -> Vec<String> {
    let negated = added.iter().filter_map(|pattern| Some(pattern.strip_prefix('!')?.trim_end_matches('/')));
    let cancelled = removed.iter().map(String::as_str).chain(negated);
    let replacing = cancelled.filter_map(replacements).flatten().map(ToString::to_string);
    removed.iter().cloned().chain(replacing).collect()
}

#[cfg(test)]
mod tests {
    use protocol::{
        record::{Layer, Selector, Setting, Value},
        system::System,
    };

    use super::*;
    use crate::policy::{FieldChange, PolicyLayers, ResolvedSettings, apply_preset};

    fn layer(operator: &str, patterns: &[&str]) -> Layer {
        let change = |pattern| FieldChange::parse(&format!("exclude{operator}{pattern}")).unwrap();
        let changes: Vec<FieldChange> = patterns.iter().map(change).collect();
        let mut layer = Layer::default();
        FieldChange::apply_all(&changes, &mut layer, None, None);
        layer
    }

    fn resolve(system: System, layer: Layer) -> ResolvedSettings {
        PolicyLayers { system, layers: vec![(Selector::Cluster, layer)], ..PolicyLayers::default() }.resolve()
    }

    fn excludes(resolved: &ResolvedSettings, pattern: &str) -> bool {
        resolved.texts("exclude").iter().any(|text| text == pattern)
    }

    #[test]
    fn defaults_are_absolute_and_kept_directories_belong_to_defaults() {
        assert!([&LINUX[..], WINDOWS, MACOS].concat().iter().all(|pattern| pattern.starts_with('/')));
        assert!(KEPT_DIRECTORIES.iter().all(|kept| is_default(kept.pattern)));
    }

    #[test]
    fn copies_of_released_lists_are_corrected_and_single_patterns_are_not() {
        let [linux, windows, laptop] = RELEASED_LISTS;
        for operator in ["=", "+="] {
            let resolved = resolve(System::Linux, layer(operator, linux));
            assert!(resolved.excludes_docker_layers() && resolved.excludes_podman_layers());
            assert!(resolved.kept_directories().any(|kept| kept.pattern == "/var/tmp"));

            for (system, list, old, new) in [
                (System::Windows, windows, "*.ost", OUTLOOK_CACHES),
                (System::Linux, laptop, "/home/*/.local/share/containers", ROOTLESS_PODMAN),
            ] {
                let resolved = resolve(system, layer(operator, list));
                assert!(excludes(&resolved, new) && !excludes(&resolved, old), "{old}");
                assert!(excludes(&resolve(system, layer(operator, &[old])), old), "{old}");
            }
        }
    }

    #[test]
    fn a_policy_that_included_layers_or_mailboxes_still_does() {
        assert!(resolve(System::Linux, Layer::default()).excludes_docker_layers());
        for layer in [layer("-=", &[DOCKER_OVERLAY]), layer("+=", &["!/var/lib/docker/overlay2/"]), layer("=", &[""])] {
            let resolved = resolve(System::Linux, layer);
            assert!(!resolved.excludes_docker_layers() && !excludes(&resolved, CONTAINERD));
            assert!(!excludes(&resolved, ROOTLESS_DOCKER));
        }
        for pattern in [PODMAN_OVERLAY, "/home/*/.local/share/containers"] {
            let resolved = resolve(System::Linux, layer("-=", &[pattern]));
            assert!(!resolved.excludes_podman_layers() && resolved.excludes_docker_layers(), "{pattern}");
        }
        assert!(!excludes(&resolve(System::Windows, layer("-=", &["*.ost"])), OUTLOOK_CACHES));
    }

    #[test]
    fn an_admins_own_exclusion_keeps_no_files() {
        let whole = |layer| resolve(System::Linux, layer).kept_directories().flat_map(|kept| kept.whole).count();
        assert_eq!((whole(Layer::default()), whole(layer("+=", &["/var/cache"]))), (2, 0));
    }

    #[test]
    fn a_preset_replaces_its_earlier_copy() {
        let mut own = layer("+=", &[RELEASED_LISTS[2], &["/private"]].concat());
        apply_preset(&layer("+=", &[STEAM_GAMES]), &mut own);
        let Setting { value: Value::List { add, .. }, .. } = &own.settings["exclude"] else { unreachable!() };
        let count = |pattern: &str| add.iter().filter(|own| *own == pattern).count();
        assert_eq!(["/private", STEAM_GAMES, "/home/*/.local/share/Steam"].map(count), [1, 1, 0]);
    }
}
