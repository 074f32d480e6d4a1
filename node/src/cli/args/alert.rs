//! What can be asked about alerts.

use std::{path::PathBuf, time::Duration};

use clap::{ArgGroup, Args, Subcommand};
use control::health::KINDS;

use super::HomeArgs;
use crate::cli::value_parsers::{keyword, label};
use crate::settings::units::lifetime;

/// Commands about alerts.
#[derive(Debug, Subcommand)]
#[allow(missing_docs, reason = "what has arguments is explained there")]
pub enum AlertCommand {
    Add(Box<AlertAdd>),
    /// Tell a target nothing any more.
    #[command(after_long_help = "\
Example:
  nuthatch alert remove ops

JSON: name")]
    Remove(AlertTarget),
    /// List where alerts go.
    #[command(after_long_help = "\
Example:
  nuthatch alert targets

JSON: targets: [name, channel, to, kinds, severity, tags, only_named]")]
    Targets(HomeArgs),
    /// List what is wrong, and who has been told.
    #[command(after_long_help = "\
Example:
  nuthatch alert list

JSON: alerts: [id, state, kind, severity, about, client, tags, text, advice,
since_ms, over_ms, told: [target]]")]
    List(HomeArgs),
    /// Have each orchestrator send a message to a target: any of them may have to, one day.
    #[command(after_long_help = "\
Example:
  nuthatch alert test ops

JSON: orchestrators: [name, sent, error]")]
    Test(AlertTarget),
}

/// One target.
#[derive(Debug, Args)]
pub struct AlertTarget {
    /// Its name.
    pub name: String,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub home: HomeArgs,
}

/// Say where alerts go, or change that.
///
/// Whichever orchestrator leads tells a target when something is wrong, at least once, and
/// once more when that is over. Without a majority nobody tells anything: for that day, add a
/// heartbeat to a service that notices when it stays out.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("channel").required(true).args(["mail", "webhook", "webhook_file", "command", "heartbeat"]))]
#[command(after_long_help = "\
Examples:
  nuthatch alert add ops --mail ops@example.org --from nuthatch@example.org \\
    --smtp smtps://mail.example.org --user nuthatch --password-file password
  nuthatch alert add phone --webhook https://ntfy.example.org/backups \\
    --template ntfy --severity critical
  nuthatch alert add chat --webhook-file url --template slack --tag web
  nuthatch alert add pager --command page --kind late
  nuthatch alert add alive --heartbeat https://status.example.org/ping/1234

Matrix: --template matrix, --header-file with `Authorization: Bearer TOKEN`,
and https://HOST/_matrix/client/v3/rooms/ROOM/send/m.room.message/{id}.
A template of your own is in Jinja, and knows id, cluster, title, text,
severity, and alerts as `alert list` has them. A command reads those as JSON.

JSON: name, channel, to, kinds, severity, tags, only_named")]
pub struct AlertAdd {
    /// Its name, for people and the field `notify` of policies.
    #[arg(value_parser = label)]
    pub name: String,
    /// Send mail to this address. May be repeated.
    #[arg(long, value_name = "ADDRESS", requires_all = ["smtp", "from"], help_heading = "Mail")]
    pub mail: Vec<String>,
    /// The sender.
    #[arg(long, value_name = "ADDRESS", requires = "mail", help_heading = "Mail")]
    pub from: Option<String>,
    /// `smtps://HOST[:PORT]`, or `smtp://HOST[:PORT]`: with STARTTLS, unless it is localhost.
    #[arg(long, value_name = "URL", requires = "mail", help_heading = "Mail")]
    pub smtp: Option<String>,
    /// As whom to log in there.
    #[arg(long, requires_all = ["mail", "password_file"], help_heading = "Mail")]
    pub user: Option<String>,
    /// A file with the password on its first line.
    #[arg(long, value_name = "FILE", requires = "user", help_heading = "Mail")]
    pub password_file: Option<PathBuf>,
    /// POST to this address; PUT, if {id} stands in it for the message's id.
    #[arg(long, value_name = "URL", help_heading = "Webhook")]
    pub webhook: Option<String>,
    /// A file with that on its first line, if it is a secret.
    #[arg(long, value_name = "FILE", help_heading = "Webhook")]
    pub webhook_file: Option<PathBuf>,
    /// What is sent: json, ntfy, gotify, slack, matrix, or the path of a template.
    #[arg(long, default_value = "json", help_heading = "Webhook")]
    pub template: String,
    /// A file with headers, `Name: value` on each line.
    #[arg(long, value_name = "FILE", help_heading = "Webhook")]
    pub header_file: Option<PathBuf>,
    /// Run the program of this name in /etc/nuthatch/actions of the orchestrator.
    #[arg(long, value_name = "ACTION", help_heading = "Others")]
    pub command: Option<String>,
    /// No alerts: fetch this address for as long as the cluster works.
    #[arg(long, value_name = "URL", help_heading = "Others")]
    pub heartbeat: Option<String>,
    /// How often.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = lifetime, help_heading = "Others")]
    pub every: Duration,
    /// Only alerts of this kind. May be repeated.
    #[arg(long = "kind", value_name = "KIND", value_parser = keyword(KINDS), ignore_case = true, help_heading = "Which alerts")]
    pub kinds: Vec<String>,
    /// Only those that are at least so severe.
    #[arg(long, default_value = "warning", ignore_case = true, help_heading = "Which alerts")]
    #[arg(value_parser = keyword(["info", "warning", "critical"]))]
    pub severity: String,
    /// Only those about machines with this tag. May be repeated.
    #[arg(long = "tag", value_name = "TAG", value_parser = label, help_heading = "Which alerts")]
    pub tags: Vec<String>,
    /// Only those about machines whose policy names this target in `notify`.
    #[arg(long, help_heading = "Which alerts")]
    pub only_named: bool,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub home: HomeArgs,
}
