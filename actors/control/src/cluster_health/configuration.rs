//! Health checks of the records that describe storages and domains.

use std::collections::BTreeMap;

use protocol::{
    record::{Domain, Storage, StorageFlag},
    replicated::IssueKind,
};

use super::ClusterIssues;
use crate::{advice::Cure, problem};

/// The most names that are reported, and the most ids for each.
const LISTED_MAX: usize = 5;

impl ClusterIssues {
    /// Checks the storages and domains. This is separate from the other checks, because their records may be
    /// unavailable when the cluster is unwell.
    pub fn check_configuration(&mut self, storages: &[Storage], domains: &[Domain]) {
        self.add_addresses_to_advice(storages);
        if storages.is_empty() {
            self.add(problem::storages::none());
        }
        for warning in duplicate_domain_warnings(domains).into_iter().chain(duplicate_storage_warnings(storages)) {
            self.add(problem::storages::shared_name(&warning));
        }
        for storage in storages.iter().filter(|storage| storage.has_flag(StorageFlag::CopiesUnsigned)) {
            self.add(problem::storages::unsigned_copy_source(storage)).set_subject(&storage.name);
        }
    }

    /// Puts the address of a storage that fails into the advised command. Only its record has the address.
    fn add_addresses_to_advice(&mut self, storages: &[Storage]) {
        let is_full = self.problems().any(|issue| issue.kind == IssueKind::StorageFull);
        for issue in self.iter_mut() {
            let failing = match issue.kind {
                IssueKind::StorageUnreachable => storages.iter().find(|storage| storage.name == issue.about),
                IssueKind::LedgerBackup if storages.len() == 1 && !is_full => storages.first(),
                _ => None,
            };
            if let Some(storage) = failing {
                let name = if issue.about.is_empty() { "NAME" } else { &storage.name };
                let general = Cure::AdoptStorage(name, None).to_string();
                let specific = Cure::AdoptStorage(&storage.name, Some(storage)).to_string();
                issue.advice = issue.advice.replace(&general, &specific);
            }
        }
    }
}

/// A warning for each name that several domains have.
pub fn duplicate_domain_warnings(domains: &[Domain]) -> Vec<String> {
    let named = domains.iter().map(|domain| (domain.name.as_str(), domain.id.to_string()));
    duplicate_name_warnings("domain", named, "Commands need the id in place of that name.")
}

/// A warning for each name that several storages have.
pub fn duplicate_storage_warnings(storages: &[Storage]) -> Vec<String> {
    let named = storages.iter().map(|storage| (storage.name.as_str(), storage.repository.to_string()));
    let advice =
        "Commands need the id in place of that name. A policy that gives the name uses the one with the lowest id.";
    duplicate_name_warnings("storage", named, advice)
}

/// A warning for each name that several items have. An item is a name and an id.
pub fn duplicate_name_warnings<'a>(
    noun: &str,
    items: impl Iterator<Item = (&'a str, String)>,
    advice: &str,
) -> Vec<String> {
    let mut by_name: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (name, id) in items {
        by_name.entry(name).or_default().push(id);
    }
    let sentence = |(name, ids): (&str, Vec<String>)| {
        let shown: Vec<String> = ids.iter().take(LISTED_MAX).map(|id| format!("{id:.12}")).collect();
        format!("{} {noun}s are called {name:?} ({}). {advice}", ids.len(), shown.join(", "))
    };
    by_name.into_iter().filter(|(_, ids)| ids.len() > 1).take(LISTED_MAX).map(sentence).collect()
}
