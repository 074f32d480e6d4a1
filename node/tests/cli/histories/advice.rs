//! An admin who knows only what the health issues say.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{
    claims::settles,
    disks::is_round_finished,
    household::{Household, SERVER_CONFIG},
    rules::{Checked, Rule},
    shell::{ADMIN, output, text},
};
use crate::{
    manual::advice::commands::{commands, is_placeholder},
    support::fleet::Done,
};

const ROUNDS: usize = 3;
/// The time for which an expired snapshot can be undeleted.
const GRACE_DAYS: u64 = 7;
/// These issues report a past event, and end after some days.
const NOTICES: [&str; 2] = ["repaired", "read_by_kit"];
/// These issues are cured among the machine's files, and not by a command.
const OF_FILES: [&str; 3] = ["file_errors", "empty", "failing"];

/// A warning or a critical health issue.
pub struct Issue {
    /// The index of its machine, unless it concerns the cluster.
    pub machine: Option<usize>,
    pub kind: String,
    pub text: String,
    pub advice: String,
}

impl Issue {
    fn of(machine: Option<usize>, issue: &Value) -> Option<Self> {
        let kind = text(&issue["kind"]);
        let needs_action = issue["severity"] != "info" && !NOTICES.contains(&kind.as_str());
        needs_action.then(|| Self { machine, kind, text: text(&issue["text"]), advice: text(&issue["advice"]) })
    }
}

impl Household {
    /// Those of the machines come first, because the cluster's advice says that a prune needs whole snapshots.
    pub fn issues(&self) -> Checked<Vec<Issue>> {
        let mut issues = Vec::new();
        for client in self.shell.list("client list", "clients")? {
            let machine = self.machines.iter().position(|machine| client["name"] == machine.name);
            issues.extend(client["concerns"].as_array().unwrap().iter().filter_map(|issue| Issue::of(machine, issue)));
        }
        issues.extend(self.shell.list("status", "issues")?.iter().filter_map(|issue| Issue::of(None, issue)));
        Ok(issues)
    }

    fn has(&self, issue: &Issue) -> Checked<bool> {
        Ok(self.issues()?.iter().any(|other| other.kind == issue.kind && other.machine == issue.machine))
    }

    pub fn follow_advice(&mut self) -> Checked {
        self.scrub()?;
        if self.has_damage {
            self.check_holdings()?;
        }
        self.follow_every_issue()?;
        let is_waiting = |issue: &Issue| issue.advice.contains("keeps its objects for another seven days");
        if self.issues()?.iter().any(is_waiting) {
            self.pass_time(GRACE_DAYS + 1, 1)?;
            self.follow_every_issue()?;
        }

        if !settles(|| Ok(self.issues()?.is_empty()))? {
            let remaining: Vec<String> = self.issues()?.into_iter().map(|issue| issue.text).collect();
            return Rule::AdviceCures.broken(remaining.join(" "));
        }
        self.has_damage = false;
        self.is_primary_damaged = false;
        Ok(())
    }

    fn follow_every_issue(&mut self) -> Checked {
        for _ in 0..ROUNDS {
            let issues = self.issues()?;
            if issues.is_empty() {
                break;
            }
            issues.iter().try_for_each(|issue| self.follow(issue))?;
        }
        Ok(())
    }

    /// Takes the advised steps in order, until the issue is gone.
    fn follow(&mut self, issue: &Issue) -> Checked {
        self.shell.comment(&format!("{}: {} {}", issue.kind, issue.text, issue.advice));
        if let Some(index) = issue.machine.filter(|_| OF_FILES.contains(&issue.kind.as_str())) {
            self.machines[index].files.unlock_all();
            self.change_files(index, |files| files.fill_empty_directories())?;
        }
        for args in commands(&issue.advice, |_| false) {
            if !self.has(issue)? {
                break;
            }
            self.fill_in_and_run(issue, &args)?;
        }
        Ok(())
    }

    fn fill_in_and_run(&mut self, issue: &Issue, args: &[String]) -> Checked {
        let line = args.join(" ");
        let words: Vec<&str> = args.iter().map(String::as_str).collect();
        let named = self.machines.iter().position(|machine| line.contains(machine.name));
        let mut machines = named.or(issue.machine).map_or(0..self.machines.len(), |index| index..index + 1);
        match words[..] {
            // The machines have no agents that could take an order.
            ["order", "back-up", ..] => machines.try_for_each(|index| self.back_up(index)),
            ["order", "diagnose", ..] => Ok(()),
            // Nor do they see a new policy before their next backup.
            ["policy", "set", ..] if issue.kind == "policy_lost" => {
                self.run_advised(ADMIN, &line)?;
                machines.try_for_each(|index| self.back_up(index))
            }
            // The advice gives these steps only for buckets, and for machines that are gone.
            ["storage", "undelete", ..] | ["client", "revoke", ..] => Ok(()),
            ["snapshot", "forget", .., "ID"] => machines.try_for_each(|index| self.give_up_damaged(index, &line)),
            ["snapshot", "release-holds", ..] => machines.try_for_each(|index| self.release_as_advised(index)),
            ["storage", "copy", "run", "NAME", ..] => {
                let lines: Vec<String> = self.disks.values().map(|disk| line.replace("NAME", &disk.name)).collect();
                lines.iter().try_for_each(|line| self.run_advised(ADMIN, line).map(drop))
            }
            ["storage", "copy", "add", name, "--dir", "DIR", "--adopt"] => {
                let found = self.disks.iter().find(|(_, disk)| disk.name == name);
                let Some((&location, _)) = found else { return Rule::AdviceRuns.broken(format!("no disk is {name}")) };
                self.run_advised(ADMIN, &format!("{} --adopt", self.add_command(location))).map(drop)
            }
            ["storage", "prune", .., "--now"] | ["storage", "copy", "run", _, "--prune"] => {
                self.prune_as_advised(&line)
            }
            // This advice applies only once the snapshots that stop the prune have been given up.
            ["storage", "prune", ..] if issue.kind == "prune" => self.prune_as_advised(&line),
            ["node", "restore-trash", ..] => self.run_advised(ADMIN, &line.replace("FILE", SERVER_CONFIG)).map(drop),
            ["restore", ..] if issue.advice.contains("The held snapshot is damaged") => Ok(()),
            // Only damage leaves a recovery unfinished, and its destination is gone by now. So the owner abandons it.
            ["recover"] if issue.advice.contains("recover --abandon") => Ok(()),
            // The owner has the kit already.
            ["key", "export"] => Ok(()),
            ["key", "check"] => machines.try_for_each(|index| {
                let machine = &self.machines[index];
                self.run_advised(machine.name, &format!("{line} < {}", machine.kit())).map(drop)
            }),
            ["restore" | "verify" | "schedule" | "backup" | "recover", ..] => machines.try_for_each(|index| {
                self.shell.system("rm -rf restored");
                self.run_advised(self.machines[index].name, &line).map(drop)
            }),
            _ => self.run_advised(ADMIN, &line).map(drop),
        }
    }

    /// An issue advises the release of one series, and then that of the next. The holds of other series must stay.
    fn release_as_advised(&mut self, index: usize) -> Checked {
        let mut released = BTreeSet::<String>::new();
        while let Some(line) = self.advised_releases(index)?.into_iter().find(|line| !released.contains(line)) {
            let snapshots = self.standing(index)?.snapshots;
            let series_of = |id: &str| {
                let found = snapshots.iter().find(|snapshot| snapshot.id.starts_with(id));
                found.map(|snapshot| snapshot.series.clone())
            };
            let series = line.split_once("--snapshot ").and_then(|(_, id)| series_of(id));
            let is_released = |id: &str| series.is_none() || series_of(id) == series;

            let promises = &mut self.machines[index].promises;
            promises.before_attack.take_if(|id| is_released(id.as_str()));
            promises.before_exclusion.take_if(|(id, _)| is_released(id.as_str()));
            self.confirm(ADMIN, &line)?;
            released.insert(line);
        }
        Ok(())
    }

    fn advised_releases(&self, index: usize) -> Checked<Vec<String>> {
        let issues = self.issues()?.into_iter().filter(|issue| issue.machine == Some(index));
        let lines = issues.flat_map(|issue| commands(&issue.advice, |_| false)).map(|args| args.join(" "));
        Ok(lines.filter(|line| line.starts_with("snapshot release-holds")).collect())
    }

    fn give_up_damaged(&mut self, index: usize, line: &str) -> Checked {
        self.standing(index)?.damaged().iter().try_for_each(|snapshot| self.check_lost(index, snapshot))?;
        let standing = self.standing(index)?;
        for snapshot in standing.damaged() {
            let is_on_disk = self.restores_from_a_disk(index, &snapshot)?;
            Rule::AdviceLosesNothing.require(!is_on_disk, format!("a disk still has {}", snapshot.id))?;
            self.check_original_stands_in(index, &standing, &snapshot)?;
            self.machines[index].promises.retain(|id| id != snapshot.id);
            self.run_advised(ADMIN, &line.replace("NAME", self.machines[index].name).replace("ID", &snapshot.id))?;
        }
        Ok(())
    }

    /// Runs a command that prunes, and repeats it after the cure of each stop that needs no damage.
    pub fn run_pruning(&mut self, line: &str) -> Checked<Done> {
        let mut done = self.run_with_disk(line);
        for _ in 0..ROUNDS {
            if !self.cure_stopped_prune(&done)? {
                break;
            }
            done = self.run_with_disk(line);
        }
        Ok(done)
    }

    /// Follows the advice of a prune that has stopped without damage. Returns whether there was any.
    pub fn cure_stopped_prune(&mut self, done: &Done) -> Checked<bool> {
        let said = output(done);
        if self.has_unknown_commits && said.contains("storage prune --ignore-unknown") {
            // The repeated command shows whether this has worked, or has met damage.
            self.shell.run(ADMIN, "storage prune --now --ignore-unknown");
            return Ok(true);
        }
        // An original that was forgotten with `--now` waits for each disk that lacks its replacement.
        let Some((_, advice)) = said.split_once("has its replacement") else { return Ok(false) };
        let Some(round) = commands(advice, |_| false).into_iter().next() else { return Ok(false) };
        self.run_advised(ADMIN, &round.join(" "))?;
        Ok(true)
    }

    /// Only a prune or a copy's check finds the damage of an expired snapshot. It then says how to give that up.
    fn prune_as_advised(&mut self, line: &str) -> Checked {
        let done = self.run_pruning(line)?;
        if is_round_finished(&done) {
            return Ok(());
        }
        let mut advised = commands(&done.stderr, |_| false).into_iter().map(|args| args.join(" "));
        let Some(forget) = advised.find(|line| line.starts_with("snapshot forget")) else {
            return Rule::AdviceRuns.broken(format!("`{line}` exits with {}", done.code));
        };

        for index in 0..self.machines.len() {
            // A snapshot that has just inherited a hold is found damaged only after the issues were listed.
            self.give_up_damaged(index, &forget)?;
            let name = self.machines[index].name;
            for row in self.shell.list(&format!("snapshot retention {name}"), "snapshots")? {
                let id = text(&row["id"]);
                if row["state"] != "keep" && done.stderr.contains(&id[..8]) {
                    self.run_advised(ADMIN, &forget.replace("NAME", name).replace("ID", &id))?;
                }
            }
        }
        if let Some(prune) = advised.find(|line| line.starts_with("storage prune")) {
            self.run_advised(ADMIN, &prune)?;
        }
        self.run_advised(ADMIN, line).map(drop)
    }

    /// Runs an advised command, confirms its preview, and returns its output.
    pub fn run_advised(&mut self, host: &str, line: &str) -> Checked<String> {
        if line.split(' ').any(is_placeholder) {
            return Rule::AdviceRuns.broken(format!("`{line}` has an unknown placeholder"));
        }
        let mut run = |line: &str| if host == ADMIN { self.run_with_disk(line) } else { self.shell.run(host, line) };
        let mut done = run(line);
        if done.stdout.contains("Add --yes") {
            done = run(&format!("{line} --yes"));
        }

        // `verify` and `status` are advised in order to show the problem, which their exit codes report too.
        let said = output(&done);
        let has_listed_losses = line.starts_with("verify") && said.contains("damaged or missing object");
        let has_shown_status = line.ends_with("status") && done.code == 1;
        let has_worked = done.code == 0 || is_round_finished(&done) || has_listed_losses || has_shown_status;
        Rule::AdviceRuns.require(has_worked, format!("`{line}` exits with {}", done.code))?;
        Ok(said)
    }
}
