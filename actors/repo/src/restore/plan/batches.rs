//! Groups files into batches: as many files, or as much of one file, as fits in memory at once.

use std::sync::Arc;

use env::files::{self, Directory, Kind, Limitation};
use protocol::{
    format::{
        content::Piece,
        list::ListCursor,
        tree::{Entry, EntryContent, Xattr},
    },
    path::{Path, PathBuf},
    system::System,
};

use super::{
    hard_links::{HardLinks, LinkRelation, LinkSource},
    select::{RestoreSelector, SelectionVerdict},
};
use crate::{
    context::RepoContext,
    error::{RepoError, RepoErrorKind as ErrorKind},
    restore::{
        OverwritePolicy,
        attributes::{
            owners::OwnerMapping,
            privacy,
            privileges::{RestoreRights, SkippedAttributes},
        },
        device::is_device_path,
        steps::{FilePart, FilePiece, PlannedHardLink, RestoreStep, WalkedBatch},
        target::destination,
    },
    view::{
        trees::TreeReader,
        walk::{SnapshotWalk, WalkEvent},
    },
};

/// The maximum number of steps in a batch.
const STEPS_MAX: usize = 2048;
/// The maximum number of pieces in a batch. Holes can be numerous and do not count towards the byte limit.
const PIECES_MAX: usize = 64 << 10;

/// The starting point of the walk.
pub enum WalkStart {
    /// At a directory, which becomes the target. Its attributes are set if they are given.
    Directory(SnapshotWalk, Option<files::Attributes>),
    /// At a single non-directory entry, with its destination. `None` once it has been emitted.
    Single(Option<Box<(PathBuf, Entry)>>),
}

/// Walks a tree and cuts it into batches.
pub struct BatchWalker {
    context: RepoContext,
    target: PathBuf,
    /// The open target. `None` in a dry run if it does not exist.
    target_directory: Option<Arc<dyn Directory>>,
    overwrite: OverwritePolicy,
    rights: RestoreRights,
    selector: RestoreSelector,
    owners: OwnerMapping,
    start: WalkStart,
    /// The destinations of the images of block devices.
    device_images: Vec<PathBuf>,
    directories: Vec<SelectedDirectory>,
    /// The file that the last batch did not finish.
    unfinished_file: Option<UnbatchedFile>,
    hard_links: HardLinks,
    /// Whether the entries are left to their owners alone.
    pub makes_private: bool,
}

struct SelectedDirectory {
    /// The target, followed by the stored names.
    path: PathBuf,
    attributes: files::Attributes,
    skipped_attributes: SkippedAttributes,
    verdict: SelectionVerdict,
    /// Whether the patterns include it.
    is_included: bool,
    /// Whether its `RestoreStep::Enter` has been emitted.
    is_entered: bool,
    /// Whether the target cannot hold its name, and that has been reported.
    is_refused: bool,
}

struct UnbatchedFile {
    path: PathBuf,
    link_source: Option<Arc<LinkSource>>,
    attributes: files::Attributes,
    link_count: u64,
    len: u64,
    cursor: ListCursor<Piece>,
    offset: u64,
    is_first_part: bool,
}

/// A batch under construction.
#[derive(Default)]
struct BatchBuilder {
    walked: WalkedBatch,
    bytes: usize,
    piece_count: usize,
}

impl BatchWalker {
    pub fn new(
        context: RepoContext,
        target: PathBuf,
        directory: Option<Arc<dyn Directory>>,
        overwrite: OverwritePolicy,
        rights: RestoreRights,
        (selector, owners): (RestoreSelector, OwnerMapping),
        start: WalkStart,
        images: Vec<PathBuf>,
    ) -> Self {
        let levels = Vec::new();
        let links = HardLinks::default();
        Self {
            context,
            target,
            target_directory: directory,
            overwrite,
            rights,
            selector,
            owners,
            start,
            device_images: images,
            directories: levels,
            unfinished_file: None,
            hard_links: links,
            makes_private: false,
        }
    }

    /// Walks the snapshot until a batch has about `bytes_max` bytes of plaintext, or too many steps or pieces. A file
    /// that does not fit continues in the next batch.
    pub async fn next_batch(&mut self, trees: &TreeReader, bytes_max: usize) -> Result<WalkedBatch, RepoError> {
        let mut builder = BatchBuilder::default();
        loop {
            if let Some(file) = self.unfinished_file.take() {
                self.add_file_part(trees, &mut builder, file, bytes_max).await?;
                if self.unfinished_file.is_some() {
                    return Ok(builder.walked);
                }
            }
            let is_full = builder.bytes >= bytes_max
                || builder.walked.steps.len() >= STEPS_MAX
                || builder.piece_count >= PIECES_MAX;
            if is_full {
                return Ok(builder.walked);
            }

            match &mut self.start {
                WalkStart::Single(single) => match single.take() {
                    Some(single) => self.add_entry(&mut builder, single.0, single.1).await,
                    None => return Ok(self.finish_last_batch(builder, None)),
                },
                WalkStart::Directory(walk, attributes) => match walk.next(trees).await? {
                    Some(event) => self.handle_event(&mut builder, event).await,
                    // The directory at which the walk started ends with no event of its own.
                    None => {
                        let leave_target = attributes.take().map(RestoreStep::Leave);
                        return Ok(self.finish_last_batch(builder, leave_target));
                    }
                },
            }
        }
    }

    /// Finishes the last batch of the restore, with `step` as its final step.
    fn finish_last_batch(&self, mut builder: BatchBuilder, step: Option<RestoreStep>) -> WalkedBatch {
        if self.hard_links.untracked_count > 0 {
            let reason = format!(
                "{} hard links were restored as separate files, because there are too many to track",
                self.hard_links.untracked_count
            );
            builder.walked.outcome.problems.add(&self.target, reason);
        }
        builder.walked.steps.extend(step);
        builder.walked.is_last = true;
        builder.walked
    }

    /// Skips the rest of the file that the last batch did not finish.
    pub fn skip_unfinished_file(&mut self) {
        self.unfinished_file = None;
    }

    /// Adds the steps or problems for one event of the snapshot's walk to the batch.
    async fn handle_event(&mut self, builder: &mut BatchBuilder, event: WalkEvent) {
        match event {
            WalkEvent::Enter(path, entry) => self.enter_directory(builder, path, entry),
            WalkEvent::Leave(path) => {
                // An excluded directory was never pushed, and one without a selected entry was never entered.
                if let Some(frame) = self.directories.pop_if(|frame| frame.path == path)
                    && frame.is_entered
                {
                    builder.walked.steps.push(RestoreStep::Leave(frame.attributes));
                }
            }
            WalkEvent::Withheld(path) => {
                // The agent has hidden other users' entries here. A pattern may match one of them, but a directory
                // that only leads to a selected path loses nothing.
                let relative_path = path.strip_prefix(&self.target).unwrap_or(&path);
                builder.walked.outcome.has_withheld |= self.selector.is_within_paths(relative_path);
            }
            WalkEvent::Damaged(path, error) => {
                let reason = format!("part of it cannot be read from the snapshot: {}", error.full_message());
                builder.walked.outcome.has_damage = true;
                builder.walked.outcome.problems.add(&path, reason);
            }
            WalkEvent::NonDirectory(path, entry) => {
                let is_parent_included = self.directories.last().is_some_and(|frame| frame.is_included);
                let relative_path = path.strip_prefix(&self.target).unwrap_or(&path);
                let is_dir = false;
                let (verdict, _) = self.selector.evaluate(relative_path, is_dir, is_parent_included);
                if verdict == SelectionVerdict::Selected {
                    self.add_entry(builder, path, entry).await;
                }
            }
        }
    }

    /// Gives an entry the owner and the permissions that it gets here.
    fn adapt(&self, entry: &mut Entry) {
        self.owners.map_to_local(entry);
        if self.makes_private {
            privacy::make_private(entry);
        }
    }

    /// Pushes a directory on the stack, or skips it if it is not selected. A directory that may only lead to selected
    /// entries is not emitted until one is found.
    fn enter_directory(&mut self, builder: &mut BatchBuilder, path: PathBuf, mut entry: Entry) {
        self.adapt(&mut entry);
        let is_parent_included = self.directories.last().is_some_and(|frame| frame.is_included);
        let relative_path = path.strip_prefix(&self.target).unwrap_or(&path);
        let is_dir = true;
        let (verdict, is_included) = self.selector.evaluate(relative_path, is_dir, is_parent_included);
        if verdict == SelectionVerdict::Excluded {
            return self.skip_directory();
        }
        if self.selector.is_within_paths(relative_path) {
            builder.walked.outcome.cloud_only.add(&entry, &path);
        }
        if verdict == SelectionVerdict::Selected {
            builder.walked.outcome.older_entries.add_if_older(&entry, &path);
        }

        let mut skipped = SkippedAttributes::default();
        let flags = entry.flags_on(self.rights.platform.target);
        let attributes =
            self.rights.settable_attributes(Kind::Directory, &entry.attributes, flags, entry.xattrs, &mut skipped);
        self.directories.push(SelectedDirectory {
            path,
            attributes,
            skipped_attributes: skipped,
            verdict,
            is_included,
            is_entered: false,
            is_refused: false,
        });
        // Nothing below a directory can be restored if the target cannot hold its name.
        if verdict == SelectionVerdict::Selected && !self.emit_pending_directories(builder) {
            self.skip_directory();
        }
    }

    fn skip_directory(&mut self) {
        if let WalkStart::Directory(walk, _) = &mut self.start {
            walk.skip_directory();
        }
    }

    /// Emits `RestoreStep::Enter` for each directory on the stack that has none yet. Returns false if the target cannot
    /// hold one of their names.
    fn emit_pending_directories(&mut self, builder: &mut BatchBuilder) -> bool {
        let first_pending =
            self.directories.iter().rposition(|frame| frame.is_entered).map_or(0, |position| position + 1);
        for frame in &mut self.directories[first_pending..] {
            let path = match self.rights.platform.destination_path(&self.target, &frame.path) {
                Ok(path) => path,
                Err(error) => {
                    // Every entry below it comes here again, and the directory is reported only once.
                    if !frame.is_refused {
                        frame.is_refused = true;
                        let reason = format!("nothing in it was restored: {error}; restore it by its own path");
                        builder.walked.outcome.limitations.add(Limitation::Name, &frame.path, &reason);
                    }
                    return false;
                }
            };
            frame.is_entered = true;
            builder.walked.outcome.skipped_attributes.merge(frame.skipped_attributes);
            builder.bytes += step_memory(&frame.path, &frame.attributes);
            builder.walked.steps.push(RestoreStep::Enter(path, frame.attributes.clone(), frame.verdict));
        }
        true
    }

    /// Adds a selected entry other than a directory to the batch, or reports why it cannot be restored. A regular file
    /// becomes `unfinished_file`, and `add_file_part` then adds its content.
    async fn add_entry(&mut self, builder: &mut BatchBuilder, path: PathBuf, mut entry: Entry) {
        // The target cannot hold the name of a parent, which has been reported.
        if !self.emit_pending_directories(builder) {
            return;
        }

        let platform = self.rights.platform;
        let outcome = &mut builder.walked.outcome;
        let path = match platform.destination_path(&self.target, &path) {
            Ok(path) => path,
            Err(error) => {
                let reason = format!("{error}; save it under another name with `nuthatch dump`");
                return outcome.limitations.add(Limitation::Name, &path, &reason);
            }
        };
        if matches!(entry.what, EntryContent::File { .. })
            && self.device_images.contains(&path)
            && is_device_path(&path)
        {
            let reason = "it is the image of a device: write it with `nuthatch restore SNAPSHOT:PATH DEVICE`";
            return outcome.problems.add(&path, reason);
        }
        outcome.older_entries.add_if_older(&entry, &path);
        if let Some(xattr) = entry.xattrs.first()
            && platform.target == System::Windows
        {
            outcome.note_unsupported(
                &path,
                &format!("the extended attribute {:?}", String::from_utf8_lossy(&xattr.name.0)),
            );
        }

        let flags = entry.flags_on(platform.target);
        let link_kind = entry.windows_metadata().link;
        self.adapt(&mut entry);
        let kind = match restorable_kind(&entry.what) {
            Some(kind) if entry.check_critical().is_ok() => kind,
            _ => {
                let reason = "it has something that this program does not know: update nuthatch, and restore it again";
                return builder.walked.outcome.problems.add(&path, reason);
            }
        };
        let skipped = &mut builder.walked.outcome.skipped_attributes;
        let attributes = self.rights.settable_attributes(kind, &entry.attributes, flags, entry.xattrs, skipped);
        builder.bytes += step_memory(&path, &attributes);

        let len = if let EntryContent::File { len, .. } = entry.what { len } else { 0 };
        let mut link_source = None;
        // An entry that is kept must not become the source of later hard links.
        if entry.attributes.links > 1 && !self.keeps_existing(&path, &attributes, len).await {
            match self.hard_links.relate(&path, &entry.attributes, &entry.what) {
                LinkRelation::Unlinked => {}
                LinkRelation::FirstName(first) => link_source = Some(first),
                LinkRelation::FurtherName(first) => {
                    builder
                        .walked
                        .steps
                        .push(RestoreStep::HardLink(path, PlannedHardLink { source: first, attributes, len }));
                    return;
                }
            }
        }

        match entry.what {
            EntryContent::File { len, content } => {
                let links = entry.attributes.links;
                let cursor = ListCursor::new(content);
                self.unfinished_file = Some(UnbatchedFile {
                    path,
                    link_source,
                    attributes,
                    link_count: links,
                    len,
                    cursor,
                    offset: 0,
                    is_first_part: true,
                });
            }
            what => {
                builder.walked.steps.push(RestoreStep::CreateSpecial(path, what, link_kind, attributes, link_source))
            }
        }
    }

    /// Whether the existing entry at `path` is kept, in which case later entries must not be linked to it.
    async fn keeps_existing(&self, path: &Path, attributes: &files::Attributes, len: u64) -> bool {
        if !self.overwrite.may_keep_existing() {
            return false;
        }
        let Some(target) = self.target_directory.clone() else { return false };
        let relative_path = path.strip_prefix(&self.target).unwrap_or(path).to_path_buf();
        let existing = self.context.run_blocking(move || destination::stat_below(target, &relative_path)).await;
        existing.is_ok_and(|existing| self.overwrite.keeps_file(&existing, attributes, len))
    }

    /// Adds as many pieces of a file as fit into the batch. The rest stays in `unfinished_file` for the next batch.
    async fn add_file_part(
        &mut self,
        trees: &TreeReader,
        builder: &mut BatchBuilder,
        mut file: UnbatchedFile,
        bytes_max: usize,
    ) -> Result<(), RepoError> {
        // Most files have one piece, and a plan holds tens of thousands of files.
        let mut pieces = Vec::with_capacity(1);
        let mut read_error = None;
        // The loop yields whether the file ends in this batch.
        let is_last = loop {
            if builder.bytes >= bytes_max || builder.piece_count >= PIECES_MAX {
                break false;
            }
            match trees.next_piece(&mut file.cursor).await {
                Ok(Some(piece)) => {
                    let offset = file.offset;
                    let len = piece.len();
                    let file_piece = FilePiece { offset, piece, is_unchanged: false, is_resumed: false };
                    builder.piece_count += 1;
                    builder.bytes += if file_piece.is_hole() { 0 } else { len as usize };
                    file.offset = offset.saturating_add(len);
                    pieces.push(file_piece);
                }
                Ok(None) => break true,
                Err(error) if matches!(error.kind, ErrorKind::Corrupt | ErrorKind::NotFound) => {
                    // A damaged chunk list ends only this file. The write stage reports it.
                    read_error = Some(error);
                    break true;
                }
                Err(error) => return Err(error),
            }
        };

        let part = FilePart {
            link_source: file.link_source.clone(),
            attributes: file.attributes.clone(),
            link_count: file.link_count,
            file_len: file.len,
            is_image: self.device_images.contains(&file.path),
            pieces,
            is_first: file.is_first_part,
            is_last,
            read_error,
        };
        builder.walked.steps.push(RestoreStep::WritePart(file.path.clone(), part));
        if !is_last {
            self.unfinished_file = Some(UnbatchedFile { is_first_part: false, ..file });
        }
        Ok(())
    }
}

/// The memory used by a step, excluding file data.
pub fn step_memory(path: &Path, attributes: &files::Attributes) -> usize {
    path.as_os_str().len() + attributes.xattrs.iter().map(Xattr::len).sum::<usize>()
}

/// The kind of entry that a restore creates, unless this release does not know it.
pub fn restorable_kind(what: &EntryContent) -> Option<Kind> {
    Some(match what {
        EntryContent::File { .. } => Kind::File,
        EntryContent::Directory { .. } => Kind::Directory,
        EntryContent::Symlink { .. } => Kind::Symlink,
        EntryContent::Fifo => Kind::Fifo,
        EntryContent::Socket => Kind::Socket,
        EntryContent::CharDevice { .. } => Kind::CharDevice,
        EntryContent::BlockDevice { .. } => Kind::BlockDevice,
        EntryContent::Other => return None,
    })
}
