//! The walk's stack frame for one directory.

use std::{collections::BTreeMap, ffi::OsStr, os::unix::ffi::OsStrExt as _, sync::Arc};

use env::files::{Directory, Names};
use protocol::codec::blob::Blob;

use super::omissions::Omitted;
use crate::{
    backup::{parent::Parents, plan::Plan},
    paths,
};

/// A directory being walked, and what of it is still to be visited.
pub struct Frame {
    /// Itself. None on the way to a source: that is reached by its path, as it was named.
    pub directory: Option<Arc<dyn Directory>>,
    /// Whether patterns in files leave it out, or one above it, and it is only on the way to a source.
    pub is_left_out: bool,
    pub waiting: Waiting,
    pub parents: Parents,
    /// Names that were listed, and by which nothing was found.
    pub unfound: Vec<Blob>,
    pub omitted: Omitted,
}

impl Frame {
    /// At the first name.
    pub fn new(directory: Option<Arc<dyn Directory>>, waiting: Waiting, parents: Parents) -> Self {
        Self { directory, is_left_out: false, waiting, parents, unfound: Vec::new(), omitted: Omitted::default() }
    }
}

/// Names to be visited, in order.
pub struct Waiting {
    names: Names,
    /// The place of the next one.
    next: usize,
    told: BTreeMap<Blob, NamedSource>,
}

/// A name that a person told.
pub struct NamedSource {
    pub plan: Plan,
    /// Whether all of the directory is walked, so that it is visited anyway.
    pub is_listed: bool,
}

impl Waiting {
    /// What a directory told, sorted, and what a person told of it.
    pub fn listed(mut names: Names, plans: BTreeMap<Blob, Plan>) -> Self {
        let os = |name: &Blob| OsStr::from_bytes(&name.0).to_owned();
        let told = plans.into_iter().map(|(name, plan)| {
            let is_listed = names.has(&os(&name));
            (name, NamedSource { plan, is_listed })
        });
        let told: BTreeMap<Blob, NamedSource> = told.collect();
        let mut unlisted = told.iter().filter(|(_, told)| !told.is_listed).map(|(name, _)| os(name)).peekable();
        if unlisted.peek().is_some() && unlisted.all(|name| names.push(&name)) {
            names.sort();
        }
        names.shrink();
        Self { names, next: 0, told }
    }

    /// What a person told.
    pub fn named(plans: BTreeMap<Blob, Plan>) -> Self {
        Self::listed(Names::default(), plans)
    }

    /// The next name.
    pub fn peek(&self) -> Option<Blob> {
        self.names.get(self.next).map(paths::blob)
    }

    /// Goes on to the one after `name`, which is the next; says what a person told of that.
    pub fn pass(&mut self, name: &Blob) -> Option<NamedSource> {
        self.next += 1;
        self.told.remove(name)
    }
}

/// The source that is being walked.
pub struct Within {
    /// How many frames there are while the walk is in it.
    pub depth: usize,
    /// The file system that it is on.
    pub device: u64,
    /// Whether it was named in spite of patterns in files above it: these do not hold in it.
    pub is_apart: bool,
}
