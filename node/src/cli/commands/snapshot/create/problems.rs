//! Lists the problems of a backup: the files that it lacks, and those that it stored while they changed.

use node_session::{render::run_result, terminal::output::CommandOutput};
use repo::{FileProblems, PathProblem};

/// Prints each kind of problem under its own heading.
pub(super) fn print(problems: &FileProblems, output: CommandOutput) {
    for (group, heading) in &groups(problems) {
        run_result::report_file_errors(group, heading, output);
    }
}

fn groups(problems: &FileProblems) -> [(FileProblems, &'static str); 2] {
    let (torn, missing): (Vec<PathProblem>, Vec<PathProblem>) =
        problems.listed.iter().cloned().partition(PathProblem::is_torn);
    let torn = FileProblems { count: problems.torn.count, listed: torn, ..FileProblems::default() };
    let others =
        FileProblems { count: problems.count.saturating_sub(torn.count), listed: missing, ..FileProblems::default() };
    [(others, "could not be backed up"), (torn, "changed during the backup, and may be inconsistent in the snapshot")]
}

#[cfg(test)]
mod tests {
    use protocol::{limits::PROBLEMS_NAMED_MAX, path::Path};

    use super::*;

    #[test]
    fn torn_file_is_not_counted_among_those_that_could_not_be_backed_up() {
        let missing = |problems: &FileProblems| -> u64 {
            let groups = groups(problems).into_iter();
            groups.filter(|(_, heading)| heading.contains("could not")).map(|(group, _)| group.count).sum()
        };
        let mut problems = FileProblems::default();
        problems.add(Path::new("/image"), PathProblem::TORN);
        problems.add(Path::new("/secret"), "permission denied");
        assert_eq!(missing(&problems), 1);
        assert_eq!(groups(&problems)[1].0.listed[0].path, "/image");

        for _ in 0..PROBLEMS_NAMED_MAX {
            problems.add(Path::new("/image"), PathProblem::TORN);
        }
        assert_eq!(missing(&problems), 1, "also if the list is full");
    }
}
