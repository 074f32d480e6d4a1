//! The table of inodes.
//!
//! Invariant: it holds exactly the nodes to which the kernel has references, so it shrinks with the kernel's caches.

use std::{collections::BTreeMap, sync::Arc};

use fuser::INodeNo;

use super::node::{MountNode, MountNodeKey};

/// Marks the numbers of hard links, which keeps them apart from the counted ones.
const HARD_LINK_BIT: u64 = 1 << 62;

pub struct InodeTable {
    slots: BTreeMap<INodeNo, InodeSlot>,
    numbers: BTreeMap<MountNodeKey, INodeNo>,
    last_number: u64,
}

struct InodeSlot {
    node: Arc<MountNode>,
    references: u64,
}

impl InodeTable {
    /// Creates a table in which `root` has number 1, as FUSE requires.
    pub fn new(root: Arc<MountNode>) -> Self {
        let mut inodes = Self { slots: BTreeMap::new(), numbers: BTreeMap::new(), last_number: 0 };
        inodes.add_reference(root);
        inodes
    }

    pub fn get(&self, number: INodeNo) -> Option<Arc<MountNode>> {
        self.slots.get(&number).map(|slot| slot.node.clone())
    }

    pub fn number_of(&self, node: &MountNode) -> Option<INodeNo> {
        self.numbers.get(&node.key).copied()
    }

    /// Counts a reference of the kernel. Returns the number, and the node that was first known under the same key.
    pub fn add_reference(&mut self, node: Arc<MountNode>) -> (INodeNo, Arc<MountNode>) {
        let number = self.number_of(&node).unwrap_or_else(|| self.new_number(&node));
        self.numbers.insert(node.key, number);
        let slot = self.slots.entry(number).or_insert(InodeSlot { node, references: 0 });
        slot.references += 1;
        (number, slot.node.clone())
    }

    /// Numbers ascend in the order of listings, because `cp` reads a directory in the order of inode numbers and
    /// should follow the read-ahead. A hard link's number comes from its key instead: it must be the same for the
    /// next name, even if the kernel has forgotten the first.
    fn new_number(&mut self, node: &MountNode) -> INodeNo {
        if !node.is_hard_link() {
            self.last_number += 1;
            return INodeNo(self.last_number);
        }
        let mut number = (node.key as u64 % HARD_LINK_BIT) | HARD_LINK_BIT;
        while self.slots.contains_key(&INodeNo(number)) {
            number += 1;
        }
        INodeNo(number)
    }

    pub fn forget(&mut self, number: INodeNo, references: u64) {
        let Some(slot) = self.slots.get_mut(&number) else { return };
        slot.references = slot.references.saturating_sub(references);
        if slot.references == 0 && number != INodeNo::ROOT {
            self.numbers.remove(&slot.node.key);
            self.slots.remove(&number);
        }
    }
}

#[cfg(test)]
mod tests {
    use protocol::format::tree::{Entry, EntryContent};

    use super::*;
    use crate::node::MountNodeRole;

    fn node(key: MountNodeKey, links: u64) -> Arc<MountNode> {
        let mut entry = Entry { what: EntryContent::Fifo, ..Entry::default() };
        entry.attributes.links = links;
        MountNode::new(key, MountNodeRole::MountPoint, entry, None)
    }

    #[test]
    fn a_node_is_dropped_with_its_last_reference() {
        let mut inodes = InodeTable::new(node(0, 1));
        let (number, _) = inodes.add_reference(node(7, 1));
        assert_eq!(inodes.add_reference(node(7, 1)).0, number);
        inodes.forget(number, 1);
        assert!(inodes.get(number).is_some());
        inodes.forget(number, 1);
        assert_eq!((inodes.slots.len(), inodes.numbers.len()), (1, 1));
    }

    #[test]
    fn a_hard_link_keeps_its_number_and_never_shares_it() {
        let mut inodes = InodeTable::new(node(0, 1));
        let (number, _) = inodes.add_reference(node(7, 2));
        inodes.forget(number, 1);
        assert_eq!(inodes.add_reference(node(7, 2)).0, number);
        assert_ne!(inodes.add_reference(node(7 + (1 << 64), 2)).0, number);
    }
}
