//! The steps that every policy change shares: validation, replication, and a report of the differences.

use std::collections::BTreeSet;

use actors_client::policy::path_rules;
use actors_operator::{Amended, Revision};
use control::policy::{self, Layers, Policies};
use node_host::{human, text};
use node_session::{
    error::CliError,
    lookup::selectors::Names,
    options::{args::HomeArgs, value_parsers::reason},
    render::policy_text,
    session::OperatorSession,
    storage::{check_policy_value, storages},
    terminal::output::Output,
};
use protocol::{
    failure::{Code, Failure},
    record::{Layer, Selector, Value as Given},
    replicated::Enrollment,
};
use repo::Rules;
use schemars::JsonSchema;
use serde::Serialize;

use super::{expiring::Expiring, warnings};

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
    number: u64,
    changes: Vec<Difference>,
    /// The number of affected clients, if the cluster could list them.
    clients: Option<u64>,
    /// The most snapshots that expire by this change, if all clients could be evaluated.
    expiring: Option<u64>,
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
pub struct Outcome<'a> {
    /// The revision that is in force.
    pub number: u64,
    /// The current policies.
    pub before: Policies,
    /// The policies with the change.
    pub after: Policies,
    /// The differences between the two.
    pub changes: Vec<Difference>,
    /// The clients whose policies differ, if the cluster could list them.
    pub affected: Option<Vec<&'a Enrollment>>,
    /// Likely mistakes that do not prevent the change.
    pub warnings: Vec<String>,
}

/// A policy change in progress.
pub struct Amendment<'a> {
    session: &'a OperatorSession,
    message: &'a str,
    is_dry: bool,
    /// Resolves the names in selectors.
    pub names: Names<'a>,
    known: Known,
}

/// The names that policies can refer to.
struct Known {
    storages: Vec<protocol::record::Storage>,
    targets: Vec<String>,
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
        let storages = storages(session).await?;
        let targets = session.operator.targets().await?.into_iter().map(|target| target.name).collect();
        Ok(Self { session, message, is_dry, names: Names::new(session), known: Known { storages, targets } })
    }

    /// Changes one policy.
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

    /// Computes the new policies from the current ones.
    pub async fn of_all(
        &self,
        change: impl Fn(&Policies) -> Result<Policies, Failure> + Sync,
        output: Output,
    ) -> Result<(), CliError> {
        let expiring = Box::pin(self.expiring(&change)).await;
        self.print(self.apply(&change).await, expiring, output)
    }

    /// Counts the snapshots that a change would make expire. None if the policies or the clients cannot be read.
    async fn expiring(&self, change: &(dyn Fn(&Policies) -> Result<Policies, Failure> + Sync)) -> Option<Expiring> {
        let (_, before) = self.session.operator.policies().await.ok()?;
        let after = change(&before).ok()?;
        // Retention also applies to revoked clients.
        let all = self.names.clients().await.ok()?.iter().map(|client| &client.enrollment);
        let affected: Vec<_> = all.filter(|client| Layers::of(&before, client) != Layers::of(&after, client)).collect();
        Some(Expiring::evaluate(self.session, (&before, &after), &affected, |_, _| {}).await)
    }

    /// Checks the change and, unless this is a dry run, commits it. Prints nothing.
    pub async fn apply(
        &self,
        change: &(dyn Fn(&Policies) -> Result<Policies, Failure> + Sync),
    ) -> Result<Outcome<'_>, Failure> {
        let known = &self.known;
        let mut checked =
            |before: &Policies| change(before).and_then(|after| check(before, &after, known).map(|()| after));
        self.make(Revision::Of(&mut checked)).await
    }

    /// Replaces all policies, even if the current ones cannot be read.
    pub async fn replace(&self, policies: Policies, output: Output) -> Result<(), CliError> {
        check(&self.session.operator.policies().await.unwrap_or_default().1, &policies, &self.known)?;
        let expiring = Box::pin(self.expiring(&|_| Ok(policies.clone()))).await;
        self.print(self.make(Revision::All(policies)).await, expiring, output)
    }

    async fn make(&self, revision: Revision<'_>) -> Result<Outcome<'_>, Failure> {
        let operator = &self.session.operator;
        let Amended { number, before, after } = if self.is_dry {
            let (number, before) = operator.policies().await?;
            let after = match revision {
                Revision::Of(change) => change(&before)?,
                Revision::All(all) => all,
            };
            Amended { number, before, after }
        } else {
            operator.amend(self.message, revision).await?
        };
        let changes = differences(&self.names, &before, &after).await;
        // The count reveals a mistyped tag, which affects no client.
        let clients = self.names.clients().await.ok();
        let affected = clients.map(|all| {
            let active = all.iter().filter(|client| !client.is_ended()).map(|client| &client.enrollment);
            active.filter(|client| Layers::of(&before, client) != Layers::of(&after, client)).collect()
        });
        let warnings = warnings::about_change(&before, &after, clients);
        Ok(Outcome { number, before, after, changes, affected, warnings })
    }

    fn print(
        &self,
        outcome: Result<Outcome<'_>, Failure>,
        expiring: Option<Expiring>,
        output: Output,
    ) -> Result<(), CliError> {
        let is_dry = self.is_dry;
        let Outcome { number, changes, affected, warnings, .. } =
            outcome.map_err(|failure| if is_dry { failure.into() } else { repeat(failure) })?;
        let affected = affected.map(|clients| clients.len() as u64);
        let report = AmendReport {
            acted: !is_dry && !changes.is_empty(),
            number,
            changes,
            clients: affected,
            expiring: expiring.as_ref().filter(|it| it.unchecked == 0).map(Expiring::at_most),
        };
        output.result(&report, || {
            if report.changes.is_empty() {
                return "The policies already have these settings; nothing was changed.".into();
            }
            let summary = match (is_dry, affected.map(|count| human::counted(count, "client"))) {
                (true, Some(clients)) => format!("This would affect {clients}. Nothing was changed."),
                (true, None) => "Nothing was changed.".into(),
                (false, Some(clients)) => format!("Saved policy revision {number}, which affects {clients}."),
                (false, None) => format!("Saved policy revision {number}."),
            };
            differences_text(&report.changes) + &summary + &expiring.map(|it| it.text(is_dry)).unwrap_or_default()
        });
        warnings::report(&warnings, output);
        Ok(())
    }
}

/// Rejects settings that clients could not apply.
fn check(before: &Policies, after: &Policies, known: &Known) -> Result<(), Failure> {
    for (selector, layer) in after.iter().filter(|(selector, layer)| before.get(selector) != Some(layer)) {
        policy::check(selector, layer, before.get(selector)).map_err(Failure::invalid)?;
        node_session::options::patterns::check_policy(layer, before.get(selector)).map_err(Failure::invalid)?;
        let layers = Layers { layers: vec![(selector.clone(), layer.clone())], ..Layers::default() };
        Rules { path_rules: path_rules(&layers, |resolved| resolved), ..Rules::default() }.check()?;
        if let Some(Given::One(name)) = layer.settings.get("storage").map(|setting| &setting.value)
            && name != "default"
        {
            check_policy_value(&known.storages, name)?;
        }
        let named_before = BTreeSet::from_iter(notified(before.get(selector)));
        let mut new = notified(Some(layer)).iter().filter(|name| *name != "*" && !named_before.contains(name));
        if let Some(name) = new.find(|name| !known.targets.contains(name)) {
            return Err(Failure::not_found(format!(
                "there is no target {name:?}: `nuthatch alert targets` lists the alert targets"
            )));
        }
    }
    Ok(())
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
    let again = format!("nuthatch {}", words.join(" "));
    match failure.code {
        Code::Unavailable => {
            CliError::new("retry", failure.message).hint(format!("When the cluster has a quorum again, run: {again}"))
        }
        Code::Retry => {
            CliError::from(failure).hint(format!("The change may have been saved. It is safe to repeat: {again}"))
        }
        _ => failure.into(),
    }
}

/// Compares two sets of policies.
pub async fn differences(names: &Names<'_>, before: &Policies, after: &Policies) -> Vec<Difference> {
    let mut found = Vec::new();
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
        found.push(Difference { who: names.show(selector).await, removed, added });
    }
    found
}

/// Formats differences as whole lines, with `-` and `+` as in a diff.
pub fn differences_text(differences: &[Difference]) -> String {
    let mut shown = String::new();
    for Difference { who, removed, added } in differences {
        shown += &format!("{}\n", text::safe(who));
        for (sign, lines) in [('-', removed), ('+', added)] {
            shown.extend(lines.iter().map(|line| format!("  {sign} {}\n", text::safe(line))));
        }
    }
    shown
}
