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
pub struct Trie<T>(Node<T>);

#[derive(Debug, Clone)]
struct Node<T> {
    count: usize,
    /// Cached until the subtree changes.
    fingerprint: OnceLock<Hash>,
    below: Below<T>,
}

#[derive(Debug, Clone)]
enum Below<T> {
    /// Sorted by hash.
    Few(Vec<T>),
    /// By the next digit.
    Parts(Box<[Node<T>; FANOUT]>),
}

impl<T> Default for Trie<T> {
    fn default() -> Self {
        Self(Node::default())
    }
}

impl<T> Default for Node<T> {
    fn default() -> Self {
        Self { count: 0, fingerprint: OnceLock::new(), below: Below::Few(Vec::new()) }
    }
}

impl<T: Hashed> Trie<T> {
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
            match &node.below {
                Below::Few(items) => return items.get(position(items, hash).ok()?),
                Below::Parts(parts) => node = &parts[digit_of(hash, digits)],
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
        self.node(range).0.iter().filter(move |item| range.holds(item.hash()))
    }

    /// The fingerprint of a range.
    pub fn fingerprint(&self, range: Prefix) -> Hash {
        match self.node(range) {
            (node, true) => node.fingerprint(),
            _ => fingerprint_of_hashes(self.range(range).map(Hashed::hash)),
        }
    }

    /// The hashes in a range if they are few, and otherwise the fingerprints of its subranges.
    pub fn content(&self, range: Prefix) -> Content {
        match self.node(range) {
            (Node { below: Below::Parts(parts), .. }, true) => {
                Content::Parts(parts.iter().map(Node::fingerprint).collect())
            }
            _ => Content::Hashes(self.range(range).map(|item| *item.hash()).collect()),
        }
    }

    /// The lowest node that holds all of a range, and whether it holds nothing else.
    fn node(&self, range: Prefix) -> (&Node<T>, bool) {
        let mut node = &self.0;
        for position in 0..range.digits() {
            match &node.below {
                Below::Few(_) => return (node, false),
                Below::Parts(parts) => node = &parts[range.digit(position)],
            }
        }
        (node, true)
    }
}

fn position<T: Hashed>(items: &[T], hash: &Hash) -> Result<usize, usize> {
    items.binary_search_by(|item| item.hash().cmp(hash))
}

impl<T: Hashed> Node<T> {
    /// `digits` is the depth of this node.
    fn insert(&mut self, item: T, digits: u8) -> bool {
        let inserted = match &mut self.below {
            Below::Few(items) => match position(items, item.hash()) {
                Ok(_) => false,
                Err(index) => {
                    items.insert(index, item);
                    true
                }
            },
            Below::Parts(parts) => parts[digit_of(item.hash(), digits)].insert(item, digits + 1),
        };
        if inserted {
            self.count += 1;
            self.fingerprint.take();
            self.divide(digits);
        }
        inserted
    }

    fn remove(&mut self, hash: &Hash, digits: u8) -> Option<T> {
        let removed = match &mut self.below {
            Below::Few(items) => items.remove(position(items, hash).ok()?),
            Below::Parts(parts) => parts[digit_of(hash, digits)].remove(hash, digits + 1)?,
        };
        self.count -= 1;
        self.fingerprint.take();
        self.gather();
        Some(removed)
    }

    /// Splits a leaf that has grown too long into sixteen children.
    fn divide(&mut self, digits: u8) {
        if let Below::Few(items) = &mut self.below
            && items.len() > RANGE_HASHES_MAX
            && digits < Prefix::DIGITS_MAX
        {
            let mut parts = Box::new(array::from_fn(|_| Self::default()));
            for item in items.drain(..) {
                parts[digit_of(item.hash(), digits)].insert(item, digits + 1);
            }
            self.below = Below::Parts(parts);
        }
    }

    /// Merges the children into one leaf once they hold few enough items.
    fn gather(&mut self) {
        if let Below::Parts(parts) = &mut self.below
            && self.count <= RANGE_HASHES_MAX
        {
            let mut all = Vec::with_capacity(self.count);
            for part in parts.iter_mut() {
                // With so few items, every child is a leaf.
                if let Below::Few(items) = &mut part.below {
                    all.append(items);
                }
            }
            self.below = Below::Few(all);
        }
    }

    fn fingerprint(&self) -> Hash {
        *self.fingerprint.get_or_init(|| match &self.below {
            Below::Few(items) => fingerprint_of_hashes(items.iter().map(Hashed::hash)),
            Below::Parts(parts) => {
                let parts: [Hash; FANOUT] = array::from_fn(|digit| parts[digit].fingerprint());
                fingerprint_of_parts(&parts)
            }
        })
    }

    fn iter(&self) -> Box<dyn Iterator<Item = &T> + '_> {
        match &self.below {
            Below::Few(items) => Box::new(items.iter()),
            Below::Parts(parts) => Box::new(parts.iter().flat_map(Self::iter)),
        }
    }
}
