//! The harness: waits for a health issue, and takes only the steps that its advice names.

use std::{io::Write as _, process::Stdio};

use control::advice::{Cure, sentences::split_details};
use serde_json::Value;

use crate::{
    manual::advice::commands::{commands, is_placeholder},
    support::{
        agent::eventually,
        fleet::{Fleet, nuthatch, run},
        waits::poll_slowly,
    },
};

/// A health issue that the program has reported.
pub struct Issue<'a> {
    fleet: &'a Fleet,
    /// The command that lists the issue.
    listing: Vec<&'a str>,
    /// The JSON key of that list.
    key: &'static str,
    kind: &'a str,
}

impl<'a> Issue<'a> {
    /// An issue that `client show` lists.
    pub fn of_machine(fleet: &'a Fleet, name: &'a str, kind: &'a str) -> Self {
        Self { fleet, listing: vec!["client", "show", name], key: "concerns", kind }
    }

    /// An issue that `status` lists.
    pub fn of_cluster(fleet: &'a Fleet, kind: &'a str) -> Self {
        Self { fleet, listing: vec!["status"], key: "issues", kind }
    }

    /// Waits until the issue is reported with this reason, and returns its advice.
    #[track_caller]
    pub fn advice(&self, reason: &str) -> Advice<'a> {
        let is_wanted = |issue: &Value| issue["kind"] == self.kind && issue["text"].as_str().unwrap().contains(reason);
        let read_advice = || {
            let issues = self.listed();
            let Some(issue) = issues.iter().flatten().find(|issue| is_wanted(issue)) else {
                return Err(format!("without the issue: {issues:?}"));
            };
            let text = issue["advice"].as_str().unwrap().to_owned();

            // People read the text output, so it must have the same advice.
            let home = self.fleet.path("home");
            let printed = run(nuthatch().args(&self.listing).arg("--verbose").env("NUTHATCH_HOME", home));
            let (step, folded) = split_details(&text);
            let is_printed = printed.stdout.contains(step) && printed.stdout.contains(folded);
            if is_printed { Ok(text) } else { Err(format!("without `{text}`: {printed:?}")) }
        };

        // Each attempt reads both outputs again, because a figure in the advice can change between two readings.
        let text = poll_slowly(read_advice, Result::is_ok).unwrap();
        Advice { fleet: self.fleet, text }
    }

    /// Waits until no issue of this kind is listed.
    #[track_caller]
    pub fn assert_clears(&self) {
        poll_slowly(|| self.listed(), |issues| self.is_absent_from(issues)).unwrap();
    }

    /// The same for an issue that returns within seconds.
    #[track_caller]
    pub fn assert_clears_briefly(&self) {
        eventually(|| self.listed(), |issues| self.is_absent_from(issues)).unwrap();
    }

    fn is_absent_from(&self, listed: &Result<Vec<Value>, Value>) -> bool {
        listed.as_ref().is_ok_and(|issues| issues.iter().all(|issue| issue["kind"] != self.kind))
    }

    /// The listed issues, or the whole answer if it has no list or the cluster has no leader to judge.
    fn listed(&self) -> Result<Vec<Value>, Value> {
        let answer = self.fleet.operator(&self.listing).json();
        let has_no_verdict = |issue: &Value| issue["kind"] == "no_quorum" || issue["kind"] == "no_leader";
        match answer[self.key].as_array() {
            Some(issues) if self.kind == "no_quorum" || !issues.iter().any(has_no_verdict) => Ok(issues.clone()),
            _ => Err(answer),
        }
    }
}

/// The advice of an issue, or the output of an advised command, which may advise the next one.
pub struct Advice<'a> {
    fleet: &'a Fleet,
    pub text: String,
}

impl<'a> Advice<'a> {
    /// Advice that no command has printed, because its issue cannot be provoked here.
    pub fn given(fleet: &'a Fleet, text: impl ToString) -> Self {
        Self { fleet, text: text.to_string() }
    }

    /// The output of an operator's command, which must end with this exit code.
    #[track_caller]
    pub fn printed(fleet: &'a Fleet, args: &[&str], exit: i32) -> Self {
        let done = run(nuthatch().args(args).env("NUTHATCH_HOME", fleet.path("home")));
        assert_eq!(done.code, exit, "{done:?}");
        Self { fleet, text: done.stdout + &done.stderr }
    }

    /// Asserts that the text has these words. A test calls this before each step that it takes by hand.
    #[track_caller]
    pub fn says(&self, words: &str) -> &Self {
        assert!(self.text.contains(words), "{words:?} is not said: {}", self.text);
        self
    }

    /// The advised command of this subcommand, with the arguments that the text gives it.
    #[track_caller]
    pub fn command(&self, subcommand: &str) -> Step<'a> {
        self.find(subcommand).unwrap_or_else(|| panic!("`nuthatch {subcommand}` is not advised: {}", self.text))
    }

    fn find(&self, subcommand: &str) -> Option<Step<'a>> {
        let wanted: Vec<String> = subcommand.split_whitespace().map(str::to_owned).collect();
        let args = commands(&self.text, |_| false).into_iter().find(|args| args.starts_with(&wanted))?;
        let placeholders = args.iter().filter(|arg| is_placeholder(arg)).cloned().collect();
        Some(Step { fleet: self.fleet, args, placeholders, machine: None, input: String::new(), exit: 0 })
    }
}

/// An advised command. It runs on the operator's machine unless `on` names another.
#[must_use]
pub struct Step<'a> {
    fleet: &'a Fleet,
    args: Vec<String>,
    /// The arguments that the test must replace.
    placeholders: Vec<String>,
    machine: Option<&'a str>,
    input: String,
    exit: i32,
}

impl<'a> Step<'a> {
    /// The only command of a cure.
    pub fn of(fleet: &'a Fleet, cure: Cure<'_>) -> Self {
        Advice::given(fleet, cure).command("")
    }

    /// Runs it on a client, which has no operator's directory.
    pub fn on(self, machine: &'a str) -> Self {
        Self { machine: Some(machine), ..self }
    }

    /// Gives it this on standard input.
    pub fn typing(self, input: &str) -> Self {
        Self { input: input.to_owned(), ..self }
    }

    /// Expects this exit code, from a command that is advised to show a cause.
    pub fn exiting(self, exit: i32) -> Self {
        Self { exit, ..self }
    }

    /// Replaces a placeholder, such as `PATH`.
    #[track_caller]
    pub fn filling(mut self, placeholder: &str, value: &str) -> Self {
        let word = self.args.iter_mut().find(|word| *word == placeholder);
        value.clone_into(word.expect("the command has the placeholder"));
        self
    }

    /// Appends arguments that the advice leaves to the reader, such as a new limit.
    pub fn adding(mut self, args: &[&str]) -> Self {
        self.args.extend(args.iter().map(|arg| (*arg).to_owned()));
        self
    }

    /// Runs the command, asserts that it succeeds, and returns its output. For an order, that is the final result.
    #[track_caller]
    pub fn run(self) -> Advice<'a> {
        let output = self.run_once();
        // An order stops waiting after ten seconds, and then names the command that shows its results.
        let Some(show) = output.find("order show") else { return output };
        let text = poll_slowly(|| show.run_once().text, |text| !text.contains("order show"));
        Advice { fleet: self.fleet, text }
    }

    #[track_caller]
    fn run_once(&self) -> Advice<'a> {
        let unfilled = self.args.iter().find(|arg| self.placeholders.contains(arg));
        assert_eq!(unfilled, None, "`nuthatch {}` has a placeholder", self.args.join(" "));

        // The environment selects the machine, so that the command line stays as it was advised.
        let home = if self.machine.is_some() { "absent" } else { "home" };
        let mut command = nuthatch();
        command.args(&self.args).env("NUTHATCH_HOME", self.fleet.path(home));
        command.env("NUTHATCH_DATA_DIR", self.fleet.path(self.machine.unwrap_or("absent")));

        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        // A command that ends without reading its input is judged by its exit code.
        let _ = child.stdin.take().unwrap().write_all(self.input.as_bytes());
        let output = child.wait_with_output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        eprintln!("$ nuthatch {}\n{text}", self.args.join(" "));
        assert_eq!(output.status.code(), Some(self.exit), "`nuthatch {}`: {text}", self.args.join(" "));
        Advice { fleet: self.fleet, text }
    }
}
