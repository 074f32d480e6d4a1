//! Translates a client's policy into the sources and rules of a backup.

use std::{
    ffi::OsString,
    path::{Component, Path, PathBuf},
};

use control::policy::{Layers, Member, Origin, Resolved};
use env::{
    Files,
    files::{Kind, Metadata},
};
use protocol::{
    ids::PublicKey,
    record::{Layer, Order, Selector},
};
use repo::{Progress, Rules};

/// Links that are followed from a source.
const LINKS_MAX: usize = 8;

/// What admins have signed for one client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Followed {
    /// The number of the policy index; 0 if there is none.
    pub number: u64,
    /// The client.
    pub member: Member,
    /// Its policies.
    pub layers: Layers,
    /// The orders that it believes, each with its author, the oldest first.
    pub orders: Vec<(Order, PublicKey)>,
    /// The number of the keyset by which all this was believed.
    pub keyset: u64,
    /// The key whose releases the root lets it install.
    pub release_key: Option<PublicKey>,
}

impl Followed {
    /// Its policies, and last what a person says for one run.
    pub fn with(&self, overrides: &Layer) -> Layers {
        let mut layers = self.layers.clone();
        layers.layers.push((Selector::Client(self.member.client), overrides.clone()));
        layers
    }
}

/// What policies leave out, from the root down. `adjust` has the last word on what they come to at each place.
pub fn places(layers: &Layers, adjust: impl Fn(Resolved) -> Resolved) -> Vec<(PathBuf, Rules)> {
    let mut paths = layers.paths();
    paths.insert("/".into());
    let rules = |path: &Path| {
        let resolved = adjust(layers.resolve_at(path));
        let values = resolved.values();
        let fixed = resolved.items("exclude").iter().zip(&values.exclude).filter(|(item, _)| item.fixed);
        Rules {
            overriding: fixed.map(|(_, pattern)| pattern.clone()).collect(),
            patterns: values.exclude,
            one_file_system: values.one_file_system,
            caches: values.exclude_caches,
            if_present: values.exclude_if_present.into_iter().map(OsString::from).collect(),
            no_ignore_files: !values.ignore_files,
            largest_file: values.largest_file,
            ..Rules::default()
        }
    };
    let places: Vec<(PathBuf, Rules)> = paths.into_iter().map(|path| (path.clone(), rules(&path))).collect();
    if places.iter().all(|(_, rules)| *rules == Rules::default()) { Vec::new() } else { places }
}

/// The exclude patterns that `--set` adds for one run.
pub(super) fn override_patterns(overrides: &Layer) -> Vec<String> {
    let layers = Layers { layers: vec![(Selector::Cluster, overrides.clone())], ..Layers::default() };
    layers.resolve().without_default_exclusions().values().exclude
}

/// What a policy names on a machine.
#[derive(Debug, Default)]
pub(super) struct Sources {
    /// What is there. Of a link, what it leads to: whoever names `/home` means the homes.
    pub found: Vec<PathBuf>,
    /// The sources that are symbolic links: the target of each, and the link.
    pub aliases: Vec<(PathBuf, PathBuf)>,
    /// Of each that cannot be backed up, why not.
    pub missing: Vec<String>,
}

impl Sources {
    /// Looks for them. Blocks.
    pub fn find(files: &dyn Files, resolved: &Resolved, progress: &Progress) -> Self {
        let mut sources = Self::default();
        for item in resolved.items("sources") {
            progress.access(Some(item.text.as_ref()));
            match follow(files, item.text.as_ref()) {
                Ok(Some(path)) => {
                    if path != Path::new(&item.text) {
                        sources.aliases.push((path.clone(), item.text.clone().into()));
                    }
                    sources.found.push(path);
                }
                Ok(None) if item.origin == Origin::Default => {}
                Ok(None) => sources.missing.push(format!("{} does not exist", item.text)),
                Err(why) => sources.missing.push(format!("{} {why}", item.text)),
            }
        }
        progress.access(None);
        sources.found.sort();
        sources.found.dedup();
        sources
    }
}

/// Where a path leads. None if it is not there; what else is wrong with it, the backup says.
fn follow(files: &dyn Files, path: &Path) -> Result<Option<PathBuf>, &'static str> {
    const NOWHERE: &str = "is a broken symbolic link";
    // Or any user could have root back up, in the place of his files, what he may not read.
    let is_foreign = |found: &Metadata| found.kind == Kind::Symlink && found.uid != 0 && files.may_set_owner();
    let mut path = path.to_owned();
    for links in 0..LINKS_MAX {
        if path.ancestors().skip(1).any(|above| files.look(above).is_ok_and(|found| is_foreign(&found))) {
            return Err("is below a symbolic link that root does not own: name the link's target instead");
        }
        let link = match files.look(&path) {
            Ok(found) if found.kind == Kind::Symlink => found,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                return if links == 0 { Ok(None) } else { Err(NOWHERE) };
            }
            _ => return Ok(Some(path)),
        };
        let target = files.place(&path).and_then(|(directory, name)| directory.read_link(name)).map_err(|_| NOWHERE)?;
        let is_same = |now: Metadata| (now.inode, now.ctime) == (link.inode, link.ctime);
        if is_foreign(&link) || !files.look(&path).is_ok_and(is_same) {
            return Err("is a symbolic link that root does not own: name its target instead");
        }
        path.pop();
        for part in Path::new(&target).components() {
            match part {
                Component::ParentDir => _ = path.pop(),
                Component::CurDir => {}
                part => path.push(part),
            }
        }
    }
    Err(NOWHERE)
}
