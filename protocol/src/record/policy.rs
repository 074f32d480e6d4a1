//! Policies as they are signed: the settings of each layer, and the index that lists all layers.
//!
//! Invariant: values are text, and fields are known by name: who does not know one keeps it, and says so. What they
//! mean is `control::policy`'s to say.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    codec::{self, extensions::Extensions},
    ids::{ClientId, DomainId, Hash},
};

/// Whom something is for. Of two that select a client, the later is the more specific.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Selector {
    /// Every client.
    Cluster,
    /// The members of a domain.
    Domain(DomainId),
    /// Those that have a tag.
    Tag(String),
    /// One client.
    Client(ClientId),
}

/// All policies that there are: so none can be withheld.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyIndex {
    /// Counts the changes, for people.
    pub number: u64,
    /// Why it was changed, for people.
    pub message: String,
    /// The `Policy::hash` of each.
    pub policies: BTreeMap<Selector, Hash>,
    /// Room to grow.
    pub more: Extensions,
}

/// What an index names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// Random: who sees its hash cannot test guesses.
    pub salt: [u8; 16],
    /// What it says.
    pub layer: Layer,
    /// Room to grow.
    pub more: Extensions,
}

/// What one policy says.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layer {
    /// Of the whole machine, by the names of the fields.
    pub settings: BTreeMap<String, Setting>,
    /// Of what is at and below these absolute paths.
    pub paths: BTreeMap<String, BTreeMap<String, Setting>>,
}

/// What a layer says of one field.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setting {
    /// The value.
    pub value: Value,
    /// Whether more specific layers cannot undo it.
    pub fixed: bool,
}

/// A value, as it is given.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Value {
    /// Takes the place of what less specific layers say.
    One(String),
    /// Changes their list.
    List {
        /// Whether nothing of it stays.
        replace: bool,
        /// What is taken out of it.
        remove: Vec<String>,
        /// What is put at its end.
        add: Vec<String>,
    },
}

impl Policy {
    /// What names it.
    pub fn hash(&self) -> Hash {
        Hash::of(&codec::encode(self))
    }
}

impl Layer {
    /// Whether it says nothing.
    pub fn is_empty(&self) -> bool {
        self.settings.is_empty() && self.paths.is_empty()
    }
}
