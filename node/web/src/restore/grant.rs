//! Compares a server's folders with those that root has granted to its page, so that the page can name the others.

use std::sync::OnceLock;

use actors_client::{
    LocalLink,
    folder_grant::{FolderGrant, check_folder},
    snapshots::ListedSnapshot,
};
use node_host::text::safe_path;
use node_session::local;
use protocol::path::Path;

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
        if shown.iter().any(|folder| source.starts_with(folder)) {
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
                "No backup that this page may read has {folders}. A job's folder that lies inside a granted one may \
                 need a grant of its own."
            ),
            Self::NoBackup => format!("No backup that this page may read has {folders} yet."),
        }
    }
}

impl GrantWatcher {
    /// Asks the agent, because root can change the grant at any time, and a policy can change the sources.
    pub(super) async fn scope(&self, listing: &[ListedSnapshot]) -> GrantScope {
        let agent = LocalLink::new(node_host::local::dialer());
        let Ok(status) = local::status(&agent).await else { return GrantScope::default() };
        let Some(granted) = FolderGrant::folders_in(&status) else { return GrantScope::default() };
        if *self.first_grant.get_or_init(|| granted.clone()) != granted {
            return GrantScope { granted: Some(granted), has_changed: true, ..GrantScope::default() };
        }

        let mut shown: Vec<&Path> = listing.iter().flat_map(display::sources).collect();
        shown.sort();
        shown.dedup();
        GrantScope::new(&status.folders, granted, &shown)
    }
}

impl GrantScope {
    fn new(sources: &[String], granted: Vec<String>, shown: &[&Path]) -> Self {
        let granted_paths: Vec<&Path> = granted.iter().map(Path::new).collect();
        let mut unshown = Vec::new();
        let mut grantable = Vec::new();
        for reason in UnshownReason::ALL {
            let has_reason = |source: &&Path| UnshownReason::of(source, &granted_paths, shown) == Some(reason);
            let folders: Vec<&Path> = sources.iter().map(Path::new).filter(has_reason).collect();
            if folders.is_empty() {
                continue;
            }
            let names: Vec<String> = folders.iter().map(|folder| safe_path(folder)).collect();
            unshown.push(reason.sentence(&names.join(", ")));
            if reason != UnshownReason::NoBackup {
                grantable.extend(folders.into_iter().filter(|folder| check_folder(folder, None).is_ok()));
            }
        }

        // The command replaces the grant, so it repeats the present folders.
        let all_folders = granted_paths.iter().chain(&grantable);
        let command = all_folders.fold(CommandLine::new("web files").with_sudo(true), CommandLine::arg);
        let command = (!grantable.is_empty()).then_some(command);
        Self { granted: Some(granted), has_changed: false, unshown, command }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.granted.as_ref().is_some_and(Vec::is_empty)
    }

    /// Whether the path lies in a granted folder. The server carries out an order to restore only such a path.
    pub(super) fn covers(&self, path: &Path) -> bool {
        self.granted.iter().flatten().any(|folder| path.starts_with(folder))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scope(sources: &[&str], granted: &[&str], shown: &[&str]) -> GrantScope {
        let owned = |paths: &[&str]| paths.iter().map(|path| (*path).to_owned()).collect::<Vec<_>>();
        GrantScope::new(&owned(sources), owned(granted), &shown.iter().map(Path::new).collect::<Vec<_>>())
    }

    #[test]
    fn each_folder_is_named_with_its_own_reason() {
        let sources = ["/srv/a", "/srv/a/hourly", "/srv/ab", "/srv/my music", "/home", "/etc", "/new", "/data/x/y"];
        let scope = scope(&sources, &["/srv/a", "/home/ada", "/new", "/data"], &["/srv/a", "/home/ada"]);
        let expected = [
            "Root has not granted /srv/ab, /srv/my music to",
            "Root has granted only a part of /home to",
            "No backup that this page may read has /data/x/y. A job",
            "No backup that this page may read has /new yet.",
            "This page never shows /etc,",
        ];
        assert_eq!(scope.unshown.len(), expected.len());
        for (sentence, start) in scope.unshown.iter().zip(expected) {
            assert!(sentence.starts_with(start), "{sentence}");
        }
        assert_eq!(
            scope.command.unwrap().text(),
            "sudo nuthatch web files /srv/a /home/ada /new /data /srv/ab '/srv/my music' /home /data/x/y"
        );
    }

    #[test]
    fn no_command_is_offered_that_would_be_refused_or_change_nothing() {
        for sources in [&["/srv/a"][..], &["/srv/a", "/etc"], &["/"]] {
            assert!(scope(sources, &["/srv/a"], &["/srv/a"]).command.is_none(), "{sources:?}");
        }
        assert!(scope(&["/srv/a"], &["/srv/a"], &["/srv/a"]).unshown.is_empty());
    }
}
