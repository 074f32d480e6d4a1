//! The scanner's steps for an import, which take the place of the directory walk. See `backup::import`.

use std::sync::Arc;

use env::files::SourceFile as _;
use protocol::{
    format::tree::{Entry, What},
    limits,
    path::{Path, PathBuf},
};

use super::{
    Need, Scanner, Step, broken_stream,
    frame::{Frame, Waiting},
    read_file::Open,
    volumes::Volumes,
    xattrs_len,
};
use crate::{
    backup::{
        batch::Item,
        import::{Import, ImportKind, ImportMetadata, ImportedFile, Tree, Visit, Walk},
        parent::{Before, Parents},
    },
    error::RepoError,
};

/// The pass that an import is in.
pub(super) enum Importing {
    /// Reads entries and stores their content.
    Reading { import: Arc<Import>, tree: Tree, sources: Vec<PathBuf> },
    /// Writes the directories.
    Walking(Walk),
}

impl Scanner {
    /// Makes the scanner read an import, whose entries were made from these sources.
    pub(in crate::backup) fn import(&mut self, import: Arc<Import>, sources: Vec<PathBuf>) {
        // All entries are on volume 0.
        self.volumes = Volumes::default();
        self.volumes.number(0, Path::new("/"));
        self.importing = Some(Importing::Reading { tree: Tree::new(import.origin.taken_at), import, sources });
    }

    /// Takes the next entry of an import. Returns a step if the step ends here.
    pub(super) fn import_next(&mut self) -> Option<Step> {
        let next = match self.importing.take()? {
            Importing::Reading { import, tree, sources } => {
                self.read_entry(import, tree, sources).map(|next| (next, None))
            }
            Importing::Walking(mut walk) => self.write_entry(&mut walk).map(|need| (Importing::Walking(walk), need)),
        };
        match next {
            Ok((importing, need)) => {
                self.importing = Some(importing);
                need.map(Step::Need)
            }
            Err(error) => Some(Step::Failed(error)),
        }
    }

    /// Adds the next entry of an import to its tree, and starts to read it if it is a file. Returns the next state,
    /// which is the second pass once the entries have ended.
    fn read_entry(
        &mut self,
        import: Arc<Import>,
        mut tree: Tree,
        sources: Vec<PathBuf>,
    ) -> Result<Importing, RepoError> {
        let next = import.entries().next_entry().map_err(|error| broken_stream(&error))?;
        let Some(entry) = next else {
            let (walk, root, found) =
                Walk::start(tree, &sources, |path| ImportMetadata::of_directory(&*self.files, path))?;
            if !sources.is_empty() && found != sources && import.entries().must_fit_sources() {
                return Err(RepoError::invalid(format!(
                    "its entries {found:?} do not each belong to exactly one of the sources, so no snapshot was \
                     created. Give one --source for each, or only the directory that contains them all"
                )));
            }
            import.sources.get_or_init(|| found);
            self.item(Item::Root(root), 0);
            return Ok(Importing::Walking(walk));
        };

        if let ImportKind::File { len, holes } = &entry.kind {
            let file = ImportedFile::new(import.clone(), *len, holes)
                .map_err(|reason| RepoError::invalid(format!("the entry {:?} {reason}", entry.path)))?;
            let metadata = file.metadata().map_err(|error| broken_stream(&error))?;
            self.begin(Open::imported(Box::new(file), metadata));
        }
        for (path, reason) in tree.add(entry)? {
            self.problem(&path, reason);
        }
        Ok(Importing::Reading { import, tree, sources })
    }

    /// Adds the next entry of the second pass to the batch, or returns a parent's node that must be supplied first. It
    /// follows the parent snapshot as a backup does, so that unchanged directories are not stored again.
    fn write_entry(&mut self, walk: &mut Walk) -> Result<Option<Need>, RepoError> {
        let before = match walk.peek().zip(self.stack.last_mut()).map(|(name, frame)| frame.parents.lookup(name)) {
            Some(Before::Needs(branch)) => {
                let Some(names) = self.ahead.take(&branch) else { return Ok(Some(Need::Names(branch))) };
                self.supply(super::Supply::Names(Some(names)));
                return Ok(None);
            }
            Some(Before::Found(entries)) => entries,
            None => Vec::new(),
        };

        match walk.step()? {
            Visit::Enter(entry) => {
                let directory =
                    |was: Entry| if let What::Directory { content } = was.what { Some(content) } else { None };
                let parents = Parents::new(before.into_iter().filter_map(directory).collect());
                self.stack.push(Frame::new(None, Waiting::named(Default::default()), parents));
                let len = xattrs_len(&entry.xattrs);
                self.item(Item::Enter(entry), len);
            }
            Visit::File { entry, content, is_first } => {
                let len = xattrs_len(&entry.xattrs) + limits::INLINE_BYTES_MAX;
                self.item(Item::ImportedName { entry, content, is_first }, len);
            }
            Visit::Other(entry) => {
                let len = xattrs_len(&entry.xattrs);
                self.item(Item::Whole { entry, linked: false }, len);
            }
            Visit::Leave => {
                self.stack.pop();
                self.ended = self.stack.is_empty();
                if !self.ended {
                    self.item(Item::Leave, 0);
                    self.progress.directories.add(1);
                }
            }
        }
        Ok(None)
    }
}
