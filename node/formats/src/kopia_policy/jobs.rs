//! Groups the sources of a Kopia host into jobs, and names them.

use std::collections::BTreeSet;

use protocol::{job::JobName, limits::JOB_NAME_BYTES_MAX};

use super::{
    export::{KopiaPolicyExport, KopiaTarget},
    review_notes::ReviewNotes,
    runs::schedule_parts,
};

/// Room for the number that tells two equal names apart.
const SUFFIX_BYTES: usize = 4;

/// Returns the sources that share a schedule and retention, in the order of their first paths.
pub(super) fn group_by_rules<'a>(export: &KopiaPolicyExport, sources: &[&'a KopiaTarget]) -> Vec<Vec<&'a KopiaTarget>> {
    let mut groups: Vec<(_, Vec<&KopiaTarget>)> = Vec::new();
    for &target in sources {
        let source = export.effective(target);
        // The conversion reports the invalid parts of a schedule later.
        let rules = (schedule_parts(&source.scheduling, target, &mut ReviewNotes::default()), source.keep_counts);
        match groups.iter_mut().find(|(group_rules, _)| *group_rules == rules) {
            Some((_, group)) => group.push(target),
            None => groups.push((rules, vec![target])),
        }
    }
    groups.into_iter().map(|(_, group)| group).collect()
}

/// Names each group after the last directory in its first path.
pub(super) fn name_groups(groups: Vec<Vec<&KopiaTarget>>) -> Vec<(JobName, Vec<&KopiaTarget>)> {
    let mut taken = BTreeSet::from([JobName::main()]);
    let mut jobs = Vec::new();
    for group in groups {
        let stem = job_name_stem(group.first().map_or("", |target| &target.path));
        let numbered = (2..=taken.len() + 1).map(|number| format!("{stem}-{number}"));
        let mut candidates = [stem.clone()].into_iter().chain(numbered).filter_map(|name| name.parse().ok());
        let name: JobName = candidates.find(|name| !taken.contains(name)).unwrap_or_default();
        taken.insert(name.clone());
        jobs.push((name, group));
    }
    jobs
}

/// Turns the last directory of a path into a job name of lower-case letters, digits and hyphens.
fn job_name_stem(path: &str) -> String {
    let directory = path.rsplit('/').find(|name| !name.is_empty()).unwrap_or("root").to_lowercase();
    let words = directory.split(|letter: char| !letter.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let mut stem = Vec::from_iter(words).join("-");
    stem.truncate(JOB_NAME_BYTES_MAX - SUFFIX_BYTES);
    if stem.is_empty() { "files".into() } else { stem }
}
