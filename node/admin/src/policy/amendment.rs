//! The steps that every policy change shares: validation, the preview, replication, and a report of the differences.

use std::collections::BTreeSet;

use actors_client::policy::path_rules;
use actors_operator::{PolicyAmendment, PolicyEdit};
use control::{
    RecordSet,
    policy::{
        self, JobKey, Policies, PolicyLayers,
        preview::{ChangePreview, FleetFacts},
    },
};
use node_host::{human, text};
use node_session::{
    command,
    error::CliError,
    lookup::selectors::SelectorNames,
    options::{args::HomeArgs, value_parsers::reason},
    render::policy_text,
    session::OperatorSession,
    storage::check_policy_value,
    terminal::output::CommandOutput,
};
use protocol::{
    failure::{Code, Failure},
    ids::Hash,
    job::JobName,
    record::{Layer, Selector, Setting, Target, Value as Given},
    wire::{self, ClientStatus},
};
use repo::BackupRules;
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    consequences::{ConsequencesReport, PolicyConsequences, print_warnings},
    expiring::{ExpiryConsent, ExpiryForecast},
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
    /// Do not ask if the change expires snapshots. `policy apply` then also removes the policies that have no file.
    #[arg(long)]
    pub yes: bool,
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
    changes: Vec<PolicyDifference>,
    #[serde(flatten)]
    consequences: ConsequencesReport,
}

/// The settings that were removed from and added to one policy.
#[derive(Serialize, JsonSchema)]
pub struct PolicyDifference {
    /// The selector of the policy.
    pub who: String,
    /// The settings that no longer apply.
    pub removed: Vec<String>,
    /// The new settings.
    pub added: Vec<String>,
}

/// The effect that a change had, or would have.
#[must_use = "the admin must be shown the consequences of a change"]
pub struct AmendOutcome {
    /// The revision that is in force.
    pub revision: u64,
    /// The differences between the policies before and after it.
    pub changes: Vec<PolicyDifference>,
    /// What it does to the machines.
    pub consequences: PolicyConsequences,
}

/// A policy change in progress.
pub struct PendingAmendment<'a> {
    session: &'a OperatorSession,
    message: &'a str,
    is_dry_run: bool,
    /// Resolves the names in selectors.
    pub names: SelectorNames<'a>,
    /// Whether the policies differ from what was asked for in a way that this change cannot remove.
    pub(super) leaves_drift: bool,
    /// The expiries that the admin has accepted.
    pub consent: ExpiryConsent,
    references: PolicyReferences,
}

/// The names that policies can refer to.
struct PolicyReferences {
    /// The storages and domains.
    records: RecordSet,
    /// The ids of the alert targets.
    target_ids: Vec<Hash>,
}

impl<'a> PendingAmendment<'a> {
    /// Starts a change. Unless it is a dry run, this fails at once if the cluster has no quorum.
    pub async fn begin(
        session: &'a OperatorSession,
        args: &'a AmendArgs,
        output: CommandOutput,
    ) -> Result<Self, CliError> {
        if !args.dry_run {
            session.operator.policy_base().await.map_err(with_retry_hint)?;
        }
        let amendment = Self::new(session, args.message.as_deref().unwrap_or_default(), args.dry_run).await?;
        Ok(Self { consent: if args.yes { ExpiryConsent::Any } else { ExpiryConsent::Ask(output) }, ..amendment })
    }

    /// Starts a change or a dry run, without checking for a quorum.
    pub async fn new(session: &'a OperatorSession, message: &'a str, is_dry: bool) -> Result<Self, CliError> {
        let records = session.operator.storages_and_domains().await?;
        // Viewers and operators may make a plan, but cannot read the targets' records. An owner, who sees no policies
        // and would get a wrong plan, is refused here.
        let reported_targets = if is_dry { session.operator.call(wire::Status {}).await?.target_ids } else { None };
        let targets = match reported_targets {
            Some(ids) => ids,
            None => session.operator.alert_targets().await?.iter().map(|target| Target::id_of(&target.name)).collect(),
        };
        let known = PolicyReferences { records, target_ids: targets };
        Ok(Self {
            session,
            message,
            is_dry_run: is_dry,
            names: SelectorNames::new(session),
            leaves_drift: false,
            consent: ExpiryConsent::Previewed(0),
            references: known,
        })
    }

    /// Applies `change` to the policy of `who`, and prints the outcome.
    pub async fn amend_one(
        &self,
        who: &Selector,
        change: impl Fn(&mut Layer) -> Result<(), Failure> + Sync,
        output: CommandOutput,
    ) -> Result<(), CliError> {
        self.amend_all(
            |before| {
                let mut after = before.clone();
                change(after.entry(who.clone()).or_default()).map(|()| after)
            },
            output,
        )
        .await
    }

    /// Computes the new policies from the current ones with `change`, and prints the outcome.
    pub async fn amend_all(
        &self,
        change: impl Fn(&Policies) -> Result<Policies, Failure> + Sync,
        output: CommandOutput,
    ) -> Result<(), CliError> {
        self.print_outcome(self.apply(&change).await, output).map(drop)
    }

    /// Checks the change and, unless this is a dry run, commits it. Prints nothing.
    #[env::boxed]
    pub async fn apply(
        &self,
        change: &(dyn Fn(&Policies) -> Result<Policies, Failure> + Sync),
    ) -> Result<AmendOutcome, Failure> {
        let references = &self.references;
        let clients = self.names.clients().await.unwrap_or_default();
        let mut checked_change = |before: &Policies| {
            let after = change(before)?;
            check_changed_policies(before, &after, references, clients)?;
            policy::check_job_names(before, &after).map_err(Failure::invalid)?;
            Ok(after)
        };
        Box::pin(self.save_or_predict(PolicyEdit::Derived(&mut checked_change))).await
    }

    /// Replaces all policies, even if the current ones cannot be read. Returns whether the new ones differ.
    ///
    /// The names of jobs are not checked, because an earlier revision may have leftover settings of a removed job.
    pub async fn replace_all(&self, policies: Policies, output: CommandOutput) -> Result<bool, CliError> {
        let before = self.session.operator.policies().await.unwrap_or_default().1;
        check_changed_policies(&before, &policies, &self.references, self.names.clients().await.unwrap_or_default())?;
        self.print_outcome(Box::pin(self.save_or_predict(PolicyEdit::All(policies))).await, output)
    }

    /// Previews a change of the policies, and saves nothing.
    pub async fn preview(&self, before: &Policies, after: &Policies) -> PolicyConsequences {
        let fleet = self.fleet_facts(before, after).await;
        self.consequences(ChangePreview::new(before, after, fleet.as_ref())).await
    }

    /// The facts about the machines that a preview needs, or `None` if the clients cannot be listed.
    async fn fleet_facts(&self, before: &Policies, after: &Policies) -> Option<FleetFacts<'_>> {
        let clients = self.names.clients().await.ok()?;
        Some(Box::pin(self.session.operator.fleet_for((before, after), clients, &self.references.records)).await)
    }

    async fn consequences(&self, preview: ChangePreview) -> PolicyConsequences {
        let expiring = Box::pin(ExpiryForecast::evaluate(self.session, &preview)).await;
        PolicyConsequences { preview, expiring, is_dry_run: self.is_dry_run }
    }

    /// Saves a revision, or in a dry run only predicts its outcome.
    async fn save_or_predict(&self, mut revision: PolicyEdit<'_>) -> Result<AmendOutcome, Failure> {
        if !self.is_dry_run {
            return self.save(revision).await;
        }
        let (number, before) = self.session.operator.policies().await?;
        let after = apply_revision(&before, &mut revision)?;
        let consequences = self.preview(&before, &after).await;
        Ok(AmendOutcome {
            revision: number,
            changes: compare_policies(&self.names, &before, &after).await,
            consequences,
        })
    }

    /// Commits a revision. The expiring snapshots are counted beforehand, and again only if the committed change alters
    /// retention differently than predicted.
    async fn save(&self, mut revision: PolicyEdit<'_>) -> Result<AmendOutcome, Failure> {
        let operator = &self.session.operator;
        // This orchestrator's policies may be outdated or lost, so only `amend` may refuse the change.
        let current = operator.policies().await.unwrap_or_default().1;
        let expected = apply_revision(&current, &mut revision).unwrap_or_else(|_| current.clone());
        let fleet = self.fleet_facts(&current, &expected).await;
        // Snapshots are counted first, because they begin to expire as soon as the change is saved.
        let predicted = self.consequences(ChangePreview::new(&current, &expected, fleet.as_ref())).await;
        match &predicted.expiring {
            Some(expiring) => self.consent.require(expiring)?,
            None if retention_settings(&current) != retention_settings(&expected) => {
                self.consent.require(&ExpiryForecast::unknown())?;
            }
            None => {}
        }

        #[allow(clippy::disallowed_methods, reason = "this call has the fleet, and its preview is shown")]
        let PolicyAmendment { index_number: number, before, after, preview } =
            operator.amend_policies(self.message, revision, fleet.as_ref()).await?;

        let consequences = if preview.retention == predicted.preview.retention {
            PolicyConsequences { preview, ..predicted }
        } else {
            self.consequences(preview).await
        };
        Ok(AmendOutcome {
            revision: number,
            changes: compare_policies(&self.names, &before, &after).await,
            consequences,
        })
    }

    /// Prints the outcome, and returns whether it has any difference.
    fn print_outcome(&self, outcome: Result<AmendOutcome, Failure>, output: CommandOutput) -> Result<bool, CliError> {
        let is_dry = self.is_dry_run;
        let AmendOutcome { revision: number, changes, consequences } =
            outcome.map_err(|failure| if is_dry { failure.into() } else { with_retry_hint(failure) })?;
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
        print_warnings(&consequences.preview.warnings, output);
        Ok(differs)
    }
}

/// The settings on which the machines' retention depends.
fn retention_settings(policies: &Policies) -> Vec<(&Selector, &String, &Setting)> {
    let all = policies.iter().flat_map(|(who, layer)| layer.settings.iter().map(move |(key, value)| (who, key, value)));
    all.filter(|(_, key, _)| control::retention::depends_on(key) || *key == "tags").collect()
}

/// The policies that a revision leads to.
fn apply_revision(before: &Policies, revision: &mut PolicyEdit<'_>) -> Result<Policies, Failure> {
    let mut after = match revision {
        PolicyEdit::Derived(change) => change(before)?,
        PolicyEdit::All(all) => all.clone(),
    };
    after.retain(|_, layer| !layer.is_empty());
    Ok(after)
}

/// Rejects changed policies with settings that clients could not apply, or that name an unknown storage or a new,
/// unknown alert target.
fn check_changed_policies(
    before: &Policies,
    after: &Policies,
    references: &PolicyReferences,
    clients: &[ClientStatus],
) -> Result<(), Failure> {
    let changed = after.iter().filter(|(selector, layer)| before.get(selector) != Some(layer));
    for (selector, layer) in changed {
        policy::check_layer(selector, layer, before.get(selector)).map_err(Failure::invalid)?;
        node_session::options::patterns::check_policy(layer, before.get(selector)).map_err(Failure::invalid)?;
        let layers = PolicyLayers { layers: vec![(selector.clone(), layer.clone())], ..PolicyLayers::default() };
        for job in [JobName::main()].into_iter().chain(JobKey::jobs_in(layer)) {
            let rules = BackupRules {
                path_rules: path_rules(&layers.of_job(&job), |resolved| resolved),
                ..BackupRules::default()
            };
            rules.check_patterns()?;
        }
        if let Some(Given::One(name)) = layer.settings.get("storage").map(|setting| &setting.value)
            && name != "default"
        {
            check_policy_value(&Vec::from_iter(references.records.storages().cloned()), name)?;
        }
        let earlier_targets = BTreeSet::from_iter(notified_targets(before.get(selector)));
        let mut new_targets =
            notified_targets(Some(layer)).iter().filter(|name| *name != "*" && !earlier_targets.contains(name));
        if let Some(name) = new_targets.find(|name| !references.target_ids.contains(&Target::id_of(name))) {
            return Err(Failure::not_found(format!(
                "there is no target {name:?}: {} lists the alert targets",
                command!("nuthatch alert targets").as_written()
            )));
        }
    }
    policy::check_job_limits(before, after, clients).map_err(Failure::invalid)
}

/// The targets that a policy names.
fn notified_targets(layer: Option<&Layer>) -> &[String] {
    match layer.and_then(|layer| layer.settings.get("notify")).map(|setting| &setting.value) {
        Some(Given::List { add, .. }) => add,
        _ => &[],
    }
}

/// Adds the command line to an error that a retry may fix.
fn with_retry_hint(failure: Failure) -> CliError {
    let words: Vec<String> =
        std::env::args_os().skip(1).map(|word| text::shell_word(&word.to_string_lossy()).into_owned()).collect();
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
pub async fn compare_policies(names: &SelectorNames<'_>, before: &Policies, after: &Policies) -> Vec<PolicyDifference> {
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
        differences.push(PolicyDifference { who: names.format(selector).await, removed, added });
    }
    differences
}

/// Formats differences as whole lines, with `-` and `+` as in a diff.
pub fn differences_text(differences: &[PolicyDifference]) -> String {
    let mut diff = String::new();
    for PolicyDifference { who, removed, added } in differences {
        diff += &format!("{}\n", text::escape_controls(who));
        for (sign, lines) in [('-', removed), ('+', added)] {
            diff.extend(lines.iter().map(|line| format!("  {sign} {}\n", text::escape_controls(line))));
        }
    }
    diff
}
