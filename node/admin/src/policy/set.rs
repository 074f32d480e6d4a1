//! `policy set`, which changes the fields of one policy.

use control::policy::{self, FieldChange, JobKey, PolicyField};
use node_session::{
    command,
    error::CliError,
    options::value_parsers::{job_name, keyword},
    render::policy_text,
    session::OperatorSession,
    settings::units::parse_switch,
    terminal::{json_help, output::CommandOutput},
};
use protocol::{failure::Failure, job::JobName, record::Layer};

use super::amendment::{AmendArgs, AmendReport, PendingAmendment};

/// Change the settings of a policy.
///
/// Policies apply from the least to the most specific: cluster, domain, tags in alphabetical order, client, and then
/// the settings for individual paths. The most specific value wins, and lists are merged.
///
/// With --job, the settings belong to a job, which has its own sources, schedule, retention and lateness. A new job needs
/// sources, or schedule=manual if cron gives it paths or a stream. If cron or a timer starts the backups, also set
/// overdue, or they are never reported as late. A job's first retention rule joins those that it has inherited, unless
/// you give --clear.
///
/// A change that would expire snapshots says how many, and needs a confirmation or --yes.
///
/// A change needs a quorum of the orchestrators. Connected clients receive it within seconds.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<AmendReport>("\
Examples:
  nuthatch policy set tag:laptop --preset laptop
  nuthatch policy set cluster schedule=02:00 'exclude+=*.iso'
  nuthatch policy set tag:web sources=/etc sources=/srv before+=dump
  nuthatch policy set client:ada --path /home/ada/Videos max_file_size=1GB
  nuthatch policy set cluster min_version=0.9.0 --fixed
  nuthatch policy set tag:web --unset before
  nuthatch policy set client:nas --job db --clear sources=/dumps keep_last=9
  nuthatch policy set client:nas --job dump schedule=manual overdue=36h
  nuthatch policy set client:nas --job db --clear

For a list, FIELD+=ITEM adds an item, FIELD-=ITEM removes one, and FIELD=ITEM
replaces the items inherited from less specific policies.
`nuthatch policy fields` lists all fields."))]
pub struct PolicySetArgs {
    /// The policy to change: a machine's name, or cluster, domain:NAME, tag:NAME or client:NAME.
    #[arg(value_name = "WHO")]
    who: String,
    /// The settings to change.
    #[arg(value_name = "FIELD=VALUE", value_parser = FieldChange::parse)]
    #[arg(required_unless_present_any = ["unset", "preset", "clear"])]
    changes: Vec<FieldChange>,
    /// Apply the settings only to this job. The job main has the plain settings, which the others inherit, except for
    /// the patterns that --job main adds to exclude.
    #[arg(long, value_name = "NAME", value_parser = job_name)]
    job: Option<JobName>,
    /// Apply the settings only to this path and everything below it.
    #[arg(long, value_name = "PATH", conflicts_with = "preset")]
    path: Option<String>,
    /// Remove a field from this policy, so that the inherited value applies. Can be repeated.
    #[arg(long, value_name = "FIELD")]
    unset: Vec<String>,
    /// Remove all existing settings first. With --job or --path, remove only the settings for that job or path.
    #[arg(long)]
    clear: bool,
    /// Apply the settings of a built-in preset first. It adds to the lists of this policy or job.
    #[arg(long, value_parser = keyword(policy_text::PRESETS.map(|(name, _)| name)), ignore_case = true)]
    preset: Option<String>,
    /// Prevent more specific policies from overriding these settings. --fixed=false allows it again.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    #[arg(value_parser = parse_switch)]
    fixed: Option<bool>,
    #[command(flatten)]
    amend: AmendArgs,
}

pub async fn run(args: PolicySetArgs, output: CommandOutput) -> Result<(), CliError> {
    OperatorSession::with(&args.amend.home, async |session| set_fields(session, &args, output).await).await
}

async fn set_fields(session: &OperatorSession, args: &PolicySetArgs, output: CommandOutput) -> Result<(), CliError> {
    let job = args.job.clone().unwrap_or_default();
    if !job.is_main() && args.path.is_some() {
        return Err(CliError::usage("the settings of a path apply to all jobs").hint("Leave out --job or --path."));
    }
    let amendment = PendingAmendment::begin(session, &args.amend, output).await?;
    let (preset, left_out) = preset_for(args.preset.as_deref(), &job)?;
    let changes: Vec<FieldChange> =
        args.unset.iter().map(|field| FieldChange::unset(field)).chain(args.changes.iter().cloned()).collect();
    let path = args.path.as_deref().map(policy::normalize_path);
    let only_removes = args.changes.is_empty() && args.preset.is_none();

    let change = |layer: &mut Layer| {
        let mut section = policy::job_section(layer, &job);
        if !job.is_main() && only_removes && section.is_empty() {
            return Err(no_such_job(layer, &job));
        }
        check_unset_fields(&args.unset, &section, path.as_deref())?;
        if args.clear {
            clear_section(&mut section, path.as_deref(), args.job.as_ref());
        }
        policy::apply_preset(&preset, &mut section);
        FieldChange::apply_all(&changes, &mut section, path.as_deref(), args.fixed);
        if args.job.as_ref().is_some_and(JobName::is_main) {
            policy::keep_new_exclusions_to_main(layer, &mut section);
        }
        policy::set_job_section(layer, &job, section);
        Ok(())
    };
    let who = amendment.names.parse(&args.who).await?;
    let clients = amendment.names.clients().await.unwrap_or_default();
    let change_all = |before: &policy::Policies| {
        let mut after = before.clone();
        change(after.entry(who.clone()).or_default())?;
        if !args.clear {
            policy::keep_inherited_rules(before, &mut after, (&who, &job), clients);
        }
        Ok(after)
    };
    amendment.amend_all(change_all, output).await?;

    if !left_out.is_empty() {
        let settings = policy_text::lines(&left_out).join(", ");
        output.note(&format!("Note: a job cannot have these settings of the preset, so they are left out: {settings}"));
    }
    Ok(())
}

/// Refuses to unset a field that this version does not know, unless the section has it.
fn check_unset_fields(fields: &[String], section: &Layer, path: Option<&str>) -> Result<(), Failure> {
    let settings = match path {
        Some(path) => section.paths.get(path),
        None => Some(&section.settings),
    };
    for field in fields {
        let is_set = settings.is_some_and(|settings| settings.contains_key(field));
        if !is_set && PolicyField::by_any_spelling(field).is_none() {
            policy::field(field).map_err(Failure::invalid)?;
        }
    }
    Ok(())
}

/// Removes the settings of a path, or else those of the section.
fn clear_section(section: &mut Layer, path: Option<&str>, named_job: Option<&JobName>) {
    if let Some(path) = path {
        section.paths.remove(path);
    } else if named_job.is_some_and(JobName::is_main) {
        // The section of main is the whole layer, in which the other jobs and the paths stay.
        section.settings.retain(|key, _| JobKey::is_of_named_job(key));
    } else {
        *section = Layer::default();
    }
}

/// Returns the settings that a preset gives to a job, and those that the job cannot have.
fn preset_for(name: Option<&str>, job: &JobName) -> Result<(Layer, Layer), CliError> {
    let Some((name, text)) = policy_text::PRESETS.iter().find(|(preset_name, _)| name == Some(preset_name)) else {
        return Ok(Default::default());
    };
    let preset = policy_text::read(text).map_err(CliError::invalid)?;
    if job.is_main() {
        return Ok((preset, Layer::default()));
    }
    if let Some(own_job) = JobKey::jobs_in(&preset).first() {
        return Err(
            CliError::usage(format!("the preset {name} defines its own job, {own_job}")).hint("Leave out --job.")
        );
    }
    Ok(policy::split_preset_for_job(preset))
}

fn no_such_job(layer: &Layer, job: &JobName) -> Failure {
    let jobs = Vec::from_iter(JobKey::jobs_in(layer).iter().map(JobName::to_string)).join(", ");
    let others = if jobs.is_empty() { String::new() } else { format!(", only for {jobs}") };
    Failure::not_found(format!(
        "this policy has no settings for the job {job}{others}: {} shows the jobs of all policies",
        command!("nuthatch policy list").as_written()
    ))
}
