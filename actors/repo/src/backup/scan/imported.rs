//! The scanner's steps for an import, which take the place of the directory walk. See `backup::import`.

use std::sync::Arc;

use env::{Files, files::SourceFile as _};
use protocol::{limits, path::PathBuf};

use super::{
    Step, broken_stream,
    directory::{DirectoryStack, directory_contents, frame::Waiting},
    file::{CurrentFile, open_file::Open},
    output::{batch_builder::BatchBuilder, report::WalkReport},
    xattrs_len,
};
use crate::{
    backup::{
        import::{Import, ImportKind, ImportMetadata, ImportedFile, Tree, Visit, Walk},
        parents::cursor::Before,
        pipeline::batch::Item,
    },
    error::RepoError,
    progress::Progress,
};

/// The pass that an import is in.
pub enum Importing {
    /// Reads entries and stores their content.
    Reading { import: Arc<Import>, tree: Tree, sources: Vec<PathBuf> },
    /// Writes the directories.
    Walking(Walk),
}

impl Importing {
    /// Starts an import whose entries were made from these sources.
    pub fn new(import: Arc<Import>, sources: Vec<PathBuf>) -> Self {
        Self::Reading { tree: Tree::new(import.origin.taken_at), import, sources }
    }

    /// Takes the next entry. Returns the pass that continues, and a request if a parent's node must be supplied first.
    pub fn advance(
        self,
        stack: &mut DirectoryStack,
        current_file: &mut CurrentFile,
        batch: &mut BatchBuilder,
        report: &mut WalkReport,
    ) -> Result<(Self, Option<Step>), RepoError> {
        match self {
            Self::Reading { import, mut tree, sources } => {
                let next_entry = import.entries().next_entry().map_err(|error| broken_stream(&error))?;
                let Some(entry) = next_entry else {
                    let walk = start_second_pass(&import, tree, &sources, stack.files(), batch)?;
                    return Ok((Self::Walking(walk), None));
                };

                if let ImportKind::File { len, holes } = &entry.kind {
                    let file = ImportedFile::new(import.clone(), *len, holes)
                        .map_err(|reason| RepoError::invalid(format!("the entry {:?} {reason}", entry.path)))?;
                    let metadata = file.metadata().map_err(|error| broken_stream(&error))?;
                    current_file.start_reading(Open::imported(Box::new(file), metadata), batch);
                }
                for (path, reason) in tree.add(entry)? {
                    report.add_problem(&path, reason);
                }
                Ok((Self::Reading { import, tree, sources }, None))
            }
            Self::Walking(mut walk) => {
                let node_request = write_next_entry(&mut walk, stack, batch, report.progress())?;
                Ok((Self::Walking(walk), node_request))
            }
        }
    }
}

/// Settles the sources of an import whose entries have ended, and adds its root directory to the batch.
fn start_second_pass(
    import: &Import,
    tree: Tree,
    named_sources: &[PathBuf],
    files: &dyn Files,
    batch: &mut BatchBuilder,
) -> Result<Walk, RepoError> {
    let (walk, root, actual_sources) =
        Walk::start(tree, named_sources, |path| ImportMetadata::of_directory(files, path))?;
    if !named_sources.is_empty() && actual_sources != named_sources && import.entries().must_fit_sources() {
        return Err(RepoError::invalid(format!(
            "its entries {actual_sources:?} do not each belong to exactly one of the sources, so no snapshot was \
             created. Give one --source for each, or only the directory that contains them all"
        )));
    }
    import.sources.get_or_init(|| actual_sources);
    batch.add_item(Item::Root(root), 0);
    Ok(walk)
}

/// Adds the next entry of the second pass to the batch, or requests a parent's node that must be supplied first. It
/// follows the parent snapshot as a backup does, so that unchanged directories are not stored again.
fn write_next_entry(
    walk: &mut Walk,
    stack: &mut DirectoryStack,
    batch: &mut BatchBuilder,
    progress: &Progress,
) -> Result<Option<Step>, RepoError> {
    let parent_lookup = walk.peek().zip(stack.current_mut()).map(|(name, frame)| frame.parents.lookup(name));
    let parent_entries = match parent_lookup {
        Some(Before::Needs(branch)) => return Ok(stack.request_parent_node(branch)),
        Some(Before::Found(entries)) => entries,
        None => Vec::new(),
    };

    match walk.step()? {
        Visit::Enter(entry) => {
            stack.push(None, Waiting::named(Default::default()), directory_contents(parent_entries));
            let variable_len = xattrs_len(&entry.xattrs);
            batch.add_item(Item::Enter(entry), variable_len);
        }
        Visit::File { entry, content, is_first } => {
            let variable_len = xattrs_len(&entry.xattrs) + limits::INLINE_BYTES_MAX;
            batch.add_item(Item::ImportedName { entry, content, is_first }, variable_len);
        }
        Visit::Other(entry) => {
            let variable_len = xattrs_len(&entry.xattrs);
            batch.add_item(Item::Whole { entry, linked: false }, variable_len);
        }
        Visit::Leave => {
            stack.pop();
            // The assembly closes the root itself, when it commits.
            if !stack.is_empty() {
                batch.add_item(Item::Leave, 0);
                progress.directories.add(1);
            }
        }
    }
    Ok(None)
}
