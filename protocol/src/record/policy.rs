//! Policies as they are signed: the settings of each layer, and the index that lists all layers.
//!
//! Invariant: fields have names and text values, so a program can preserve and report those that it does not know.
//! `control::policy` defines their meaning.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    codec::{self, extensions::Extensions},
    ids::{ClientId, DomainId, Hash},
};

/// Selects the clients of a policy or order. Variants are ordered from least to most specific.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Selector {
    /// Every client.
    Cluster,
    /// The members of a domain.
    Domain(DomainId),
    /// The clients with a tag.
    Tag(String),
    /// One client.
    Client(ClientId),
}

/// Lists all policies, so that a client notices if one is withheld.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyIndex {
    /// Counts the changes, for people.
    pub number: u64,
    /// The author's description of the change.
    pub message: String,
    /// The `Policy::hash` of each.
    pub policies: BTreeMap<Selector, Hash>,
    /// Extension fields.
    pub more: Extensions,
}

/// One policy, which the index refers to by hash.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// A random salt, so that the hash cannot be used to confirm guesses of the contents.
    pub salt: [u8; 16],
    /// The settings.
    pub layer: Layer,
    /// Extension fields.
    pub more: Extensions,
}

/// The settings of one policy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layer {
    /// Settings for the whole machine, by field name.
    pub settings: BTreeMap<String, Setting>,
    /// Settings for absolute paths and everything below them.
    pub paths: BTreeMap<String, BTreeMap<String, Setting>>,
}

/// A layer's setting for one field.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setting {
    /// The value.
    pub value: Value,
    /// Whether more specific layers cannot undo it.
    pub fixed: bool,
}

/// The unparsed value of a setting.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Value {
    /// Overrides the value from less specific layers.
    One(String),
    /// Edits the list inherited from less specific layers.
    List {
        /// Whether the inherited list is cleared first.
        replace: bool,
        /// The items to remove.
        remove: Vec<String>,
        /// The items to append.
        add: Vec<String>,
    },
}

impl Policy {
    /// The hash that identifies the policy.
    pub fn hash(&self) -> Hash {
        Hash::of(&codec::encode(self))
    }
}

impl Layer {
    /// Whether it has no settings.
    pub fn is_empty(&self) -> bool {
        self.settings.is_empty() && self.paths.is_empty()
    }
}
