//! A set of hashed items, stored as a trie with Merkle fingerprints.
//!
//! Invariant: the shape depends only on the contents. A node has sixteen children if it holds more than
//! `RANGE_HASHES_MAX` items, and is a sorted list otherwise, so equal sets have equal fingerprints.

use std::{array, sync::OnceLock};

use protocol::{
    ids::Hash,
    limits::RANGE_HASHES_MAX,
    record::reconcile::{Content, FANOUT, Prefix, digit_of, fingerprint_of_hashes, fingerprint_of_parts},
};

/// Something that has a hash.
pub trait Hashed {
    /// The item's hash, which must never change.
    fn hash(&self) -> &Hash;
}

/// A set of items, keyed by hash.
#[derive(Debug, Clone)]
pub struct MerkleTrie<T>(TrieNode<T>);

#[derive(Debug, Clone)]
struct TrieNode<T> {
    count: usize,
    /// Cached until the subtree changes.
    fingerprint: OnceLock<Hash>,
    contents: NodeContents<T>,
}

#[derive(Debug, Clone)]
enum NodeContents<T> {
    /// Sorted by hash.
    Leaf(Vec<T>),
    /// By the next digit.
    Branch(Box<[TrieNode<T>; FANOUT]>),
}

impl<T> Default for MerkleTrie<T> {
    fn default() -> Self {
        Self(TrieNode::default())
    }
}

impl<T> Default for TrieNode<T> {
    fn default() -> Self {
        Self { count: 0, fingerprint: OnceLock::new(), contents: NodeContents::Leaf(Vec::new()) }
    }
}

impl<T: Hashed> MerkleTrie<T> {
    /// The number of items.
    pub fn len(&self) -> usize {
        self.0.count
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The item with this hash.
    pub fn get(&self, hash: &Hash) -> Option<&T> {
        let mut node = &self.0;
        let mut digits = 0;
        loop {
            match &node.contents {
                NodeContents::Leaf(items) => return items.get(position(items, hash).ok()?),
                NodeContents::Branch(parts) => node = &parts[digit_of(hash, digits)],
            }
            digits += 1;
        }
    }

    /// Adds an item. If its hash is already present, keeps the existing item and returns false.
    pub fn insert(&mut self, item: T) -> bool {
        self.0.insert(item, 0)
    }

    /// Removes the item with this hash.
    pub fn remove(&mut self, hash: &Hash) -> Option<T> {
        self.0.remove(hash, 0)
    }

    /// The items in a range, sorted by hash.
    pub fn range(&self, range: Prefix) -> impl Iterator<Item = &T> {
        // A leaf may cover more than the range.
        self.covering_node(range).0.iter().filter(move |item| range.contains(item.hash()))
    }

    /// The fingerprint of a range.
    pub fn fingerprint(&self, range: Prefix) -> Hash {
        match self.covering_node(range) {
            (node, true) => node.fingerprint(),
            _ => fingerprint_of_hashes(self.range(range).map(Hashed::hash)),
        }
    }

    /// The hashes in a range if they are few, and otherwise the fingerprints of its subranges.
    pub fn content(&self, range: Prefix) -> Content {
        match self.covering_node(range) {
            (TrieNode { contents: NodeContents::Branch(parts), .. }, true) => {
                Content::Parts(parts.iter().map(TrieNode::fingerprint).collect())
            }
            _ => Content::Hashes(self.range(range).map(|item| *item.hash()).collect()),
        }
    }

    /// The lowest node that holds all of a range, and whether it holds nothing else.
    fn covering_node(&self, range: Prefix) -> (&TrieNode<T>, bool) {
        let mut node = &self.0;
        for position in 0..range.digits() {
            match &node.contents {
                NodeContents::Leaf(_) => return (node, false),
                NodeContents::Branch(parts) => node = &parts[range.digit(position)],
            }
        }
        (node, true)
    }
}

fn position<T: Hashed>(items: &[T], hash: &Hash) -> Result<usize, usize> {
    items.binary_search_by(|item| item.hash().cmp(hash))
}

impl<T: Hashed> TrieNode<T> {
    /// `digits` is the depth of this node.
    fn insert(&mut self, item: T, digits: u8) -> bool {
        let inserted = match &mut self.contents {
            NodeContents::Leaf(items) => match position(items, item.hash()) {
                Ok(_) => false,
                Err(index) => {
                    items.insert(index, item);
                    true
                }
            },
            NodeContents::Branch(parts) => parts[digit_of(item.hash(), digits)].insert(item, digits + 1),
        };
        if inserted {
            self.count += 1;
            self.fingerprint.take();
            self.split_if_large(digits);
        }
        inserted
    }

    fn remove(&mut self, hash: &Hash, digits: u8) -> Option<T> {
        let removed = match &mut self.contents {
            NodeContents::Leaf(items) => items.remove(position(items, hash).ok()?),
            NodeContents::Branch(parts) => parts[digit_of(hash, digits)].remove(hash, digits + 1)?,
        };
        self.count -= 1;
        self.fingerprint.take();
        self.merge_if_small();
        Some(removed)
    }

    /// Splits a leaf that has grown too long into sixteen children.
    fn split_if_large(&mut self, digits: u8) {
        if let NodeContents::Leaf(items) = &mut self.contents
            && items.len() > RANGE_HASHES_MAX
            && digits < Prefix::DIGITS_MAX
        {
            let mut parts = Box::new(array::from_fn(|_| Self::default()));
            for item in items.drain(..) {
                parts[digit_of(item.hash(), digits)].insert(item, digits + 1);
            }
            self.contents = NodeContents::Branch(parts);
        }
    }

    /// Merges the children into one leaf once they hold few enough items.
    fn merge_if_small(&mut self) {
        if let NodeContents::Branch(parts) = &mut self.contents
            && self.count <= RANGE_HASHES_MAX
        {
            let mut all = Vec::with_capacity(self.count);
            for part in parts.iter_mut() {
                // With so few items, every child is a leaf.
                if let NodeContents::Leaf(items) = &mut part.contents {
                    all.append(items);
                }
            }
            self.contents = NodeContents::Leaf(all);
        }
    }

    fn fingerprint(&self) -> Hash {
        *self.fingerprint.get_or_init(|| match &self.contents {
            NodeContents::Leaf(items) => fingerprint_of_hashes(items.iter().map(Hashed::hash)),
            NodeContents::Branch(parts) => {
                let parts: [Hash; FANOUT] = array::from_fn(|digit| parts[digit].fingerprint());
                fingerprint_of_parts(&parts)
            }
        })
    }

    fn iter(&self) -> Box<dyn Iterator<Item = &T> + '_> {
        match &self.contents {
            NodeContents::Leaf(items) => Box::new(items.iter()),
            NodeContents::Branch(parts) => Box::new(parts.iter().flat_map(Self::iter)),
        }
    }
}
