//! The words for an order's task and for a client's answer, which the commands share with the machine's page.

use control::run_outcome::RunOutcome;
use node_host::human;
use node_session::render::cause::CauseText;
use protocol::{
    record::Task,
    replicated::{OrderAnswer, Run, ShareRead},
};

/// The name of a task on the command line and in JSON.
pub fn task_name(task: Task) -> &'static str {
    match task {
        Task::BackUp => "back-up",
        Task::Pause(_) => "pause",
        Task::Resume => "resume",
        Task::Verify(_) => "verify",
        Task::TestRestore => "test-restore",
        Task::Diagnose => "diagnose",
        Task::Restore => "restore",
    }
}

/// The outcome of an answered order to back up.
pub fn backup_outcome(task: Task, answer: Option<&OrderAnswer>) -> Option<RunOutcome> {
    if task != Task::BackUp {
        return None;
    }
    answer.map(|answer| RunOutcome::of(&answer.run))
}

pub(super) fn share_read(task: Task, answer: &OrderAnswer) -> Option<ShareRead> {
    if matches!(task, Task::Verify(_)) { answer.share_read() } else { None }
}

/// Summarizes a client's answer. For a check, it says how much was read, because the rest may still be damaged.
pub fn answer_text(task: Task, answer: &OrderAnswer) -> String {
    match (task, share_read(task, answer)) {
        _ if answer.run.failed.is_some() => run_summary(answer.run),
        (Task::BackUp, _) if RunOutcome::of(&answer.run) == RunOutcome::Empty => "the snapshot has no files".into(),
        (_, Some(share)) => format!("verified the structure, and read {} of the data", human::share(share)),
        (Task::Verify(percent), None) => {
            format!("verified the structure; was asked to read {percent}% of the data, and does not report the amount")
        }
        (Task::TestRestore, None) => format!("restored {}", run_summary(answer.run)),
        _ => run_summary(answer.run),
    }
}

/// Summarizes a run: the cause of its failure, or the number of files and errors.
pub fn run_summary(run: Run) -> String {
    match run.failed {
        Some(cause) => CauseText(cause).to_string(),
        None if run.problems > 0 => {
            format!("{}, {}", human::counted(run.files, "file"), human::counted(run.problems, "error"))
        }
        None if run.files > 0 => human::counted(run.files, "file"),
        None => String::new(),
    }
}
