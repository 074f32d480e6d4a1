//! An open directory. It holds a window of the entries, so a directory of any size is listed in bounded memory.

use std::{collections::VecDeque, sync::Arc};

use fuser::Errno;
use protocol::codec::blob::Blob;

use super::{node::MountNode, tree::MountTree};

pub struct DirectoryWindow {
    node: Arc<MountNode>,
    /// The kernel may ask again for entries of the last reply, so they stay until it asks for later ones.
    window: VecDeque<Arc<MountNode>>,
    /// The position in the directory of the window's first entry.
    start: u64,
    last_name: Option<Blob>,
    has_more: bool,
    is_damaged: bool,
}

impl DirectoryWindow {
    pub fn new(node: Arc<MountNode>) -> Self {
        Self { node, window: VecDeque::new(), start: 0, last_name: None, has_more: true, is_damaged: false }
    }

    pub fn node(&self) -> &Arc<MountNode> {
        &self.node
    }

    /// Returns some of the entries from `position` on, or none at the end.
    ///
    /// A damaged directory lists all that can be read, and then fails instead of ending.
    pub async fn entries(&mut self, tree: &MountTree, position: u64) -> Result<&VecDeque<Arc<MountNode>>, Errno> {
        if position < self.start {
            *self = Self::new(self.node.clone());
        }
        loop {
            while self.start < position && self.window.pop_front().is_some() {
                self.start += 1;
            }
            if !self.window.is_empty() || !self.has_more {
                break;
            }
            let page = tree.list(&self.node, self.last_name.clone()).await?;
            self.last_name = page.nodes.last().map(|node| node.entry.name.clone());
            self.has_more = page.has_more;
            self.is_damaged |= page.is_damaged;
            self.window = page.nodes.into();
        }
        if self.window.is_empty() && self.is_damaged { Err(Errno::EIO) } else { Ok(&self.window) }
    }
}
