//! Lists the problems of a backup: the files that it lacks, and those that it stored while they changed.

use node_session::{render::run_result, terminal::output::Output};
use repo::{Problem, Problems};

/// Prints each kind of problem under its own heading.
pub(super) fn print(problems: &Problems, output: Output) {
    for (group, heading) in &groups(problems) {
        run_result::finish(group, heading, output);
    }
}

fn groups(problems: &Problems) -> [(Problems, &'static str); 2] {
    let (torn, missing): (Vec<Problem>, Vec<Problem>) = problems.named.iter().cloned().partition(Problem::is_torn);
    let torn = Problems { count: torn.len() as u64, named: torn };
    let others = Problems { count: problems.count.saturating_sub(torn.count), named: missing };
    // The problems beyond the limit of the list may be of either kind.
    let heading = if others.count > others.named.len() as u64 {
        "may be missing or inconsistent in the snapshot"
    } else {
        "could not be backed up"
    };
    [(others, heading), (torn, "changed during the backup, and may be inconsistent in the snapshot")]
}

#[cfg(test)]
mod tests {
    use protocol::path::Path;

    use super::*;

    #[test]
    fn torn_file_is_not_counted_among_those_that_could_not_be_backed_up() {
        let missing = |problems: &Problems| -> u64 {
            let groups = groups(problems).into_iter();
            groups.filter(|(_, heading)| heading.contains("could not")).map(|(group, _)| group.count).sum()
        };
        let mut problems = Problems::default();
        problems.add(Path::new("/image"), Problem::TORN);
        problems.add(Path::new("/secret"), "permission denied");
        assert_eq!(missing(&problems), 1);
        assert_eq!(groups(&problems)[1].0.named[0].path, "/image");
        problems.count += 1;
        assert_eq!(missing(&problems), 0);
    }
}
