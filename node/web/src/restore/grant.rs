//! Compares a server's folders with those that root has granted to its page, so that the page can name the others.

use std::sync::OnceLock;

use actors_client::{
    LocalLink,
    folder_grant::{FolderGrant, check_folder},
    snapshots::ListedSnapshot,
};
use env::{Env, run_blocking};
use node_host::text::safe_path;
use node_session::local;
use protocol::path::{Path, PathBuf};

use super::display;
use crate::command::CommandLine;

/// Follows the grant while the page is unlocked.
#[derive(Default)]
pub(super) struct GrantWatcher {
    /// The grant under which the page has begun to read. Its references to directories are useless under another.
    first_grant: OnceLock<Vec<String>>,
}

/// The effect of the grant on a household's page.
#[derive(Default)]
pub(super) struct GrantScope {
    /// `None` if the agent does not report them.
    pub(super) granted: Option<Vec<String>>,
    pub(super) has_changed: bool,
    /// One sentence for each reason why folders that are backed up are not shown.
    pub(super) unshown: Vec<String>,
    /// The command that adds the folders which lack only a grant.
    pub(super) command: Option<CommandLine>,
}

/// The reason why the page lacks a folder that is backed up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum UnshownReason {
    NotGranted,
    PartlyGranted,
    Protected,
    /// The agent withholds a snapshot whose source could lie behind a link in the granted folder.
    InsideGranted,
    NoBackup,
}

impl UnshownReason {
    const ALL: [Self; 5] =
        [Self::NotGranted, Self::PartlyGranted, Self::InsideGranted, Self::NoBackup, Self::Protected];

    /// Returns `None` if the page shows the source. `shown` has the sources of the snapshots that it can read.
    fn of(source: &Path, granted: &[&Path], shown: &[&Path]) -> Option<Self> {
        // Another job may cover the same files, but the snapshots of this source would still be missing.
        if shown.contains(&source) {
            return None;
        }
        Some(if granted.contains(&source) {
            Self::NoBackup
        } else if granted.iter().any(|folder| source.starts_with(folder)) {
            Self::InsideGranted
        } else if granted.iter().any(|folder| folder.starts_with(source)) {
            Self::PartlyGranted
        } else if check_folder(source, None).is_err() {
            Self::Protected
        } else {
            Self::NotGranted
        })
    }

    fn sentence(self, folders: &str) -> String {
        match self {
            Self::NotGranted => format!("Root has not granted {folders} to this page."),
            Self::PartlyGranted => format!("Root has granted only a part of {folders} to this page."),
            Self::Protected => format!("This page never shows {folders}, where the server keeps secrets."),
            Self::InsideGranted => format!(
                "This page has no snapshot of the job that names {folders}. A folder inside a granted one may need a \
                 grant of its own, because a link could lead from there to other files."
            ),
            Self::NoBackup => format!("This page has no snapshot of the job that names {folders} yet."),
        }
    }
}

impl GrantWatcher {
    /// Asks the agent, because root can change the grant at any time, and a policy can change the sources.
    pub(super) async fn scope(&self, env: &Env, listing: &[ListedSnapshot]) -> GrantScope {
        let agent = LocalLink::new(node_host::local::dialer());
        let Ok(status) = local::status(&agent).await else { return GrantScope::default() };
        let Some(granted) = FolderGrant::folders_in(&status) else { return GrantScope::default() };
        if *self.first_grant.get_or_init(|| granted.clone()) != granted {
            return GrantScope { granted: Some(granted), has_changed: true, ..GrantScope::default() };
        }

        let mut shown: Vec<&Path> = listing.iter().flat_map(display::sources).collect();
        shown.sort();
        shown.dedup();
        let sources = doubtful_sources(&status.folders, &granted, &shown);
        let files = env.files.clone();
        // A grant has real paths, whereas a snapshot has a source under the path that the policy gives.
        let find_links = move || -> (Vec<PathBuf>, Vec<PathBuf>) {
            sources.into_iter().partition(|source| repo::resolve_parents(&*files, source) == *source)
        };
        let (direct, linked) = run_blocking(&*env.blocking, find_links).await;
        let mut scope = GrantScope::new(&direct, granted, &shown);
        for source in linked.iter().map(safe_path) {
            scope.unshown.push(format!(
                "{source} lies behind a link, which this page never follows. Give its job the real path."
            ));
        }
        scope
    }
}

/// The sources that the page's snapshots do not name. One with a wildcard stands for the folder above its matches.
fn doubtful_sources(sources: &[String], granted: &[String], shown: &[&Path]) -> Vec<PathBuf> {
    let has_wildcard = |path: &Path| path.to_string_lossy().contains(['*', '?', '[']);
    let mut doubtful = Vec::new();
    for source in sources.iter().map(Path::new).filter(|source| source.is_absolute()) {
        let Some(folder) = source.ancestors().find(|folder| !has_wildcard(folder)) else { continue };
        let is_granted = granted.iter().any(|granted| folder.starts_with(Path::new(granted)));
        let shows_matches = folder != source && is_granted && shown.iter().any(|path| path.starts_with(folder));
        if !shows_matches && !shown.contains(&folder) && !doubtful.iter().any(|other| other == folder) {
            doubtful.push(folder.to_path_buf());
        }
    }
    doubtful
}

impl GrantScope {
    fn new(sources: &[PathBuf], granted: Vec<String>, shown: &[&Path]) -> Self {
        let granted_paths: Vec<&Path> = granted.iter().map(Path::new).collect();
        let mut unshown = Vec::new();
        let mut grantable = Vec::new();
        for reason in UnshownReason::ALL {
            let has_reason = |source: &&Path| UnshownReason::of(source, &granted_paths, shown) == Some(reason);
            let folders: Vec<&Path> = sources.iter().map(PathBuf::as_path).filter(has_reason).collect();
            if folders.is_empty() {
                continue;
            }
            let names: Vec<String> = folders.iter().map(safe_path).collect();
            unshown.push(reason.sentence(&names.join(", ")));
            if reason != UnshownReason::NoBackup {
                grantable.extend(folders.into_iter().filter(|folder| check_folder(folder, None).is_ok()));
            }
        }

        // The command replaces the grant, so it repeats the present folders.
        let start = CommandLine::new("web files").with_sudo(!node_host::is_in_own_image());
        let all_folders = granted_paths.iter().chain(&grantable);
        let command = all_folders.fold(start, CommandLine::arg);
        let command = (!grantable.is_empty()).then_some(command);
        Self { granted: Some(granted), has_changed: false, unshown, command }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.granted.as_ref().is_some_and(Vec::is_empty)
    }

    /// Whether the path lies in a granted folder. The server carries out an order to restore only such a path.
    /// If the grant is unknown, the server decides.
    pub(super) fn covers(&self, path: &Path) -> bool {
        self.granted.as_ref().is_none_or(|granted| granted.iter().any(|folder| path.starts_with(folder)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scope(sources: &[&str], granted: &[&str], shown: &[&str]) -> GrantScope {
        let owned = |paths: &[&str]| paths.iter().map(|path| (*path).to_owned()).collect::<Vec<_>>();
        let shown: Vec<&Path> = shown.iter().map(Path::new).collect();
        GrantScope::new(&doubtful_sources(&owned(sources), &owned(granted), &shown), owned(granted), &shown)
    }

    #[test]
    fn each_folder_is_named_with_its_own_reason() {
        let sources = ["/srv/a", "/srv/a/b/hourly", "/srv/ab", "/srv/my music", "/home", "/etc", "/new", "/data/x/y"];
        let scope = scope(&sources, &["/srv/a", "/home/ada", "/new", "/data"], &["/srv/a", "/home/ada"]);
        let expected = [
            "Root has not granted /srv/ab, /srv/my music to",
            "Root has granted only a part of /home to",
            "This page has no snapshot of the job that names /srv/a/b/hourly, /data/x/y. A folder",
            "This page has no snapshot of the job that names /new yet.",
            "This page never shows /etc,",
        ];
        assert_eq!(scope.unshown.len(), expected.len());
        for (sentence, start) in scope.unshown.iter().zip(expected) {
            assert!(sentence.starts_with(start), "{sentence}");
        }
        assert_eq!(
            scope.command.unwrap().text(),
            "sudo nuthatch web files /srv/a /home/ada /new /data /srv/ab '/srv/my music' /home /srv/a/b/hourly /data/x/y"
        );
    }

    #[test]
    fn a_wildcard_stands_for_the_folder_above_its_matches() {
        let scope = scope(&["/srv/*", "/data/*/mail", "/data/x?"], &["/srv"], &["/srv/a"]);
        assert_eq!(scope.unshown, ["Root has not granted /data to this page."]);
        assert_eq!(scope.command.unwrap().text(), "sudo nuthatch web files /srv /data");
    }

    #[test]
    fn no_command_is_offered_that_would_be_refused_or_change_nothing() {
        for sources in [&["/srv/a"][..], &["/srv/a", "/etc"], &["/"]] {
            assert!(scope(sources, &["/srv/a"], &["/srv/a"]).command.is_none(), "{sources:?}");
        }
        assert!(scope(&["/srv/a"], &["/srv/a"], &["/srv/a"]).unshown.is_empty());
    }
}
