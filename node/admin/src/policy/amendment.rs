//! The steps that every policy change shares: validation, the preview, replication, and a report of the differences.

use std::collections::BTreeSet;

use actors_client::policy::path_rules;
use actors_operator::{Amended, Revision};
use control::{
    RecordSet,
    policy::{
        self, JobKey, Layers, Policies,
        preview::{Fleet, Preview},
    },
};
use node_host::{human, text};
use node_session::{
    command,
    error::CliError,
    lookup::selectors::Names,
    options::{args::HomeArgs, value_parsers::reason},
    render::policy_text,
    session::OperatorSession,
    storage::check_policy_value,
    terminal::output::Output,
};
use protocol::{
    failure::{Code, Failure},
    ids::Hash,
    job::JobName,
    record::{Layer, Selector, Target, Value as Given},
    wire::{self, ClientStatus},
};
use repo::Rules;
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    consequences::{Consequences, ConsequencesReport, warn},
    expiring::Expiring,
};

/// The options of every command that changes policies.
#[derive(Debug, clap::Args)]
pub struct AmendArgs {
    /// A description of the change, for `policy history`.
    #[arg(long, short, value_parser = reason)]
    message: Option<String>,
    /// Show what would change, without changing anything.
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub(super) home: HomeArgs,
}

/// The result of a policy change.
#[derive(Serialize, JsonSchema)]
pub struct AmendReport {
    acted: bool,
    /// Whether `changes` has any item, or `policy apply` has left a difference.
    differs: bool,
    number: u64,
    changes: Vec<Difference>,
    #[serde(flatten)]
    consequences: ConsequencesReport,
}

/// The settings that were removed from and added to one policy.
#[derive(Serialize, JsonSchema)]
pub struct Difference {
    /// The selector of the policy.
    pub who: String,
    /// The settings that no longer apply.
    pub removed: Vec<String>,
    /// The new settings.
    pub added: Vec<String>,
}

/// The effect that a change had, or would have.
#[must_use = "the admin must be shown the consequences of a change"]
pub struct Outcome {
    /// The revision that is in force.
    pub number: u64,
    /// The differences between the policies before and after it.
    pub changes: Vec<Difference>,
    /// What it does to the machines.
    pub consequences: Consequences,
}

/// A policy change in progress.
pub struct Amendment<'a> {
    session: &'a OperatorSession,
    message: &'a str,
    is_dry: bool,
    /// Resolves the names in selectors.
    pub names: Names<'a>,
    /// Whether the policies differ from what was asked for in a way that this change cannot remove.
    pub(super) leaves_drift: bool,
    known: Known,
}

/// The names that policies can refer to.
struct Known {
    /// The storages and domains.
    records: RecordSet,
    /// The ids of the alert targets.
    targets: Vec<Hash>,
}

impl<'a> Amendment<'a> {
    /// Starts a change. Unless it is a dry run, this fails at once if the cluster has no quorum.
    pub async fn begin(session: &'a OperatorSession, args: &'a AmendArgs) -> Result<Self, CliError> {
        if !args.dry_run {
            session.operator.policy_base().await.map_err(repeat)?;
        }
        Self::new(session, args.message.as_deref().unwrap_or_default(), args.dry_run).await
    }

    /// Starts a change or a dry run, without checking for a quorum.
    pub async fn new(session: &'a OperatorSession, message: &'a str, is_dry: bool) -> Result<Self, CliError> {
        let records = session.operator.storages_and_domains().await?;
        // Viewers and operators may make a plan, but cannot read the targets' records. An owner, who sees no policies
        // and would get a wrong plan, is refused here.
        let reported_targets = if is_dry { session.operator.call(wire::Status {}).await?.target_ids() } else { None };
        let targets = match reported_targets {
            Some(ids) => ids,
            None => session.operator.targets().await?.iter().map(|target| Target::id_of(&target.name)).collect(),
        };
        let known = Known { records, targets };
        Ok(Self { session, message, is_dry, names: Names::new(session), leaves_drift: false, known })
    }

    /// Applies `change` to the policy of `who`, and prints the outcome.
    pub async fn of_one(
        &self,
        who: &Selector,
        change: impl Fn(&mut Layer) -> Result<(), Failure> + Sync,
        output: Output,
    ) -> Result<(), CliError> {
        self.of_all(
            |before| {
                let mut after = before.clone();
                change(after.entry(who.clone()).or_default()).map(|()| after)
            },
            output,
        )
        .await
    }

    /// Computes the new policies from the current ones with `change`, and prints the outcome.
    pub async fn of_all(
        &self,
        change: impl Fn(&Policies) -> Result<Policies, Failure> + Sync,
        output: Output,
    ) -> Result<(), CliError> {
        self.print(self.apply(&change).await, output).map(drop)
    }

    /// Checks the change and, unless this is a dry run, commits it. Prints nothing.
    #[env::boxed]
    pub async fn apply(
        &self,
        change: &(dyn Fn(&Policies) -> Result<Policies, Failure> + Sync),
    ) -> Result<Outcome, Failure> {
        let references = &self.known;
        let clients = self.names.clients().await.unwrap_or_default();
        let mut checked_change = |before: &Policies| {
            let after = change(before)?;
            check(before, &after, references, clients)?;
            policy::check_job_names(before, &after).map_err(Failure::invalid)?;
            Ok(after)
        };
        Box::pin(self.make(Revision::Derived(&mut checked_change))).await
    }

    /// Replaces all policies, even if the current ones cannot be read. Returns whether the new ones differ.
    ///
    /// The names of jobs are not checked, because an earlier revision may have leftover settings of a removed job.
    pub async fn replace(&self, policies: Policies, output: Output) -> Result<bool, CliError> {
        let before = self.session.operator.policies().await.unwrap_or_default().1;
        check(&before, &policies, &self.known, self.names.clients().await.unwrap_or_default())?;
        self.print(Box::pin(self.make(Revision::All(policies))).await, output)
    }

    /// Previews a change of the policies, and saves nothing.
    pub async fn preview(&self, before: &Policies, after: &Policies) -> Consequences {
        let fleet = self.fleet(before, after).await;
        self.consequences(Preview::new(before, after, fleet.as_ref())).await
    }

    /// The facts about the machines that a preview needs, or `None` if the clients cannot be listed.
    async fn fleet(&self, before: &Policies, after: &Policies) -> Option<Fleet<'_>> {
        let clients = self.names.clients().await.ok()?;
        Some(Box::pin(self.session.operator.fleet_for((before, after), clients, &self.known.records)).await)
    }

    async fn consequences(&self, preview: Preview) -> Consequences {
        let expiring = Box::pin(Expiring::evaluate(self.session, &preview)).await;
        Consequences { preview, expiring, is_dry: self.is_dry }
    }

    /// Saves a revision, or in a dry run only predicts its outcome.
    async fn make(&self, mut revision: Revision<'_>) -> Result<Outcome, Failure> {
        if !self.is_dry {
            return self.save(revision).await;
        }
        let (number, before) = self.session.operator.policies().await?;
        let after = revised(&before, &mut revision)?;
        self.session.operator.require_jobs_for(&before, &after).await?;
        let consequences = self.preview(&before, &after).await;
        Ok(Outcome { number, changes: differences(&self.names, &before, &after).await, consequences })
    }

    /// Commits a revision. The expiring snapshots are counted beforehand, and again only if the committed change alters
    /// retention differently than predicted.
    async fn save(&self, mut revision: Revision<'_>) -> Result<Outcome, Failure> {
        let operator = &self.session.operator;
        // This orchestrator's policies may be outdated or lost, so only `amend` may refuse the change.
        let current = operator.policies().await.unwrap_or_default().1;
        let expected = revised(&current, &mut revision).unwrap_or_else(|_| current.clone());
        let fleet = self.fleet(&current, &expected).await;
        // Snapshots are counted first, because they begin to expire as soon as the change is saved.
        let predicted = self.consequences(Preview::new(&current, &expected, fleet.as_ref())).await;

        #[allow(clippy::disallowed_methods, reason = "this call has the fleet, and its preview is shown")]
        let Amended { number, before, after, preview } = operator.amend(self.message, revision, fleet.as_ref()).await?;

        let consequences = if preview.retention == predicted.preview.retention {
            Consequences { preview, ..predicted }
        } else {
            self.consequences(preview).await
        };
        Ok(Outcome { number, changes: differences(&self.names, &before, &after).await, consequences })
    }

    /// Prints the outcome, and returns whether it has any difference.
    fn print(&self, outcome: Result<Outcome, Failure>, output: Output) -> Result<bool, CliError> {
        let is_dry = self.is_dry;
        let Outcome { number, changes, consequences } =
            outcome.map_err(|failure| if is_dry { failure.into() } else { repeat(failure) })?;
        let differs = !changes.is_empty() || self.leaves_drift;
        let acted = !changes.is_empty() && !is_dry;
        let report = AmendReport { acted, differs, number, changes, consequences: consequences.report() };
        let affected = report.consequences.clients;
        output.result(&report, || {
            if report.changes.is_empty() && differs {
                return "Nothing was changed, but the policies differ from the files.".into();
            }
            if report.changes.is_empty() {
                return "The policies already have these settings; nothing was changed.".into();
            }
            let summary = match (is_dry, affected.map(|count| human::counted(count, "client"))) {
                (true, Some(clients)) => format!("This would affect {clients}. Nothing was changed."),
                (true, None) => "Nothing was changed.".into(),
                (false, Some(clients)) => format!("Saved policy revision {number}, which affects {clients}."),
                (false, None) => format!("Saved policy revision {number}."),
            };
            differences_text(&report.changes) + &summary + &consequences.text()
        });
        warn(&consequences.preview.warnings, output);
        Ok(differs)
    }
}

/// The policies that a revision leads to.
fn revised(before: &Policies, revision: &mut Revision<'_>) -> Result<Policies, Failure> {
    let mut after = match revision {
        Revision::Derived(change) => change(before)?,
        Revision::All(all) => all.clone(),
    };
    after.retain(|_, layer| !layer.is_empty());
    Ok(after)
}

/// Rejects changed policies with settings that clients could not apply, or that name an unknown storage or a new,
/// unknown alert target.
fn check(before: &Policies, after: &Policies, references: &Known, clients: &[ClientStatus]) -> Result<(), Failure> {
    let changed = after.iter().filter(|(selector, layer)| before.get(selector) != Some(layer));
    for (selector, layer) in changed {
        policy::check(selector, layer, before.get(selector)).map_err(Failure::invalid)?;
        node_session::options::patterns::check_policy(layer, before.get(selector)).map_err(Failure::invalid)?;
        let layers = Layers { layers: vec![(selector.clone(), layer.clone())], ..Layers::default() };
        for job in [JobName::main()].into_iter().chain(JobKey::jobs_in(layer)) {
            let rules = Rules { path_rules: path_rules(&layers.of_job(&job), |resolved| resolved), ..Rules::default() };
            rules.check()?;
        }
        if let Some(Given::One(name)) = layer.settings.get("storage").map(|setting| &setting.value)
            && name != "default"
        {
            check_policy_value(&Vec::from_iter(references.records.storages().cloned()), name)?;
        }
        let earlier_targets = BTreeSet::from_iter(notified(before.get(selector)));
        let mut new_targets =
            notified(Some(layer)).iter().filter(|name| *name != "*" && !earlier_targets.contains(name));
        if let Some(name) = new_targets.find(|name| !references.targets.contains(&Target::id_of(name))) {
            return Err(Failure::not_found(format!(
                "there is no target {name:?}: {} lists the alert targets",
                command!("nuthatch alert targets").as_written()
            )));
        }
    }
    policy::check_job_limits(before, after, clients).map_err(Failure::invalid)
}

/// The targets that a policy names.
fn notified(layer: Option<&Layer>) -> &[String] {
    match layer.and_then(|layer| layer.settings.get("notify")).map(|setting| &setting.value) {
        Some(Given::List { add, .. }) => add,
        _ => &[],
    }
}

/// Adds the command line to an error that a retry may fix.
fn repeat(failure: Failure) -> CliError {
    let words: Vec<String> =
        std::env::args_os().skip(1).map(|word| text::word(&word.to_string_lossy()).into_owned()).collect();
    let command_line = format!("nuthatch {}", words.join(" "));
    match failure.code {
        Code::Unavailable => {
            CliError::retry(failure.message).hint(format!("When the cluster has a quorum again, run: {command_line}"))
        }
        Code::Retry => CliError::from(failure)
            .hint(format!("The change may have been saved. It is safe to repeat: {command_line}")),
        _ => failure.into(),
    }
}

/// Compares two sets of policies.
#[env::boxed]
pub async fn differences(names: &Names<'_>, before: &Policies, after: &Policies) -> Vec<Difference> {
    let mut differences = Vec::new();
    for selector in before.keys().chain(after.keys()).collect::<BTreeSet<_>>() {
        let [old, new] =
            [before, after].map(|policies| policies.get(selector).map(policy_text::lines).unwrap_or_default());
        if old == new {
            continue;
        }
        let [mut removed, mut added] = [(&old, &new), (&new, &old)].map(|(one, other)| {
            let other = BTreeSet::from_iter(other);
            one.iter().filter(|line| !other.contains(line)).cloned().collect::<Vec<_>>()
        });
        // Only the order has changed, which matters for patterns.
        if removed.is_empty() && added.is_empty() {
            removed = old;
            added = new;
        }
        differences.push(Difference { who: names.show(selector).await, removed, added });
    }
    differences
}

/// Formats differences as whole lines, with `-` and `+` as in a diff.
pub fn differences_text(differences: &[Difference]) -> String {
    let mut diff = String::new();
    for Difference { who, removed, added } in differences {
        diff += &format!("{}\n", text::safe(who));
        for (sign, lines) in [('-', removed), ('+', added)] {
            diff.extend(lines.iter().map(|line| format!("  {sign} {}\n", text::safe(line))));
        }
    }
    diff
}
