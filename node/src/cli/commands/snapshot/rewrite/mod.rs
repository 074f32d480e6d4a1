//! The `snapshot rewrite` command.

mod report;
mod targets;
#[cfg(test)]
mod tests;

use actors_client::{RetryPolicy, RewritePlan, RewriteState};
use node_host::human;
use node_session::{
    command,
    error::{CliError, CommandExit, ErrorCode},
    options::{
        args::{DataArgs, HomeArgs},
        paths,
    },
    reader::{KitArgs, ReaderSession},
    selection::CautionReporter,
    session::{ClientSession, OperatorSession},
    terminal::{json_help, output::CommandOutput},
};
use protocol::path::PathBuf;

use self::{
    report::{RewriteResult, RewriteStage, SnapshotRewriteReport},
    targets::RewriteTargets,
};

/// The replacements between two lines of progress.
const PROGRESS_EVERY: u64 = 100;

/// Remove files from all snapshots of this machine.
///
/// Each snapshot that has one of the paths gets a replacement without them, which keeps its time, tags and job. No file
/// data is downloaded. A machine's key can only add snapshots, so the originals stay until an admin runs the
/// `nuthatch snapshot erase` that this prints. Without
/// --yes, this only shows what would change. An interrupted run continues when it is repeated. The exit code is 3 if
/// some snapshots still need a replacement.
#[derive(Debug, clap::Args)]
#[command(mut_arg("kit_file", |arg| arg.requires("check")))]
#[command(after_long_help = json_help::with_keys::<SnapshotRewriteReport>("\
Examples:
  nuthatch snapshot rewrite --remove /home/ada/secret.txt
  nuthatch snapshot rewrite --remove /home/ada/secret.txt --forget --yes
  nuthatch snapshot rewrite --remove-matching node_modules
An admin checks a machine's rewrite with its kit, and forgets the originals:
  nuthatch snapshot rewrite --remove /srv/key --check --kit-file kit.txt \\
    --forget --yes"))]
pub struct SnapshotRewriteArgs {
    /// A file or directory to remove, which must already be deleted or excluded. May be given several times.
    #[arg(long, value_name = "PATH", required_unless_present = "remove_matching", value_parser = paths::parser())]
    remove: Vec<PathBuf>,
    /// Remove all that this pattern matches, such as '*.iso', in the syntax of `backup --exclude`. May be given several
    /// times.
    #[arg(long, value_name = "PATTERN")]
    remove_matching: Vec<String>,
    /// Make no replacements. Only check that each existing one equals its original without these paths.
    #[arg(long)]
    check: bool,
    /// Also forget the originals, and give their pins and their place in retention to the replacements. This needs an
    /// admin's key. The originals can be undeleted for seven days.
    #[arg(long)]
    forget: bool,
    /// Make the changes, instead of only showing them.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    data: DataArgs,
    #[command(flatten)]
    home: HomeArgs,
    #[command(flatten)]
    kit: KitArgs,
}

/// Runs `snapshot rewrite`.
pub async fn run(args: SnapshotRewriteArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    if args.check && args.yes && !args.forget {
        return Err(CliError::usage("--check changes nothing, so there is nothing to confirm")
            .hint("Leave out --yes, or add --forget to forget the originals."));
    }
    let targets = RewriteTargets::parse(&args.remove, &args.remove_matching)?;
    if !(args.forget && args.yes) {
        return Box::pin(run_with_kit_or_keys(&args, &targets, None, output)).await;
    }
    // A missing key must fail the command before it has added anything.
    OperatorSession::with(&args.home, async |admin| {
        Box::pin(run_with_kit_or_keys(&args, &targets, Some(admin), output)).await
    })
    .await
}

/// Checks the replacements with a recovery kit if one is given, and otherwise works as this machine's client. `admin`
/// is set only if the originals are to be forgotten.
async fn run_with_kit_or_keys(
    args: &SnapshotRewriteArgs,
    targets: &RewriteTargets,
    admin: Option<&OperatorSession>,
    output: CommandOutput,
) -> Result<CommandExit, CliError> {
    if let Some(source) = Box::pin(args.kit.open(&args.data, output)).await? {
        let session =
            ReaderSession::new(source.erase_type(), Default::default(), CautionReporter::new(output, String::new()));
        let done = Box::pin(check_with_kit(&session, targets, admin, output)).await;
        return session.close(done).await;
    }
    let mut session = args.data.open().await?;
    let done = Box::pin(run_on_machine(&mut session, args, targets, admin, output)).await;
    session.close(done).await
}

async fn check_with_kit(
    session: &ReaderSession,
    targets: &RewriteTargets,
    admin: Option<&OperatorSession>,
    output: CommandOutput,
) -> Result<CommandExit, CliError> {
    let plan = RewritePlan::of(&mut **session.catalog.lock_reader().await?, &targets.paths, &targets.patterns).await?;
    require_valid_plan(&plan)?;

    let mut outcome = RewriteResult::new(plan, RewriteStage::Checked);
    if let Some(admin) = admin {
        outcome.forget_originals(admin).await?;
    }
    Ok(outcome.print(output))
}

/// Checks, previews or makes the replacements with this machine's keys. With `admin`, it then forgets the originals.
async fn run_on_machine(
    session: &mut ClientSession,
    args: &SnapshotRewriteArgs,
    targets: &RewriteTargets,
    admin: Option<&OperatorSession>,
    output: CommandOutput,
) -> Result<CommandExit, CliError> {
    let client = &mut session.client;
    if let Some(admin) = admin {
        // The result is not needed: a key that the cluster refuses must fail the command before it adds anything.
        admin.operator.review_snapshots(client.enrollment().client, None).await?;
    }
    let plan = client.plan_rewrite(&targets.paths, &targets.patterns).await?;
    require_valid_plan(&plan)?;
    let undeleted = targets::undeleted_paths(&plan, session.env());

    let mut outcome = if args.check {
        RewriteResult::new(plan, RewriteStage::Checked)
    } else if !args.yes {
        let is_admin = args.forget || args.home.path().is_ok_and(|home| home.is_dir());
        return Ok(RewriteResult::new(plan, RewriteStage::Preview { is_admin, undeleted }).print(output));
    } else if !undeleted.is_empty() {
        return Err(targets::still_exist_error(&undeleted));
    } else {
        Box::pin(rewrite(session, plan, output)).await?
    };

    if let Some(admin) = admin {
        outcome.forget_originals(admin).await?;
    }
    outcome.data_dir = Some(args.data.path()?);
    Ok(outcome.print(output))
}

async fn rewrite(
    session: &mut ClientSession,
    plan: RewritePlan,
    output: CommandOutput,
) -> Result<RewriteResult, CliError> {
    let pending = plan.in_state(&RewriteState::Pending).len() as u64;
    let retry_policy =
        RetryPolicy { lock_holder: format!("a rewrite, process {}", std::process::id()), ..Default::default() };
    let report = move |done: u64| {
        if done > 0 && done < pending && done.is_multiple_of(PROGRESS_EVERY) {
            output.status(&format!("rewritten {} of {}", human::count(done), human::counted(pending, "snapshot")));
        }
    };

    let rewritten = session.client.rewrite(plan, &retry_policy, &report).await.map_err(|error| {
        let error = CliError::from(error);
        match error.code {
            ErrorCode::Busy | ErrorCode::Superseded => error.hint("Run this command again when that backup has ended."),
            ErrorCode::Retry => error.hint("Run this command again to continue."),
            _ => error,
        }
    })?;
    require_valid_plan(&rewritten.plan)?;
    let stage = RewriteStage::Rewritten { count: rewritten.committed, is_at_daily_limit: rewritten.is_at_daily_limit };
    Ok(RewriteResult::new(rewritten.plan, stage))
}

/// Refuses a path that no snapshot has, and a replacement that is not the original without these paths.
fn require_valid_plan(plan: &RewritePlan) -> Result<(), CliError> {
    if !report::has_unreadable(plan) {
        targets::require_known(plan)?;
    }
    let Some((original, replacement)) = plan.first_mismatch() else { return Ok(()) };
    let client = plan
        .affected
        .iter()
        .find(|affected| affected.record.id == original)
        .map(|affected| affected.record.client.short());
    let client = client.unwrap_or_default();
    let original = original.short();
    let replacement = replacement.short();
    Err(CliError::invalid(format!(
        "snapshot {replacement} claims to replace {original}, but is not that snapshot without these paths"
    ))
    .hint(format!(
        "If it comes from a rewrite of other paths, finish that one first, with --forget. Otherwise keep the original, \
         and have an admin run: {}",
        command!("nuthatch snapshot forget --client {} {} --yes", client, replacement).line()
    )))
}
