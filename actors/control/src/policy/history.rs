//! Questions about earlier revisions of the policies, as far as the ledger remembers them.

use protocol::{
    job::JobId,
    record::{Payload, PolicyIndex},
    replicated::Enrollment,
    time::UnixMillis,
    wire::Amendment,
};

use super::{PolicyLayers, SelectedPolicies};
use crate::{Ledger, RecordSet};

/// The fields besides `exclude` that decide which files of the sources a backup stores.
const FILE_SELECTING_FIELDS: [&str; 6] =
    ["exclude_if_present", "exclude_caches", "ignore_files", "ignore_file_names", "one_file_system", "largest_file"];

impl PolicyLayers {
    /// Whether these layers of a job can exclude a file that `earlier` ones did not.
    pub fn may_exclude_more_than(&self, earlier: &Self) -> bool {
        if let (Some(new), Some(old)) = (self.discovery(), earlier.discovery())
            && !new.skipped.is_subset(&old.skipped)
        {
            return true;
        }

        let mut paths = self.paths();
        paths.extend(earlier.paths());
        paths.insert("/".into());
        paths.iter().any(|path| {
            let old = earlier.resolve_at(path);
            let new = self.resolve_at(path);
            let patterns = new.texts("exclude");
            // Dropping an exclusion is harmless. Any other change of the list, also of its order, can exclude more.
            let mut remaining = old.texts("exclude");
            remaining.retain(|pattern| pattern.starts_with('!') || patterns.contains(pattern));
            let has_other_patterns = remaining != patterns;

            // A fixed pattern also overrules the exceptions in ignore files.
            let was_fixed = |text: &str| old.items("exclude").iter().any(|item| item.fixed && item.text == text);
            let has_new_fixed_pattern = new.items("exclude").iter().any(|item| item.fixed && !was_fixed(&item.text));

            let has_other_selection = FILE_SELECTING_FIELDS.iter().any(|field| old.texts(field) != new.texts(field));
            has_other_patterns || has_new_fixed_pattern || has_other_selection
        })
    }
}

impl RecordSet {
    /// The index of policies that an amendment has put in force, if its signature holds.
    pub(crate) fn index_of_amendment(&self, amendment: &Amendment) -> Option<PolicyIndex> {
        match self.open(amendment.index.clone()).ok()?.payload() {
            Payload::Policies(index) => Some(index.clone()),
            _ => None,
        }
    }
}

/// The numbers of the revisions between two times that have added exclusions to a job of a machine, the newest first.
pub fn excluding_revisions(
    (records, ledger): (&RecordSet, &Ledger),
    enrollment: &Enrollment,
    job: Option<JobId>,
    (after, until): (UnixMillis, UnixMillis),
) -> Vec<u64> {
    let layers_in = |index: Option<&PolicyIndex>| layers_of_job((records, ledger), enrollment, job, index);
    let amendments: Vec<&Amendment> = ledger.amendments_after(0).collect();
    let mut revisions = Vec::new();
    for (position, amendment) in amendments.iter().enumerate().rev() {
        let at = ledger.corrected_time(amendment.at);
        if at < after || at > until {
            continue;
        }
        let Some(index) = records.index_of_amendment(amendment) else { continue };
        let Some(new) = layers_in(Some(&index)) else { continue };
        // Without a previous revision, as after a rebuild, the defaults stand in for it.
        let previous = position.checked_sub(1).and_then(|previous| records.index_of_amendment(amendments[previous]));
        if adds_exclusions(layers_in(previous.as_ref()), &new) {
            revisions.push(index.number);
        }
    }
    revisions
}

/// The number of the revision in force, if it excludes more from a job of a machine than the defaults do.
pub fn excluding_revision_in_force(
    (records, ledger): (&RecordSet, &Ledger),
    enrollment: &Enrollment,
    job: Option<JobId>,
) -> Option<u64> {
    let index = records.policy_index().ok()??;
    let in_force = layers_of_job((records, ledger), enrollment, job, Some(index))?;
    let defaults = layers_of_job((records, ledger), enrollment, job, None);
    adds_exclusions(defaults, &in_force).then_some(index.number)
}

/// `old` is `None` if the job did not exist.
fn adds_exclusions(old: Option<PolicyLayers>, new: &PolicyLayers) -> bool {
    old.is_none_or(|old| old != *new && new.may_exclude_more_than(&old))
}

fn layers_of_job(
    (records, ledger): (&RecordSet, &Ledger),
    enrollment: &Enrollment,
    job: Option<JobId>,
    index: Option<&PolicyIndex>,
) -> Option<PolicyLayers> {
    let system =
        ledger.last_report(&enrollment.client).and_then(|reported| reported.report.system()).unwrap_or_default();
    let layers = PolicyLayers { system, ..SelectedPolicies::in_index(records, enrollment, index).ok()?.layers() };
    match job {
        None => Some(layers),
        Some(_) => Some(layers.named_jobs().into_iter().find(|named| named.name.id() == job)?.layers),
    }
}

#[cfg(test)]
mod tests {
    use protocol::record::Selector;

    use super::PolicyLayers;
    use crate::testing::layer_with_jobs;

    fn layers(changes: &[&str]) -> PolicyLayers {
        let layers = changes.iter().map(|change| (Selector::Cluster, layer_with_jobs(&[*change]))).collect();
        PolicyLayers { layers, ..PolicyLayers::default() }
    }

    #[test]
    fn only_a_change_that_can_drop_a_file_excludes_more() {
        for (earlier, later, expected) in [
            (vec!["exclude+=a"], vec!["exclude+=a", "nice=1"], false),
            (vec!["exclude+=a", "exclude+=b"], vec!["exclude+=a"], false),
            (vec!["exclude+=a"], vec!["exclude+=b"], true),
            (vec!["exclude+=a", "exclude+=!a/b"], vec!["exclude+=a"], true),
            (vec![], vec!["largest_file=1GB"], true),
        ] {
            assert_eq!(layers(&later).may_exclude_more_than(&layers(&earlier)), expected, "{earlier:?} to {later:?}");
        }

        let earlier = layers(&["exclude+=a"]);
        let mut fixed = earlier.clone();
        fixed.layers[0].1.settings.get_mut("exclude").unwrap().fixed = true;
        assert!(fixed.may_exclude_more_than(&earlier));
        assert!(!fixed.may_exclude_more_than(&fixed));
    }
}
