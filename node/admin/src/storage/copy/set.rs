//! `storage copy set`, which changes the settings of a copy.

use std::time::Duration;

use control::units;
use node_host::human;
use node_session::{
    command,
    error::CliError,
    lookup::choose,
    options::args::HomeArgs,
    session::OperatorSession,
    settings::units::lifetime,
    terminal::{json_help, output::CommandOutput},
};
use protocol::{limits, record::LocationSettings};
use schemars::JsonSchema;
use serde::Serialize;

use crate::storage::locks::{self, LockTrialJson};

/// The lowest bandwidth, in bytes per second. At this rate a pack takes a quarter of an hour.
const BANDWIDTH_MIN: u64 = 20_000;

/// Change the settings of a copy.
///
/// Options that you leave out keep their values. For the primary, only --read-every and --renew-locks apply.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<CopySetReport>("\
Examples:
  nuthatch storage copy set b2 --bandwidth 2MB --delay 30d --max-age 3d
  nuthatch storage copy set main --read-every 30d
  nuthatch storage copy set b2 --renew-locks --yes"))]
pub struct CopySetArgs {
    /// The name of a copy, or of the primary.
    name: String,
    #[command(flatten)]
    settings: CopySettingsArgs,
    /// Keep everything that is still needed under the bucket's Object Lock, by renewing its default retention. This
    /// tests the bucket, and previews the cost.
    #[arg(long)]
    renew_locks: bool,
    /// Stop renewing locks. Those that exist run out.
    #[arg(long, conflicts_with = "renew_locks")]
    no_renew_locks: bool,
    /// Turn on --renew-locks instead of showing a preview.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    home: HomeArgs,
}

/// A value that can be turned off.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ValueOrOff(Option<u64>);

/// The options that change a location's settings.
#[derive(Debug, Default, PartialEq, Eq, clap::Args)]
pub struct CopySettingsArgs {
    /// Send at most this much per second, such as 2MB or 10Mbit, or `off`. A new copy has no limit.
    #[arg(long, value_name = "RATE", value_parser = parse_bandwidth)]
    bandwidth: Option<ValueOrOff>,
    /// Keep pruned data in the copy for this long. A new copy has 14d.
    #[arg(long, value_name = "DURATION", value_parser = parse_delay)]
    delay: Option<u64>,
    /// Raise an alert when the copy is older than this. A new bucket has 2d, and a new disk 14d.
    #[arg(long, value_name = "DURATION", value_parser = parse_seconds)]
    max_age: Option<u64>,
    /// Read and verify every object once in this period, or `off`. A new disk has 30d; a new bucket is not read,
    /// because downloads cost money.
    #[arg(long, value_name = "DURATION", value_parser = parse_period)]
    pub(super) read_every: Option<ValueOrOff>,
}

impl CopySettingsArgs {
    /// Returns `base` with the values that the options give.
    pub fn apply(&self, base: LocationSettings) -> LocationSettings {
        LocationSettings {
            bandwidth: self.bandwidth.map_or(base.bandwidth, |given| given.0),
            delay_secs: self.delay.unwrap_or(base.delay_secs),
            max_age_secs: self.max_age.unwrap_or(base.max_age_secs),
            read_every_secs: self.read_every.map_or(base.read_every_secs, |given| given.0),
            ..base
        }
    }

    /// Warns about values that are allowed but have a price.
    pub fn warn_of_short_delay(&self, output: CommandOutput) {
        if self.delay.is_some_and(|delay| delay < limits::COPY_DELAY_SECS) {
            output.note("Note: With a delay below 14 days, a wrong prune may reach the copy before an audit finds it.");
        }
    }
}

fn is_off(text: &str) -> bool {
    ["off", "none", "never", "unlimited", "0"].contains(&text.trim().to_lowercase().as_str())
}

fn parse_bandwidth(text: &str) -> Result<ValueOrOff, String> {
    match (!is_off(text)).then(|| units::parse_rate(text)).transpose()? {
        Some(rate) if rate < BANDWIDTH_MIN => Err("the bandwidth must be at least 20kB per second, or `off`".into()),
        rate => Ok(ValueOrOff(rate)),
    }
}

fn parse_seconds(text: &str) -> Result<u64, String> {
    Ok(lifetime(text)?.as_secs().max(1))
}

fn parse_delay(text: &str) -> Result<u64, String> {
    if text == "0" || units::parse_duration(text)?.is_zero() { Ok(0) } else { parse_seconds(text) }
}

fn parse_period(text: &str) -> Result<ValueOrOff, String> {
    (!is_off(text)).then(|| parse_seconds(text)).transpose().map(ValueOrOff)
}

/// A location's settings in JSON output.
#[derive(Serialize, JsonSchema)]
pub struct CopySettingsJson {
    bandwidth: Option<u64>,
    delay_seconds: u64,
    max_age_seconds: u64,
    read_every_seconds: Option<u64>,
    removable: bool,
    /// The address of the SFTP server or rclone remote that holds the objects.
    remote: Option<String>,
    /// Whether it is on a mount that may confirm objects before the remote has them.
    write_cache: bool,
    /// Whether the leader renews the Object Lock of its objects.
    renew_locks: bool,
}

impl CopySettingsJson {
    pub fn new(settings: &LocationSettings) -> Self {
        Self {
            bandwidth: settings.bandwidth,
            delay_seconds: settings.delay_secs,
            max_age_seconds: settings.max_age_secs,
            read_every_seconds: settings.read_every_secs,
            removable: settings.is_removable,
            remote: settings.remote.clone(),
            write_cache: settings.has_write_cache(),
            renew_locks: settings.renews_locks_since.is_some(),
        }
    }
}

/// A location's settings in one line, named as their options are.
pub fn settings_text(settings: &LocationSettings, is_primary: bool) -> String {
    let duration = |secs: u64| units::duration_text(Duration::from_secs(secs));
    let locks = if settings.renews_locks_since.is_some() { ", renew-locks" } else { "" };
    let read = format!("read-every {}{locks}", settings.read_every_secs.map_or("off".into(), duration));
    if is_primary {
        return read;
    }
    let bandwidth = settings.bandwidth.map_or("unlimited".into(), |rate| human::speed(rate, 1.0));
    let delay = duration(settings.delay_secs);
    let max_age = duration(settings.max_age_secs);
    format!("bandwidth {bandwidth}, delay {delay}, max-age {max_age}, {read}")
}

#[derive(Serialize, JsonSchema)]
struct CopySetReport {
    name: String,
    #[serde(flatten)]
    settings: CopySettingsJson,
    /// The terms on which locks are renewed, with --renew-locks.
    locks: Option<LockTrialJson>,
}

pub async fn run(args: CopySetArgs, output: CommandOutput) -> Result<(), CliError> {
    if args.settings == CopySettingsArgs::default() && !args.renew_locks && !args.no_renew_locks {
        return Err(CliError::usage("there is nothing to change")
            .hint("Give --bandwidth, --delay, --max-age, --read-every or --renew-locks."));
    }
    OperatorSession::with(&args.home, async |session| {
        let _guard = session.home.lock()?;
        let (storage, location) = super::fetch_location(session, &args.name).await?;
        let is_primary = location.slot == storage.primary().slot;
        let for_copies = CopySettingsArgs { read_every: None, ..args.settings };
        if is_primary && for_copies != CopySettingsArgs::default() {
            return Err(CliError::invalid(format!("{:?} is the primary, so only --read-every applies", args.name)));
        }
        let renewed_since = location.settings.renews_locks_since;
        let mut settings = args.settings.apply(location.settings);
        let mut trial = None;
        if args.renew_locks {
            trial = Some(session.operator.test_locks(storage.repository, location.slot).await?);
            settings.renews_locks_since = renewed_since.or(Some(session.env().clock.now()));
        } else if args.no_renew_locks {
            settings.renews_locks_since = None;
        }
        let report = CopySetReport {
            name: args.name.clone(),
            settings: CopySettingsJson::new(&settings),
            locks: trial.as_ref().map(LockTrialJson::new),
        };
        // Only the start of the renewal needs a confirmation of its cost.
        if let Some(trial) = trial
            && renewed_since.is_none()
            && !choose::proceed_or_preview(output, args.yes, &locks::describe_renewal(&args.name, &trial), &report)
        {
            return Ok(());
        }

        // A new record also makes the leader try at once if its last pass has failed.
        session.operator.set_location_settings(storage.repository, location.slot, settings.clone()).await?;
        output.result(report, || {
            format!("The settings of {:?} are now: {}.", args.name, settings_text(&settings, is_primary))
        });
        if args.renew_locks {
            output.note(&format!(
                "The leader renews the locks in the background. {} shows their end.",
                command!("nuthatch storage copy list")
            ));
        }
        args.settings.warn_of_short_delay(output);
        Ok(())
    })
    .await
}
