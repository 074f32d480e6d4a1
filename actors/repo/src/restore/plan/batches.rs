//! Groups files into waves: as many files, or as much of one file, as fits in memory at once.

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

/// The maximum number of steps in a wave.
const STEPS_MAX: usize = 2048;
/// The maximum number of pieces in a wave. Holes can be numerous and do not count towards the byte limit.
const PIECES_MAX: usize = 64 << 10;

/// The starting point of the walk.
pub enum Start {
    /// At a directory, which becomes the target. Its attributes are set if they are given.
    Directory(Walk, Option<files::Attributes>),
    /// At a single non-directory entry, with its destination. `None` once it has been emitted.
    Single(Option<Box<(PathBuf, Entry)>>),
}

/// Walks a tree and cuts it into waves.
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
    /// The file that the last wave did not finish.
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
    /// Whether its `Step::Enter` has been emitted.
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

/// A wave under construction.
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
        (chooser, owners): (Chooser, Owners),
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
            chooser,
            owners,
            start,
            images,
            levels,
            unfinished: None,
            links,
        }
    }

    /// The next wave: about `len_max` bytes of plaintext.
    pub async fn next(&mut self, trees: &TreeReader, len_max: usize) -> Result<Walked, RepoError> {
        let mut filling = Filling::default();
        loop {
            if let Some(file) = self.unfinished.take() {
                self.part(trees, &mut filling, file, len_max).await?;
                if self.unfinished.is_some() {
                    return Ok(filling.walked);
                }
            }
            let is_full =
                filling.len >= len_max || filling.walked.steps.len() >= STEPS_MAX || filling.pieces >= PIECES_MAX;
            if is_full {
                return Ok(filling.walked);
            }

            match &mut self.start {
                Start::Single(single) => match single.take() {
                    Some(single) => self.add_entry(&mut filling, single.0, single.1).await,
                    None => return Ok(self.end(filling, None)),
                },
                Start::Directory(walk, attributes) => match walk.next(trees).await? {
                    Some(event) => self.event(&mut filling, event).await,
                    // The directory at which the walk started ends with no event of its own.
                    None => {
                        let top = attributes.take().map(Step::Leave);
                        return Ok(self.end(filling, top));
                    }
                },
            }
        }
    }

    /// Finishes the last wave of the restore, with `step` as its final step.
    fn end(&self, mut filling: Filling, step: Option<Step>) -> Walked {
        if self.links.parted > 0 {
            let reason = format!(
                "{} hard links were restored as separate files, because there are too many to track",
                self.links.parted
            );
            filling.walked.outcome.problems.add(&self.target, reason);
        }
        filling.walked.steps.extend(step);
        filling.walked.last = true;
        filling.walked
    }

    /// Skips the rest of the file that the last wave did not finish.
    pub fn skip_rest(&mut self) {
        self.unfinished = None;
    }

    async fn event(&mut self, filling: &mut Filling, event: Event) {
        match event {
            Event::Enter(path, entry) => self.enter(filling, path, entry),
            Event::Leave(path) => {
                if let Some(level) = self.levels.pop_if(|level| level.path == path)
                    && level.is_entered
                {
                    filling.walked.steps.push(Step::Leave(level.attributes));
                }
            }
            Event::Withheld(path) => {
                // A pattern may match a withheld name, but a directory that only leads to a selected path loses nothing.
                let below = path.strip_prefix(&self.target).unwrap_or(&path);
                filling.walked.outcome.has_withheld |= self.chooser.is_within_paths(below);
            }
            Event::Damaged(path, error) => {
                let reason = format!("part of it cannot be read from the snapshot: {}", error.full_message());
                filling.walked.outcome.has_damage = true;
                filling.walked.outcome.problems.add(&path, reason);
            }
            Event::Other(path, entry) => {
                let is_parent_chosen = self.levels.last().is_some_and(|level| level.chosen);
                let below = path.strip_prefix(&self.target).unwrap_or(&path);
                if self.chooser.evaluate(below, false, is_parent_chosen).0 == Verdict::In {
                    self.add_entry(filling, path, entry).await;
                }
            }
        }
    }

    /// Pushes a directory on the stack, or skips it if it is not selected. A directory that may only lead to selected
    /// entries is not emitted until one is found.
    fn enter(&mut self, filling: &mut Filling, path: PathBuf, mut entry: Entry) {
        self.owners.adapt(&mut entry);
        let is_parent_chosen = self.levels.last().is_some_and(|level| level.chosen);
        let below = path.strip_prefix(&self.target).unwrap_or(&path);
        let (verdict, chosen) = self.chooser.evaluate(below, true, is_parent_chosen);
        if verdict == Verdict::Out {
            return self.skip_directory();
        }
        if self.chooser.is_within_paths(below) {
            filling.walked.outcome.cloud_only.add(&entry, &path);
        }
        if verdict == Verdict::In {
            filling.walked.outcome.older.add(&entry, &path);
        }

        let mut left = Left::default();
        let flags = entry.flags_on(self.rights.platform.target);
        let attributes = self.rights.attributes(Kind::Directory, &entry.attributes, flags, entry.xattrs, &mut left);
        self.levels.push(DirectoryFrame {
            path,
            attributes,
            left,
            verdict,
            chosen,
            is_entered: false,
            is_refused: false,
        });
        if verdict == Verdict::In && !self.enter_pending(filling) {
            self.skip_directory();
        }
    }

    fn skip_directory(&mut self) {
        if let Start::Directory(walk, _) = &mut self.start {
            walk.skip();
        }
    }

    /// Emits `Step::Enter` for each directory on the stack that has none yet. Returns false if the target cannot hold
    /// one of their names.
    fn enter_pending(&mut self, filling: &mut Filling) -> bool {
        let first_pending = self.levels.iter().rposition(|level| level.is_entered).map_or(0, |at| at + 1);
        for level in &mut self.levels[first_pending..] {
            let path = match self.rights.platform.destination(&self.target, &level.path) {
                Ok(path) => path,
                Err(error) => {
                    if !level.is_refused {
                        level.is_refused = true;
                        let reason = format!("nothing in it was restored: {error}; restore it by its own path");
                        filling.walked.outcome.limitations.add(Limitation::Name, &level.path, &reason);
                    }
                    return false;
                }
            };
            level.is_entered = true;
            filling.walked.outcome.left.merge(level.left);
            filling.len += weight(&level.path, &level.attributes);
            filling.walked.steps.push(Step::Enter(path, level.attributes.clone(), level.verdict));
        }
        true
    }

    /// Adds a selected entry other than a directory to the wave, or reports why it cannot be restored. A regular file
    /// becomes `unfinished`, and `part` then adds its content.
    async fn add_entry(&mut self, filling: &mut Filling, path: PathBuf, mut entry: Entry) {
        if !self.enter_pending(filling) {
            return;
        }

        let platform = self.rights.platform;
        let outcome = &mut filling.walked.outcome;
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
        let link = entry.windows().link;
        self.owners.adapt(&mut entry);
        let kind = match kind_of(&entry.what) {
            Some(kind) if entry.understood().is_ok() => kind,
            _ => {
                let reason = "it has something that this program does not know: update nuthatch, and restore it again";
                return filling.walked.outcome.problems.add(&path, reason);
            }
        };
        let left = &mut filling.walked.outcome.left;
        let attributes = self.rights.attributes(kind, &entry.attributes, flags, entry.xattrs, left);
        filling.len += weight(&path, &attributes);

        let len = if let What::File { len, .. } = entry.what { len } else { 0 };
        let mut first_name = None;
        // An entry that is kept must not become the source of later hard links.
        if entry.attributes.links > 1 && !self.is_kept(&path, &attributes, len).await {
            match self.links.relate(&path, &entry.attributes, &entry.what) {
                LinkRelation::Alone => {}
                LinkRelation::First(first) => first_name = Some(first),
                LinkRelation::Further(first) => {
                    filling.walked.steps.push(Step::HardLink(path, HardLink { first, attributes, len }));
                    return;
                }
            }
        }

        match entry.what {
            What::File { len, content } => {
                let links = entry.attributes.links;
                let cursor = Cursor::new(content);
                self.unfinished =
                    Some(Unfinished { path, first_name, attributes, links, len, cursor, at: 0, first: true });
            }
            what => filling.walked.steps.push(Step::Make(path, what, link, attributes, first_name)),
        }
    }

    /// Whether the existing entry at `path` is kept, in which case later entries must not be linked to it.
    async fn is_kept(&self, path: &Path, attributes: &files::Attributes, len: u64) -> bool {
        if !self.overwrite.may_keep() {
            return false;
        }
        let Some(target) = self.directory.clone() else { return false };
        let below = path.strip_prefix(&self.target).unwrap_or(path).to_path_buf();
        let found = self.context.run(move || destination::stat_below(target, &below)).await;
        found.is_ok_and(|found| self.overwrite.keeps_file(&found, attributes, len))
    }

    /// Adds as many pieces of a file as fit into the wave. The rest stays in `unfinished` for the next wave.
    async fn part(
        &mut self,
        trees: &TreeReader,
        filling: &mut Filling,
        mut file: Unfinished,
        len_max: usize,
    ) -> Result<(), RepoError> {
        let mut pieces = Vec::new();
        let mut damaged = None;
        let last = loop {
            if filling.len >= len_max || filling.pieces >= PIECES_MAX {
                break false;
            }
            match trees.next_piece(&mut file.cursor).await {
                Ok(Some(piece)) => {
                    let offset = file.at;
                    let len = piece.len();
                    let at = PieceAt { offset, piece, same: false, is_resumed: false };
                    filling.pieces += 1;
                    filling.len += if at.is_hole() { 0 } else { len as usize };
                    file.at = offset.saturating_add(len);
                    pieces.push(at);
                }
                Ok(None) => break true,
                Err(error) if matches!(error.kind, ErrorKind::Corrupt | ErrorKind::NotFound) => {
                    damaged = Some(error);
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
            last,
            damaged,
        };
        filling.walked.steps.push(Step::Part(file.path.clone(), part));
        if !last {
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
