//! Groups files into batches: as many files, or as much of one file, as fits in memory at once.

use std::sync::Arc;

use env::files::{self, Directory, Kind, Limitation};
use protocol::{
    format::{
        content::Piece,
        list::Cursor,
        tree::{Entry, What, Xattr},
    },
    path::{Path, PathBuf},
    system::System,
};

use super::{
    hard_links::{First, HardLinks, LinkRelation},
    select::{Chooser, Verdict},
};
use crate::{
    context::Context,
    error::{Kind as ErrorKind, RepoError},
    restore::{
        Overwrite,
        attributes::{
            owners::Owners,
            privileges::{Left, Rights},
        },
        device::is_device_path,
        steps::{HardLink, Part, PieceAt, Step, Walked},
        target::destination,
    },
    view::{
        trees::TreeReader,
        walk::{Event, Walk},
    },
};

/// The maximum number of steps in a batch.
const STEPS_MAX: usize = 2048;
/// The maximum number of pieces in a batch. Holes can be numerous and do not count towards the byte limit.
const PIECES_MAX: usize = 64 << 10;

/// The starting point of the walk.
pub enum Start {
    /// At a directory, which becomes the target. Its attributes are set if they are given.
    Directory(Walk, Option<files::Attributes>),
    /// At a single non-directory entry, with its destination. `None` once it has been emitted.
    Single(Option<Box<(PathBuf, Entry)>>),
}

/// Walks a tree and cuts it into batches.
pub struct WaveReader {
    context: Context,
    target: PathBuf,
    /// The open target. `None` in a dry run if it does not exist.
    directory: Option<Arc<dyn Directory>>,
    overwrite: Overwrite,
    rights: Rights,
    chooser: Chooser,
    owners: Owners,
    start: Start,
    /// The destinations of the images of block devices.
    images: Vec<PathBuf>,
    levels: Vec<DirectoryFrame>,
    /// The file that the last batch did not finish.
    unfinished: Option<Unfinished>,
    links: HardLinks,
}

struct DirectoryFrame {
    /// The target, followed by the stored names.
    path: PathBuf,
    attributes: files::Attributes,
    left: Left,
    verdict: Verdict,
    /// Whether the patterns include it.
    chosen: bool,
    /// Whether its `RestoreStep::Enter` has been emitted.
    is_entered: bool,
    /// Whether the target cannot hold its name, and that has been reported.
    is_refused: bool,
}

struct Unfinished {
    path: PathBuf,
    first_name: Option<Arc<First>>,
    attributes: files::Attributes,
    links: u64,
    len: u64,
    cursor: Cursor<Piece>,
    at: u64,
    first: bool,
}

/// A batch under construction.
#[derive(Default)]
struct Filling {
    walked: Walked,
    len: usize,
    pieces: usize,
}

impl WaveReader {
    pub fn new(
        context: Context,
        target: PathBuf,
        directory: Option<Arc<dyn Directory>>,
        overwrite: Overwrite,
        rights: Rights,
        (selector, owners): (Chooser, Owners),
        start: Start,
        images: Vec<PathBuf>,
    ) -> Self {
        let levels = Vec::new();
        let links = HardLinks::default();
        Self {
            context,
            target,
            directory,
            overwrite,
            rights,
            chooser: selector,
            owners,
            start,
            images,
            levels,
            unfinished: None,
            links,
        }
    }

    /// The next batch: about `bytes_max` bytes of plaintext.
    pub async fn next(&mut self, trees: &TreeReader, bytes_max: usize) -> Result<Walked, RepoError> {
        let mut builder = Filling::default();
        loop {
            if let Some(file) = self.unfinished.take() {
                self.part(trees, &mut builder, file, bytes_max).await?;
                if self.unfinished.is_some() {
                    return Ok(builder.walked);
                }
            }
            let is_full =
                builder.len >= bytes_max || builder.walked.steps.len() >= STEPS_MAX || builder.pieces >= PIECES_MAX;
            if is_full {
                return Ok(builder.walked);
            }

            match &mut self.start {
                Start::Single(single) => match single.take() {
                    Some(single) => self.add_entry(&mut builder, single.0, single.1).await,
                    None => return Ok(self.end(builder, None)),
                },
                Start::Directory(walk, attributes) => match walk.next(trees).await? {
                    Some(event) => self.event(&mut builder, event).await,
                    // The directory at which the walk started ends with no event of its own.
                    None => {
                        let leave_target = attributes.take().map(Step::Leave);
                        return Ok(self.end(builder, leave_target));
                    }
                },
            }
        }
    }

    /// Finishes the last batch of the restore, with `step` as its final step.
    fn end(&self, mut builder: Filling, step: Option<Step>) -> Walked {
        if self.links.parted > 0 {
            let reason = format!(
                "{} hard links were restored as separate files, because there are too many to track",
                self.links.parted
            );
            builder.walked.outcome.problems.add(&self.target, reason);
        }
        builder.walked.steps.extend(step);
        builder.walked.last = true;
        builder.walked
    }

    /// Skips the rest of the file that the last batch did not finish.
    pub fn skip_rest(&mut self) {
        self.unfinished = None;
    }

    async fn event(&mut self, builder: &mut Filling, event: Event) {
        match event {
            Event::Enter(path, entry) => self.enter(builder, path, entry),
            Event::Leave(path) => {
                if let Some(frame) = self.levels.pop_if(|frame| frame.path == path)
                    && frame.is_entered
                {
                    builder.walked.steps.push(Step::Leave(frame.attributes));
                }
            }
            Event::Withheld(path) => {
                // A pattern may match a withheld name, but a directory that only leads to a selected path loses nothing.
                let relative_path = path.strip_prefix(&self.target).unwrap_or(&path);
                builder.walked.outcome.has_withheld |= self.chooser.is_within_paths(relative_path);
            }
            Event::Damaged(path, error) => {
                let reason = format!("part of it cannot be read from the snapshot: {}", error.full_message());
                builder.walked.outcome.has_damage = true;
                builder.walked.outcome.problems.add(&path, reason);
            }
            Event::Other(path, entry) => {
                let is_parent_included = self.levels.last().is_some_and(|frame| frame.chosen);
                let relative_path = path.strip_prefix(&self.target).unwrap_or(&path);
                if self.chooser.evaluate(relative_path, false, is_parent_included).0 == Verdict::In {
                    self.add_entry(builder, path, entry).await;
                }
            }
        }
    }

    /// Pushes a directory on the stack, or skips it if it is not selected. A directory that may only lead to selected
    /// entries is not emitted until one is found.
    fn enter(&mut self, builder: &mut Filling, path: PathBuf, mut entry: Entry) {
        self.owners.adapt(&mut entry);
        let is_parent_included = self.levels.last().is_some_and(|frame| frame.chosen);
        let relative_path = path.strip_prefix(&self.target).unwrap_or(&path);
        let (verdict, is_included) = self.chooser.evaluate(relative_path, true, is_parent_included);
        if verdict == Verdict::Out {
            return self.skip_directory();
        }
        if self.chooser.is_within_paths(relative_path) {
            builder.walked.outcome.cloud_only.add(&entry, &path);
        }
        if verdict == Verdict::In {
            builder.walked.outcome.older.add(&entry, &path);
        }

        let mut skipped = Left::default();
        let flags = entry.flags_on(self.rights.platform.target);
        let attributes = self.rights.attributes(Kind::Directory, &entry.attributes, flags, entry.xattrs, &mut skipped);
        self.levels.push(DirectoryFrame {
            path,
            attributes,
            left: skipped,
            verdict,
            chosen: is_included,
            is_entered: false,
            is_refused: false,
        });
        if verdict == Verdict::In && !self.enter_pending(builder) {
            self.skip_directory();
        }
    }

    fn skip_directory(&mut self) {
        if let Start::Directory(walk, _) = &mut self.start {
            walk.skip();
        }
    }

    /// Emits `RestoreStep::Enter` for each directory on the stack that has none yet. Returns false if the target cannot
    /// hold one of their names.
    fn enter_pending(&mut self, builder: &mut Filling) -> bool {
        let first_pending = self.levels.iter().rposition(|frame| frame.is_entered).map_or(0, |position| position + 1);
        for frame in &mut self.levels[first_pending..] {
            let path = match self.rights.platform.destination(&self.target, &frame.path) {
                Ok(path) => path,
                Err(error) => {
                    if !frame.is_refused {
                        frame.is_refused = true;
                        let reason = format!("nothing in it was restored: {error}; restore it by its own path");
                        builder.walked.outcome.limitations.add(Limitation::Name, &frame.path, &reason);
                    }
                    return false;
                }
            };
            frame.is_entered = true;
            builder.walked.outcome.left.merge(frame.left);
            builder.len += weight(&frame.path, &frame.attributes);
            builder.walked.steps.push(Step::Enter(path, frame.attributes.clone(), frame.verdict));
        }
        true
    }

    /// Adds a selected entry other than a directory to the batch, or reports why it cannot be restored. A regular file
    /// becomes `unfinished_file`, and `add_file_part` then adds its content.
    async fn add_entry(&mut self, builder: &mut Filling, path: PathBuf, mut entry: Entry) {
        if !self.enter_pending(builder) {
            return;
        }

        let platform = self.rights.platform;
        let outcome = &mut builder.walked.outcome;
        let path = match platform.destination(&self.target, &path) {
            Ok(path) => path,
            Err(error) => {
                let reason = format!("{error}; save it under another name with `nuthatch dump`");
                return outcome.limitations.add(Limitation::Name, &path, &reason);
            }
        };
        if matches!(entry.what, What::File { .. }) && self.images.contains(&path) && is_device_path(&path) {
            let reason = "it is the image of a device: write it with `nuthatch restore SNAPSHOT:PATH DEVICE`";
            return outcome.problems.add(&path, reason);
        }
        outcome.older.add(&entry, &path);
        if let Some(xattr) = entry.xattrs.first()
            && platform.target == System::Windows
        {
            outcome.note_unsupported(
                &path,
                &format!("the extended attribute {:?}", String::from_utf8_lossy(&xattr.name.0)),
            );
        }

        let flags = entry.flags_on(platform.target);
        let link_kind = entry.windows().link;
        self.owners.adapt(&mut entry);
        let kind = match kind_of(&entry.what) {
            Some(kind) if entry.understood().is_ok() => kind,
            _ => {
                let reason = "it has something that this program does not know: update nuthatch, and restore it again";
                return builder.walked.outcome.problems.add(&path, reason);
            }
        };
        let skipped = &mut builder.walked.outcome.left;
        let attributes = self.rights.attributes(kind, &entry.attributes, flags, entry.xattrs, skipped);
        builder.len += weight(&path, &attributes);

        let len = if let What::File { len, .. } = entry.what { len } else { 0 };
        let mut link_source = None;
        // An entry that is kept must not become the source of later hard links.
        if entry.attributes.links > 1 && !self.is_kept(&path, &attributes, len).await {
            match self.links.relate(&path, &entry.attributes, &entry.what) {
                LinkRelation::Alone => {}
                LinkRelation::First(first) => link_source = Some(first),
                LinkRelation::Further(first) => {
                    builder.walked.steps.push(Step::HardLink(path, HardLink { first, attributes, len }));
                    return;
                }
            }
        }

        match entry.what {
            What::File { len, content } => {
                let links = entry.attributes.links;
                let cursor = Cursor::new(content);
                self.unfinished = Some(Unfinished {
                    path,
                    first_name: link_source,
                    attributes,
                    links,
                    len,
                    cursor,
                    at: 0,
                    first: true,
                });
            }
            what => builder.walked.steps.push(Step::Make(path, what, link_kind, attributes, link_source)),
        }
    }

    /// Whether the existing entry at `path` is kept, in which case later entries must not be linked to it.
    async fn is_kept(&self, path: &Path, attributes: &files::Attributes, len: u64) -> bool {
        if !self.overwrite.may_keep() {
            return false;
        }
        let Some(target) = self.directory.clone() else { return false };
        let relative_path = path.strip_prefix(&self.target).unwrap_or(path).to_path_buf();
        let existing = self.context.run(move || destination::stat_below(target, &relative_path)).await;
        existing.is_ok_and(|existing| self.overwrite.keeps_file(&existing, attributes, len))
    }

    /// Adds as many pieces of a file as fit into the batch. The rest stays in `unfinished_file` for the next batch.
    async fn part(
        &mut self,
        trees: &TreeReader,
        builder: &mut Filling,
        mut file: Unfinished,
        bytes_max: usize,
    ) -> Result<(), RepoError> {
        let mut pieces = Vec::new();
        let mut read_error = None;
        let is_last = loop {
            if builder.len >= bytes_max || builder.pieces >= PIECES_MAX {
                break false;
            }
            match trees.next_piece(&mut file.cursor).await {
                Ok(Some(piece)) => {
                    let offset = file.at;
                    let len = piece.len();
                    let file_piece = PieceAt { offset, piece, same: false, is_resumed: false };
                    builder.pieces += 1;
                    builder.len += if file_piece.is_hole() { 0 } else { len as usize };
                    file.at = offset.saturating_add(len);
                    pieces.push(file_piece);
                }
                Ok(None) => break true,
                Err(error) if matches!(error.kind, ErrorKind::Corrupt | ErrorKind::NotFound) => {
                    read_error = Some(error);
                    break true;
                }
                Err(error) => return Err(error),
            }
        };

        let part = Part {
            first_name: file.first_name.clone(),
            attributes: file.attributes.clone(),
            links: file.links,
            len: file.len,
            is_image: self.images.contains(&file.path),
            pieces,
            first: file.first,
            last: is_last,
            damaged: read_error,
        };
        builder.walked.steps.push(Step::Part(file.path.clone(), part));
        if !is_last {
            self.unfinished = Some(Unfinished { first: false, ..file });
        }
        Ok(())
    }
}

/// The memory used by a step, excluding file data.
pub fn weight(path: &Path, attributes: &files::Attributes) -> usize {
    path.as_os_str().len() + attributes.xattrs.iter().map(Xattr::len).sum::<usize>()
}

/// The kind of entry that a restore creates, unless this release does not know it.
pub fn kind_of(what: &What) -> Option<Kind> {
    Some(match what {
        What::File { .. } => Kind::File,
        What::Directory { .. } => Kind::Directory,
        What::Symlink { .. } => Kind::Symlink,
        What::Fifo => Kind::Fifo,
        What::Socket => Kind::Socket,
        What::CharDevice { .. } => Kind::CharDevice,
        What::BlockDevice { .. } => Kind::BlockDevice,
        What::Other => return None,
    })
}
