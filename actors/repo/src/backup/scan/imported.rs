//! The scanner's steps for an import, which take the place of the directory walk. See `backup::import`.

use std::sync::Arc;

use env::{Files, files::SourceFile as _};
use protocol::{limits, path::PathBuf};

use super::{
    WalkStep, broken_stream_error,
    directory::{DirectoryStack, directory_contents},
    file::{CurrentFile, open_file::OpenSourceFile},
    output::{batch_builder::BatchBuilder, report::WalkReport},
    xattrs_memory_bytes,
};
use crate::{
    backup::{
        import::{ImportKind, ImportMetadata, ImportStep, ImportTree, ImportWalk, ImportedFile, SharedImport},
        parents::cursor::ParentLookup,
        pipeline::batch::WalkItem,
        sources::plan::SourceTree,
    },
    error::RepoError,
    progress::RunProgress,
};

/// The pass that an import is in.
pub enum ImportPass {
    /// Reads entries and stores their content.
    StoringContent { import: Arc<SharedImport>, tree: ImportTree, sources: Vec<PathBuf> },
    /// Writes the directories.
    WritingDirectories(ImportWalk),
}

impl ImportPass {
    /// Starts an import whose entries were made from these sources.
    pub fn new(import: Arc<SharedImport>, sources: Vec<PathBuf>) -> Self {
        Self::StoringContent { tree: ImportTree::new(import.origin.taken_at), import, sources }
    }

    /// Takes the next entry. Returns the pass that continues, and a request if a parent's node must be supplied first.
    pub fn advance(
        self,
        stack: &mut DirectoryStack,
        current_file: &mut CurrentFile,
        batch: &mut BatchBuilder,
        report: &mut WalkReport,
    ) -> Result<(Self, Option<WalkStep>), RepoError> {
        match self {
            Self::StoringContent { import, mut tree, sources } => {
                let next_entry = import.lock_entries().next_entry().map_err(|error| broken_stream_error(&error))?;
                let Some(entry) = next_entry else {
                    let walk = start_second_pass(&import, tree, &sources, stack.files(), batch)?;
                    return Ok((Self::WritingDirectories(walk), None));
                };

                import.newest_mtime.fetch_max(entry.metadata.mtime.secs, std::sync::atomic::Ordering::Relaxed);
                if let ImportKind::File { len, holes } = &entry.kind {
                    let file = ImportedFile::new(import.clone(), *len, holes)
                        .map_err(|reason| RepoError::invalid(format!("the entry {:?} {reason}", entry.path)))?;
                    let metadata = file.metadata().map_err(|error| broken_stream_error(&error))?;
                    current_file.start_reading(OpenSourceFile::from_import(Box::new(file), metadata), batch);
                }
                for (path, reason) in tree.add(entry)? {
                    report.add_problem(&path, reason);
                }
                Ok((Self::StoringContent { import, tree, sources }, None))
            }
            Self::WritingDirectories(mut walk) => {
                let node_request = write_next_entry(&mut walk, stack, batch, report.progress())?;
                Ok((Self::WritingDirectories(walk), node_request))
            }
        }
    }
}

/// Determines the sources of an import whose entries have all been read, and adds its root directory to the batch.
/// Returns the walk that writes the directories.
fn start_second_pass(
    import: &SharedImport,
    mut tree: ImportTree,
    named_sources: &[PathBuf],
    files: &dyn Files,
    batch: &mut BatchBuilder,
) -> Result<ImportWalk, RepoError> {
    tree.is_export = !import.lock_entries().must_fit_sources();
    let (walk, root, actual_sources) =
        ImportWalk::start(tree, named_sources, |path| ImportMetadata::of_local_directory(files, path))?;
    if !named_sources.is_empty() && actual_sources != named_sources && import.lock_entries().must_fit_sources() {
        return Err(RepoError::invalid(format!(
            "its entries {actual_sources:?} do not each belong to exactly one of the sources, so no snapshot was \
             created. Give one --source for each, or only the directory that contains them all"
        )));
    }
    import.sources.get_or_init(|| actual_sources);
    batch.add_small_item(WalkItem::RootDirectory(root));
    Ok(walk)
}

/// Adds the next entry of an import's directory tree to the batch. Returns `Some` if a parent snapshot's node must be
/// fetched first. It follows the parent as a backup does, so that unchanged directories are not stored again.
fn write_next_entry(
    walk: &mut ImportWalk,
    stack: &mut DirectoryStack,
    batch: &mut BatchBuilder,
    progress: &RunProgress,
) -> Result<Option<WalkStep>, RepoError> {
    let parent_lookup = walk.peek_name().zip(stack.current_mut()).map(|(name, frame)| frame.parent_cursor.lookup(name));
    let parent_entries = match parent_lookup {
        Some(ParentLookup::NeedsNode(branch)) => return Ok(stack.request_parent_node(branch)),
        Some(ParentLookup::Found(entries)) => entries,
        None => Vec::new(),
    };

    match walk.step()? {
        ImportStep::EnterDirectory(entry) => {
            stack.push_unlisted(SourceTree::default(), directory_contents(parent_entries));
            let variable_len = xattrs_memory_bytes(&entry.xattrs);
            batch.add_item(WalkItem::EnterDirectory(entry), variable_len);
        }
        ImportStep::File { entry, content_index, is_first_name } => {
            let variable_len = xattrs_memory_bytes(&entry.xattrs) + limits::INLINE_BYTES_MAX;
            batch.add_item(WalkItem::ImportedName { entry, content_index, is_first_name }, variable_len);
        }
        ImportStep::Special(entry) => {
            let variable_len = xattrs_memory_bytes(&entry.xattrs);
            batch.add_item(WalkItem::CompleteEntry { entry, expects_links: false }, variable_len);
        }
        ImportStep::LeaveDirectory => {
            stack.pop();
            // The assembly closes the root itself, when it commits.
            if !stack.is_empty() {
                batch.add_small_item(WalkItem::LeaveDirectory);
                progress.directories.add(1);
            }
        }
    }
    Ok(None)
}
