//! Exclusions that apply to the job `main` alone.
//!
//! Such a pattern is in a layer's `exclude`, and also in its `exclude_main_only`.

use std::collections::BTreeMap;

use protocol::record::{Layer, Setting, Value};

pub(in crate::policy) const MAIN_ONLY: &str = "exclude_main_only";
const EXCLUDE: &str = "exclude";

type SettingsByKey = BTreeMap<String, Setting>;

/// The items that a layer adds to a list.
fn added_items<'a>(settings: &'a SettingsByKey, field: &str) -> &'a [String] {
    match settings.get(field).map(|setting| &setting.value) {
        Some(Value::List { add, .. }) => add,
        _ => &[],
    }
}

fn set_main_only(settings: &mut SettingsByKey, add: Vec<String>) {
    if add.is_empty() {
        settings.remove(MAIN_ONLY);
    } else {
        let value = Value::List { replace: false, remove: Vec::new(), add };
        settings.insert(MAIN_ONLY.into(), Setting { value, fixed: false });
    }
}

/// Limits the patterns that an edit of the job `main` has added to that job. Those that the other jobs had, they keep.
pub fn keep_new_exclusions_to_main(before: &Layer, after: &mut Layer) {
    let shared = inherited_by_jobs(before);
    let mut patterns = added_items(&after.settings, EXCLUDE).to_vec();
    patterns.retain(|pattern| !added_items(&shared.settings, EXCLUDE).contains(pattern));
    set_main_only(&mut after.settings, patterns);
}

/// Follows an edit of `exclude`: drops the patterns that it has removed, and those that it has `added_for_all` jobs.
pub(in crate::policy) fn update_main_only(settings: &mut SettingsByKey, added_for_all: &[&String]) {
    let mut patterns = added_items(settings, MAIN_ONLY).to_vec();
    patterns.retain(|pattern| added_items(settings, EXCLUDE).contains(pattern) && !added_for_all.contains(&pattern));
    set_main_only(settings, patterns);
}

/// A layer without the exclusions that only `main` has.
pub(super) fn inherited_by_jobs(layer: &Layer) -> Layer {
    let mut inherited = layer.clone();
    inherited.settings.remove(MAIN_ONLY);
    // A fixed list is an admin's rule for everything that the machine uploads.
    if let Some(Setting { value: Value::List { add, .. }, fixed: false }) = inherited.settings.get_mut(EXCLUDE) {
        add.retain(|pattern| !added_items(&layer.settings, MAIN_ONLY).contains(pattern));
    }
    inherited
}
