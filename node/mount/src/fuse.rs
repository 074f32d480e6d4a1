//! The FUSE protocol: translates the kernel's requests to calls of the tree.
//!
//! Invariant: the thread that receives requests never waits, so a slow download delays only the program that needs it.

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    io,
    os::unix::ffi::OsStrExt as _,
    sync::{Arc, Mutex},
    task::{Context, Waker},
};

use fuser::{
    Errno, FileHandle, Filesystem, FopenFlags, Generation, INodeNo, InitFlags, KernelConfig, LockOwner, OpenFlags,
    ReplyAttr, ReplyData, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyLseek, ReplyOpen, ReplyXattr, Request,
};
use protocol::format::tree::EntryContent;
use tokio::runtime::Handle;

use super::{
    inodes::InodeTable,
    listing::DirectoryWindow,
    lock,
    node::{MountNode, MountNodeRole, STORED_TTL},
    tree::MountTree,
};

/// Inode numbers are never reused for another file.
const GENERATION: Generation = Generation(0);
/// The values of `whence` for `lseek` on Linux.
const SEEK_DATA: i32 = 3;
const SEEK_HOLE: i32 = 4;
/// Every listing starts with `.` and `..`.
const DOT_ENTRIES: u64 = 2;

pub struct FuseAdapter {
    state: Arc<FuseState>,
    runtime: Handle,
    enforces_acls: bool,
    /// Whether the kernel can read files without opening them first.
    can_skip_open: bool,
    directories: Mutex<DirectoryHandles>,
}

struct FuseState {
    tree: Arc<MountTree>,
    inodes: Mutex<InodeTable>,
}

/// The directories that programs have open.
#[derive(Default)]
struct DirectoryHandles {
    open: BTreeMap<FileHandle, Arc<tokio::sync::Mutex<DirectoryWindow>>>,
    last_handle: u64,
}

impl FuseAdapter {
    pub fn new(tree: Arc<MountTree>, enforces_acls: bool) -> Self {
        let state = Arc::new(FuseState { inodes: Mutex::new(InodeTable::new(tree.mount_point())), tree });
        Self { state, runtime: Handle::current(), enforces_acls, can_skip_open: false, directories: Mutex::default() }
    }

    fn node(&self, number: INodeNo) -> Option<Arc<MountNode>> {
        lock(&self.state.inodes).get(number)
    }

    /// Runs a request on this thread until it has to wait, and from there on as a task. Most requests are answered
    /// from memory, and handing them to another thread would cost more than the answer.
    ///
    /// The kernel bounds the number of requests. One that is dropped is answered with `EIO`.
    fn run_request(&self, request: impl Future<Output = ()> + Send + 'static) {
        if self.state.tree.is_stopped() {
            return;
        }
        let _context = self.runtime.enter();
        let mut request = Box::pin(request);
        if request.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
            self.runtime.spawn(request);
        }
    }
}

impl FuseState {
    /// Adds entries until the reply is full. An entry's offset is the position at which the listing continues.
    async fn list(
        &self,
        directory: &mut DirectoryWindow,
        offset: u64,
        reply: &mut ReplyDirectoryPlus,
    ) -> Result<(), Errno> {
        let node = directory.node().clone();
        let position = offset.saturating_sub(DOT_ENTRIES);
        let entries = directory.entries(&self.tree, position).await?;
        let mut inodes = lock(&self.inodes);

        let parent = node.parent.as_ref().unwrap_or(&node);
        for (next_offset, name, node) in [(1, ".", &node), (2, "..", parent)] {
            if offset >= next_offset {
                continue;
            }
            let number = inodes.number_of(node).unwrap_or(INodeNo::ROOT);
            let is_full = reply.add(number, next_offset, name, &node.name_ttl(), &node.attributes(number), GENERATION);
            if is_full {
                return Ok(());
            }
        }

        for (next_offset, child) in (position + DOT_ENTRIES + 1..).zip(entries) {
            // The attributes of a hard link are those under which the kernel first saw it.
            let (number, first_seen) = inodes.add_reference(child.clone());
            let attributes = first_seen.attributes(number);
            let attributes_ttl = first_seen.attributes_ttl();
            let is_full = reply.add_with_ttls(
                number,
                next_offset,
                child.name(),
                &attributes_ttl,
                &child.name_ttl(),
                &attributes,
                GENERATION,
            );
            if is_full {
                // This entry did not fit into the reply, so the kernel holds no reference to it.
                inodes.forget(number, 1);
                break;
            }
        }
        Ok(())
    }
}

impl Filesystem for FuseAdapter {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let acls = if self.enforces_acls { InitFlags::FUSE_POSIX_ACL } else { InitFlags::empty() };
        let optional = (InitFlags::FUSE_PARALLEL_DIROPS | InitFlags::FUSE_CACHE_SYMLINKS) & config.capabilities();
        self.can_skip_open = config.capabilities().contains(InitFlags::FUSE_NO_OPEN_SUPPORT);
        config
            .add_capabilities(InitFlags::FUSE_DO_READDIRPLUS | acls | optional)
            .map_err(|missing| io::Error::other(format!("the kernel does not support {missing:?}")))
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let Some(parent) = self.node(parent) else { return reply.error(Errno::ESTALE) };
        let state = self.state.clone();
        let name = name.to_owned();
        self.run_request(async move {
            match state.tree.lookup(&parent, &name).await {
                Ok(Some(node)) => {
                    let (number, node) = lock(&state.inodes).add_reference(node);
                    reply.entry_with_ttls(
                        &node.attributes_ttl(),
                        &node.name_ttl(),
                        &node.attributes(number),
                        GENERATION,
                    );
                }
                // Number 0 lets the kernel remember that the name does not exist.
                Ok(None) if matches!(parent.role, MountNodeRole::Stored(_)) => {
                    reply.entry(&STORED_TTL, &parent.attributes(INodeNo(0)), GENERATION);
                }
                Ok(None) => reply.error(Errno::ENOENT),
                Err(errno) => reply.error(errno),
            }
        });
    }

    fn forget(&self, _: &Request, number: INodeNo, references: u64) {
        lock(&self.state.inodes).forget(number, references);
    }

    fn getattr(&self, _: &Request, number: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let Some(node) = self.node(number) else { return reply.error(Errno::ESTALE) };
        let state = self.state.clone();
        self.run_request(async move {
            state.tree.count_blocks(&node).await;
            reply.attr(&node.attributes_ttl(), &node.attributes(number));
        });
    }

    fn readlink(&self, _: &Request, number: INodeNo, reply: ReplyData) {
        let Some(node) = self.node(number) else { return reply.error(Errno::ESTALE) };
        match &node.entry.what {
            EntryContent::Symlink { target } => reply.data(&target.0),
            _ => reply.error(Errno::EINVAL),
        }
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        if self.can_skip_open {
            // The kernel takes this as a success, stops asking, and keeps cached pages.
            reply.error(Errno::ENOSYS)
        } else {
            reply.opened(FileHandle(0), FopenFlags::FOPEN_KEEP_CACHE)
        }
    }

    fn read(
        &self,
        _: &Request,
        number: INodeNo,
        _: FileHandle,
        offset: u64,
        len: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let Some(node) = self.node(number) else { return reply.error(Errno::ESTALE) };
        let state = self.state.clone();
        self.run_request(async move {
            match state.tree.read(&node, offset, len as usize).await {
                Ok(bytes) => reply.data(&bytes),
                Err(errno) => reply.error(errno),
            }
        });
    }

    fn lseek(&self, _: &Request, number: INodeNo, _: FileHandle, offset: i64, whence: i32, reply: ReplyLseek) {
        let Some(node) = self.node(number) else { return reply.error(Errno::ESTALE) };
        let Ok(offset) = u64::try_from(offset) else { return reply.error(Errno::ENXIO) };
        if !matches!(whence, SEEK_DATA | SEEK_HOLE) {
            return reply.error(Errno::EINVAL);
        }
        let state = self.state.clone();
        self.run_request(async move {
            match state.tree.seek(&node, offset, whence == SEEK_HOLE).await {
                Ok(found) => reply.offset(found.cast_signed()),
                Err(errno) => reply.error(errno),
            }
        });
    }

    fn opendir(&self, _: &Request, number: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        let Some(node) = self.node(number) else { return reply.error(Errno::ESTALE) };
        let mut directories = lock(&self.directories);
        directories.last_handle += 1;
        let handle = FileHandle(directories.last_handle);
        directories.open.insert(handle, Arc::new(DirectoryWindow::new(node).into()));
        reply.opened(handle, FopenFlags::empty());
    }

    fn readdirplus(&self, _: &Request, _: INodeNo, handle: FileHandle, offset: u64, mut reply: ReplyDirectoryPlus) {
        let directory = lock(&self.directories).open.get(&handle).cloned();
        let Some(directory) = directory else { return reply.error(Errno::EBADF) };
        let state = self.state.clone();
        self.run_request(async move {
            let mut directory = directory.lock().await;
            match state.list(&mut directory, offset, &mut reply).await {
                Ok(()) => reply.ok(),
                Err(errno) => reply.error(errno),
            }
        });
    }

    fn releasedir(&self, _: &Request, _: INodeNo, handle: FileHandle, _: OpenFlags, reply: ReplyEmpty) {
        lock(&self.directories).open.remove(&handle);
        reply.ok();
    }

    fn getxattr(&self, _: &Request, number: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        let Some(node) = self.node(number) else { return reply.error(Errno::ESTALE) };
        match node.entry.xattrs.iter().find(|xattr| xattr.name.0 == name.as_bytes()) {
            Some(xattr) => reply_xattr(reply, size, &xattr.value.0),
            None => reply.error(Errno::ENODATA),
        }
    }

    fn listxattr(&self, _: &Request, number: INodeNo, size: u32, reply: ReplyXattr) {
        let Some(node) = self.node(number) else { return reply.error(Errno::ESTALE) };
        let names = node.entry.xattrs.iter().flat_map(|xattr| xattr.name.0.iter().copied().chain([0]));
        reply_xattr(reply, size, &names.collect::<Vec<u8>>());
    }
}

/// Replies with a value or a list of names, or with `ERANGE` if it exceeds the caller's `size`. A `size` of 0 asks for
/// the length only.
fn reply_xattr(reply: ReplyXattr, size: u32, value: &[u8]) {
    match u32::try_from(value.len()) {
        Ok(len) if size == 0 => reply.size(len),
        Ok(len) if len <= size => reply.data(value),
        _ => reply.error(Errno::ERANGE),
    }
}
