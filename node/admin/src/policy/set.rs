//! `policy set`, which changes the fields of one policy.

use control::policy::{self, Change, Field};
use node_session::{
    error::CliError,
    options::value_parsers::keyword,
    render::policy_text,
    session::OperatorSession,
    settings::units::switch,
    terminal::{json_help, output::Output},
};
use protocol::{failure::Failure, record::Layer};

use super::amendment::{AmendArgs, AmendReport, Amendment};

/// Change the settings of a policy.
///
/// Policies apply from the least to the most specific: cluster, domain, tags in alphabetical order, client, and then
/// the settings for individual paths. The most specific value wins, and lists are merged.
///
/// A change needs a quorum of the orchestrators. Connected clients receive it within seconds.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<AmendReport>("\
Examples:
  nuthatch policy set tag:laptop --preset laptop
  nuthatch policy set cluster schedule=02:00 'exclude+=*.iso'
  nuthatch policy set tag:web sources=/etc sources=/srv before+=dump
  nuthatch policy set client:ada --path /home/ada/Videos max_file_size=1GB
  nuthatch policy set cluster min_version=0.1.0 --fixed
  nuthatch policy set tag:web --unset before

For a list, FIELD+=ITEM adds an item, FIELD-=ITEM removes one, and FIELD=ITEM
replaces the items inherited from less specific policies.
`nuthatch policy fields` lists all fields."))]
pub struct Args {
    /// The policy to change: cluster, domain:NAME, tag:NAME or client:NAME.
    #[arg(value_name = "WHO")]
    who: String,
    /// The settings to change.
    #[arg(value_name = "FIELD=VALUE", value_parser = Change::parse)]
    #[arg(required_unless_present_any = ["unset", "preset", "clear"])]
    changes: Vec<Change>,
    /// Apply the settings only to this path and everything below it.
    #[arg(long, value_name = "PATH", conflicts_with = "preset")]
    path: Option<String>,
    /// Remove a field from this policy, so that the inherited value applies. Can be repeated.
    #[arg(long, value_name = "FIELD")]
    unset: Vec<String>,
    /// Remove all existing settings first. With --path, remove only the settings for that path.
    #[arg(long)]
    clear: bool,
    /// Apply the settings of a built-in preset first. It adds to the lists of this policy.
    #[arg(long, value_parser = keyword(["laptop", "server", "database", "retention", "system"]), ignore_case = true)]
    preset: Option<String>,
    /// Prevent more specific policies from overriding these settings. --fixed=false allows it again.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    #[arg(value_parser = switch)]
    fixed: Option<bool>,
    #[command(flatten)]
    amend: AmendArgs,
}

pub async fn run(args: Args, output: Output) -> Result<(), CliError> {
    OperatorSession::with(&args.amend.home, async |session| set(session, &args, output).await).await
}

async fn set(session: &OperatorSession, args: &Args, output: Output) -> Result<(), CliError> {
    let amendment = Amendment::begin(session, &args.amend).await?;
    let preset = policy_text::PRESETS.iter().find(|(name, _)| args.preset.as_deref() == Some(name));
    let preset =
        preset.map(|(_, text)| policy_text::read(text)).transpose().map_err(CliError::invalid)?.unwrap_or_default();
    let changes: Vec<Change> =
        args.unset.iter().map(|field| Change::unset(field)).chain(args.changes.iter().cloned()).collect();
    let path = args.path.as_deref().map(policy::normalize_path);
    let change = |layer: &mut Layer| {
        let settings = path.as_ref().map_or(Some(&layer.settings), |path| layer.paths.get(path));
        let unknown = args.unset.iter().filter(|field| Field::spelled(field).is_none());
        let mut absent = unknown.filter(|field| settings.is_none_or(|settings| !settings.contains_key(*field)));
        absent.try_for_each(|field| policy::field(field).map(drop)).map_err(Failure::invalid)?;
        match (&path, args.clear) {
            (Some(path), true) => _ = layer.paths.remove(path),
            (None, true) => *layer = Layer::default(),
            (_, false) => {}
        }
        policy::apply_preset(&preset, layer);
        Change::apply_all(&changes, layer, path.as_deref(), args.fixed);
        Ok(())
    };
    amendment.of_one(&amendment.names.parse(&args.who).await?, change, output).await
}
