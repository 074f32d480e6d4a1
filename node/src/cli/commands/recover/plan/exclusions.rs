//! Finds the older snapshots that may have files which the last state excludes.

use std::collections::BTreeSet;

use actors_client::snapshots::StateLayer;
use control::snapshots::is_same_job;
use protocol::{path::Path, replicated::SnapshotRecord};

use super::{LISTED_MAX, RecoveryPlan};
use crate::cli::commands::recover::cautions;

impl RecoveryPlan {
    /// Names the exclusions of each layer, with the newest older snapshot that was made without them.
    pub(super) fn note_exclusions(&mut self, left_out: &[StateLayer]) {
        let mut noted = BTreeSet::new();
        let mut notes = Vec::new();
        for layer in &self.state.layers {
            for (older, mut rules) in self.new_exclusions_of(layer, left_out) {
                rules.retain(|rule| noted.insert((older.id, *rule)));
                rules.truncate(LISTED_MAX);
                if !rules.is_empty() && notes.len() < LISTED_MAX {
                    notes.push(cautions::excluded(&layer.record, older, &rules));
                }
            }
        }
        self.notes.extend(notes);
    }

    /// The older snapshots that may have files which `layer` excludes, each with the rules that it is the last to lack.
    fn new_exclusions_of(&self, layer: &StateLayer, left_out: &[StateLayer]) -> Vec<(&SnapshotRecord, Vec<&str>)> {
        // The records are newest first, so those after the layer are older.
        let all = self.state.records.iter().zip(&self.state.snapshots);
        let mut from_layer = all.skip_while(|(record, _)| record.id != layer.record.id);
        let Some((_, own)) = from_layer.next() else { return Vec::new() };
        if own.manifest.stats.excluded == 0 {
            return Vec::new();
        }

        let mut pending: Vec<(&str, &str)> = exclusions(&own.manifest.excludes).collect();
        pending.retain(|&(directory, rule)| {
            let is_in_layer = plain_path(directory, rule).is_none_or(|path| layer.region.overlaps(path));
            is_in_layer && !rule.starts_with('!') && !self.is_in_other_layer(layer, left_out, Path::new(rule))
        });

        let mut less_excluding = Vec::new();
        for (record, older) in from_layer {
            let shares_paths = repo::sources(older).any(|source| layer.region.overlaps(&source));
            if !shares_paths || self.state.job_choice.reason_to_leave_out(record).is_some() {
                continue;
            }

            let older_rules: BTreeSet<(&str, &str)> = exclusions(&older.manifest.excludes).collect();
            let mut rules = Vec::new();
            for (directory, rule) in std::mem::take(&mut pending) {
                let is_in_sources = plain_path(directory, rule).is_none_or(|path| {
                    repo::sources(older).any(|source| path.starts_with(&source) || source.starts_with(path))
                });
                if is_in_sources && !older_rules.contains(&(directory, rule)) {
                    rules.push(rule);
                } else {
                    pending.push((directory, rule));
                }
            }
            let has_supplied = self.state.current_snapshots.contains(&record.id) && !is_same_job(record, &layer.record);
            if !rules.is_empty() && !has_supplied {
                less_excluding.push((record, rules));
            }
        }
        less_excluding
    }

    /// Whether another snapshot supplies a path, or has it for a job that is left out and has its own note.
    fn is_in_other_layer(&self, layer: &StateLayer, left_out: &[StateLayer], path: &Path) -> bool {
        let job = layer.record.commit.series.job();
        let mut others = self.state.layers.iter().chain(left_out).filter(|other| other.record.id != layer.record.id);
        others.any(|other| {
            let is_of_other_job = other.record.commit.series.job() != job;
            if is_of_other_job { other.region.overlaps(path) } else { other.region.contains(path) }
        })
    }
}

/// The one path that a rule for `directory` excludes, if it is an absolute path without wildcards or escapes.
fn plain_path<'a>(directory: &str, rule: &'a str) -> Option<&'a Path> {
    let is_plain = directory == "/" && rule.starts_with('/') && !rule.contains(['*', '?', '[', '{', '\\']);
    is_plain.then(|| Path::new(rule.trim_end_matches('/')))
}

/// Each rule of a manifest, after the directory to which it applies. A manifest lists a policy's rules for one
/// directory as a single `[DIRECTORY: RULE RULE]`, which includes all the defaults.
fn exclusions(rules: &[String]) -> impl Iterator<Item = (&str, &str)> {
    rules.iter().flat_map(|rule| {
        let group = rule.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')?.split_once(": "));
        match group {
            Some((directory, rules)) => rules.split(' ').map(|rule| (directory, rule)).collect(),
            None => vec![("/", rule.as_str())],
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_of_a_policy_are_split_and_others_are_not() {
        let rules = ["[/: /var/cache *.o]".to_owned(), "My Films".to_owned()];
        assert_eq!(Vec::from_iter(exclusions(&rules)), [("/", "/var/cache"), ("/", "*.o"), ("/", "My Films")]);
    }
}
