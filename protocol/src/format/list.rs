//! Lists of any length: the pieces of a file, the nodes of a directory.
//!
//! A short list is stored in its entry. A longer one is split into nodes, recursively, so that an entry never holds
//! more than [`INLINE_ITEMS_MAX`] items.
//!
//! Invariant: node boundaries are content-defined, by the keys in the references, so an edit changes only nearby nodes.

use crate::{
    codec::DecodeError,
    format::{
        chunk::ChunkRef,
        node::{Node, malformed},
    },
};

/// The limit on items stored directly in an entry: about 4 KiB.
pub const INLINE_ITEMS_MAX: usize = 64;
/// A node is not cut before it has this many items.
const NODE_ITEMS_MIN: usize = 256;
/// A node is cut when it has this many: under 300 KiB.
const NODE_ITEMS_MAX: usize = 4096;
/// One item in 1024 ends a node.
const NODE_MASK: u32 = 1023;

/// An element of a list.
pub trait Item: Clone {
    /// The parent item that refers to `node`, which holds `items`.
    fn parent_item(items: &[Self], node: ChunkRef) -> Self;
    /// The item's reference, if any, and whether it points to a node.
    fn reference(&self) -> Option<(&ChunkRef, bool)>;
    /// Encodes items as a node.
    fn encode_node(items: &[Self]) -> Node;
}

/// Builds a list. Each full node is passed to a callback for encryption, and becomes an item one level up.
#[derive(Debug, Clone)]
pub struct ListBuilder<T> {
    levels: Vec<Vec<T>>,
}

impl<T> Default for ListBuilder<T> {
    fn default() -> Self {
        Self { levels: Vec::new() }
    }
}

impl<T: Item> ListBuilder<T> {
    /// The references that are not in a finished node yet, each with whether it points to a node.
    pub fn pending_references(&self) -> impl Iterator<Item = (&ChunkRef, bool)> {
        self.levels.iter().flatten().filter_map(Item::reference)
    }

    /// Adds the next item. For each node that this completes, `seal` turns the node into a chunk, whose reference is
    /// added one level up.
    pub fn push<E>(&mut self, item: T, seal: &mut dyn FnMut(Node) -> Result<ChunkRef, E>) -> Result<(), E> {
        let mut carry = item;
        for level in 0.. {
            if level == self.levels.len() {
                self.levels.push(Vec::new());
            }
            let items = &mut self.levels[level];
            let ends_here = ends_node(items.len() + 1, &carry);
            items.push(carry);
            if !ends_here {
                return Ok(());
            }
            carry = T::parent_item(items, seal(T::encode_node(items))?);
            items.clear();
        }
        Ok(())
    }

    /// Flushes the remaining nodes, and returns the top-level items.
    pub fn finish<E>(mut self, seal: &mut dyn FnMut(Node) -> Result<ChunkRef, E>) -> Result<Vec<T>, E> {
        let mut level = 0;
        loop {
            let is_top = level + 1 >= self.levels.len();
            let items = self.levels.get_mut(level).map(std::mem::take).unwrap_or_default();
            if is_top && items.len() <= INLINE_ITEMS_MAX {
                return Ok(items);
            }
            if !items.is_empty() {
                let above = T::parent_item(&items, seal(T::encode_node(&items))?);
                if is_top {
                    self.levels.push(Vec::new());
                }
                self.levels[level + 1].push(above);
            }
            level += 1;
        }
    }
}

/// Whether a node of `len` items ends after `last`: at `NODE_ITEMS_MAX`, or from `NODE_ITEMS_MIN` on at a content-defined boundary.
pub(super) fn ends_node<T: Item>(len: usize, last: &T) -> bool {
    // An item without a reference, such as a hole, is never a content-defined boundary.
    let is_boundary = last.reference().is_some_and(|(reference, _)| {
        let [a, b, c, d, ..] = reference.key.0;
        u32::from_le_bytes([a, b, c, d]) & NODE_MASK == 0
    });
    len >= NODE_ITEMS_MAX || len >= NODE_ITEMS_MIN && is_boundary
}

/// Refuses a node that is empty or has too many items.
pub(super) fn check_node<T>(items: &[T]) -> Result<(), DecodeError> {
    if items.is_empty() || items.len() > NODE_ITEMS_MAX {
        return Err(malformed(&format!("it has {} items", items.len())));
    }
    Ok(())
}

/// Goes through a list in order, without recursion and without holding more than one node of each level.
#[derive(Debug, Clone)]
pub struct ListCursor<T> {
    stack: Vec<std::vec::IntoIter<T>>,
}

impl<T> ListCursor<T> {
    /// A cursor at the first item.
    pub fn new(items: Vec<T>) -> Self {
        Self { stack: vec![items.into_iter()] }
    }

    /// Descends into the children of the item just returned, which are then yielded first.
    pub fn enter(&mut self, items: Vec<T>) {
        self.stack.push(items.into_iter());
    }
}

impl<T> Iterator for ListCursor<T> {
    type Item = T;

    fn next(&mut self) -> Option<T> {
        loop {
            match self.stack.last_mut()?.next() {
                Some(item) => return Some(item),
                None => drop(self.stack.pop()),
            }
        }
    }
}
