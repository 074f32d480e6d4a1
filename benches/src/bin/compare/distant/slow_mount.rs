//! A FUSE file system of computed files that delays its replies. Concurrent calls wait at the same time.
//!
//! The kernel may not cache the names of files, so each `stat` or `open` of one waits for exactly one lookup. It may
//! cache the names of directories for a moment, so that a call does not also wait for each component of its path.

use std::{
    ffi::OsStr,
    fs, io,
    ops::Range,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
        mpsc::{SyncSender, sync_channel},
    },
    thread,
    time::{Duration, Instant, UNIX_EPOCH},
};

use fuser::{
    BackgroundSession, Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo,
    InitFlags, KernelConfig, LockOwner, MountOption, OpenFlags, ReplyAttr, ReplyData, ReplyDirectory, ReplyEntry,
    ReplyOpen, ReplyXattr, Request,
};

pub const FILES_PER_DIRECTORY: u64 = 100;
const DELAY: Duration = Duration::from_millis(1);
/// The time for which the kernel caches attributes and the names of directories.
const TTL: Duration = Duration::from_secs(1);
/// Replies that wait at once. No program has this many threads.
const WAITING_MAX: usize = 4096;
/// The inode numbers are those of the root, then of its directories, then of their files. A name is such a number.
const FIRST_DIRECTORY: u64 = 2;

type DelayedReply = (Instant, Box<dyn FnOnce() + Send>);

/// The mounted file system, which is unmounted when dropped.
pub struct SlowMount {
    shared: Arc<Shared>,
    _session: BackgroundSession,
}

#[derive(Default)]
struct Shared {
    is_slow: AtomicBool,
    delayed_calls: AtomicU64,
}

impl SlowMount {
    /// Creates the directory `path`, and mounts so many directories of files on it.
    pub fn new(path: &Path, directories: u64) -> io::Result<Self> {
        let (replies, waiting) = sync_channel::<DelayedReply>(WAITING_MAX);
        thread::spawn(move || {
            for (due, send) in waiting {
                thread::sleep(due.saturating_duration_since(Instant::now()));
                send();
            }
        });

        fs::create_dir(path)?;
        let shared = Arc::<Shared>::default();
        let tree = Tree { first_file: FIRST_DIRECTORY + directories, shared: shared.clone(), replies };
        let mut config = Config::default();
        config.mount_options.push(MountOption::RO);
        Ok(Self { shared, _session: fuser::spawn_mount(tree, path, &config)? })
    }

    pub fn set_slow(&self, is_slow: bool) {
        self.shared.is_slow.store(is_slow, Ordering::SeqCst);
    }

    /// Returns the number of delayed calls, and starts counting anew.
    pub fn take_delayed_calls(&self) -> u64 {
        self.shared.delayed_calls.swap(0, Ordering::SeqCst)
    }
}

struct Tree {
    first_file: u64,
    shared: Arc<Shared>,
    replies: SyncSender<DelayedReply>,
}

impl Tree {
    fn answer(&self, send: impl FnOnce() + Send + 'static) {
        if !self.shared.is_slow.load(Ordering::SeqCst) {
            return send();
        }
        self.shared.delayed_calls.fetch_add(1, Ordering::SeqCst);
        // A reply that is dropped is sent as an error.
        let _ = self.replies.send((Instant::now() + DELAY, Box::new(send)));
    }

    fn children(&self, directory: INodeNo) -> Range<u64> {
        if directory == INodeNo::ROOT {
            return FIRST_DIRECTORY..self.first_file;
        }
        let first = self.first_file + (directory.0 - FIRST_DIRECTORY) * FILES_PER_DIRECTORY;
        first..first + FILES_PER_DIRECTORY
    }

    fn kind(&self, inode: u64) -> FileType {
        if inode < self.first_file { FileType::Directory } else { FileType::RegularFile }
    }

    fn attributes(&self, inode: u64) -> FileAttr {
        let time = UNIX_EPOCH + Duration::new(1_700_000_000, 123_456_789);
        FileAttr {
            ino: INodeNo(inode),
            size: size_of::<u64>() as u64,
            blocks: 1,
            atime: time,
            mtime: time,
            ctime: time,
            crtime: time,
            kind: self.kind(inode),
            perm: 0o755,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: 4096,
            flags: 0,
        }
    }
}

impl Filesystem for Tree {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let added = config.add_capabilities(InitFlags::FUSE_PARALLEL_DIROPS);
        added.map_err(|missing| io::Error::other(format!("the kernel does not support {missing:?}")))
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let number = name.to_str().and_then(|name| name.parse::<u64>().ok());
        let Some(inode) = number.filter(|inode| self.children(parent).contains(inode)) else {
            return self.answer(move || reply.error(Errno::ENOENT));
        };
        let attributes = self.attributes(inode);
        let name_ttl = if attributes.kind == FileType::Directory { TTL } else { Duration::ZERO };
        self.answer(move || reply.entry_with_ttls(&TTL, &name_ttl, &attributes, Generation(0)));
    }

    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let attributes = self.attributes(inode.0);
        self.answer(move || reply.attr(&TTL, &attributes));
    }

    fn read(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        len: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let content: Vec<u8> = inode.0.to_le_bytes().into_iter().skip(offset as usize).take(len as usize).collect();
        self.answer(move || reply.data(&content));
    }

    fn opendir(&self, _: &Request, _: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        self.answer(move || reply.opened(FileHandle(0), FopenFlags::empty()));
    }

    fn readdir(&self, _: &Request, directory: INodeNo, _: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        let children = self.children(directory);
        for inode in children.start.max(offset)..children.end {
            let is_full = reply.add(INodeNo(inode), inode + 1, self.kind(inode), inode.to_string());
            if is_full {
                break;
            }
        }
        self.answer(move || reply.ok());
    }

    fn listxattr(&self, _: &Request, _: INodeNo, size: u32, reply: ReplyXattr) {
        self.answer(move || if size == 0 { reply.size(0) } else { reply.data(&[]) });
    }
}
