//! `alert add`, which creates or replaces an alert target.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use clap::ArgGroup;
use node_host::{notify, notify::services::SERVICES, text};
use node_session::{
    command,
    error::CliError,
    options::{
        args::HomeArgs,
        value_parsers::{keyword, label},
    },
    session::OperatorSession,
    settings::units::lifetime,
    storage::read_ca_certificates,
    terminal::{input, json_help, output::CommandOutput},
};
use protocol::{
    record::{Channel, Matcher, Payload, Target},
    replicated::{IssueKind, Severity},
};

use super::targets::AlertTargetJson;

/// The largest template and the most bytes of certificates, because a target must fit in one record.
const TEMPLATE_BYTES_MAX: usize = 16 << 10;
const CERTIFICATES_BYTES_MAX: usize = 16 << 10;

/// Add an alert target, or replace the one with the same name.
///
/// The leader notifies a target at least once when a problem starts, and again when it is resolved. A cluster without
/// a quorum sends no alerts. To detect that, add a heartbeat to a monitoring service that warns you when the
/// heartbeats stop.
#[derive(Debug, clap::Args)]
#[command(group = ArgGroup::new("channel").required(true)
    .args(["mail", "webhook", "webhook_file", "command", "heartbeat"]))]
#[command(after_long_help = json_help::with_keys::<AlertTargetJson>("\
Examples:
  nuthatch alert add ops --mail ops@example.org --from nuthatch@example.org \\
    --smtp smtps://mail.example.org --user nuthatch --password-file password
  nuthatch alert add phone --webhook https://ntfy.example.org/backups \\
    --template ntfy --severity critical
  nuthatch alert add chat --webhook-file url --template slack --weekly-report
  nuthatch alert add pager --command page --kind late
  nuthatch alert add alive --heartbeat https://status.example.org/ping/1234

For Matrix, use --template matrix, a --header-file that contains
`Authorization: Bearer TOKEN`, and the URL
https://HOST/_matrix/client/v3/rooms/ROOM/send/m.room.message/{id}.

For Telegram, use --template telegram and the URL
https://api.telegram.org/botTOKEN/sendMessage?chat_id=CHAT.

Custom templates use Jinja, with the variables id, cluster, title, text,
severity, alerts (as in `alert list --json`) and report (null, or the weekly
report's text and html). A command receives the same values as JSON on its
standard input."))]
pub struct AlertAddArgs {
    /// The target's name. Policies refer to it in the `notify` field.
    #[arg(value_parser = label)]
    name: String,
    /// Also send a report every week, even if all is well. The filters do not apply to it.
    #[arg(long, conflicts_with = "heartbeat")]
    weekly_report: bool,
    /// Trust only the certificates in this PEM file for the target's server: those of CAs, or the server's own.
    #[arg(long, value_name = "FILE", conflicts_with = "command")]
    ca_file: Option<PathBuf>,
    /// Allow an http:// address on another machine. Anyone on the network can then read its path and its headers.
    #[arg(long, conflicts_with_all = ["mail", "command"])]
    allow_http: bool,
    /// Send email to this address. Can be repeated.
    #[arg(long, value_name = "ADDRESS", requires_all = ["smtp", "from"], help_heading = "Mail")]
    mail: Vec<String>,
    /// The sender's address.
    #[arg(long, value_name = "ADDRESS", requires = "mail", help_heading = "Mail")]
    from: Option<String>,
    /// The mail server: `smtps://HOST[:PORT]` for TLS, `smtp://HOST[:PORT]` for STARTTLS (unencrypted on localhost), or
    /// `smtp+plain://HOST[:PORT]` for a relay without TLS and without a login.
    #[arg(long, value_name = "URL", requires = "mail", help_heading = "Mail")]
    smtp: Option<String>,
    /// The user name for the mail server.
    #[arg(long, requires_all = ["mail", "password_file"], help_heading = "Mail")]
    user: Option<String>,
    /// Read the SMTP password from the first line of this file.
    #[arg(long, value_name = "FILE", requires = "user", help_heading = "Mail")]
    password_file: Option<PathBuf>,
    /// POST alerts to this URL. If it contains {id}, that is replaced by the message id and PUT is used.
    #[arg(long, value_name = "URL", help_heading = "Webhook")]
    webhook: Option<String>,
    /// Read the webhook URL from the first line of this file. Use this if the URL contains a secret.
    #[arg(long, value_name = "FILE", help_heading = "Webhook")]
    webhook_file: Option<PathBuf>,
    /// The format of the request body: json, ntfy, gotify, slack, matrix, discord, telegram, or the path of a template file.
    #[arg(long, default_value = "json", help_heading = "Webhook")]
    template: String,
    /// Read extra HTTP headers from this file, one `Name: value` per line.
    #[arg(long, value_name = "FILE", help_heading = "Webhook")]
    header_file: Option<PathBuf>,
    /// Run the hook with this name from /etc/nuthatch/actions on the leader.
    #[arg(long, value_name = "HOOK", help_heading = "Command")]
    command: Option<String>,
    /// Request this URL periodically while the cluster is working, instead of sending alerts.
    #[arg(long, value_name = "URL", help_heading = "Heartbeat")]
    heartbeat: Option<String>,
    /// The interval between heartbeats.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = lifetime, help_heading = "Heartbeat")]
    every: Duration,
    /// Send only alerts of this kind. Can be repeated.
    #[arg(long = "kind", value_name = "KIND", value_parser = keyword(IssueKind::NAMES), ignore_case = true)]
    #[arg(help_heading = "Filters")]
    kinds: Vec<String>,
    /// Send only alerts of this severity or higher.
    #[arg(long, default_value = "warning", ignore_case = true, help_heading = "Filters")]
    #[arg(value_parser = keyword(["info", "warning", "critical"]))]
    severity: String,
    /// Send only alerts about clients with this tag. Can be repeated.
    #[arg(long = "tag", value_name = "TAG", value_parser = label, help_heading = "Filters")]
    tags: Vec<String>,
    /// Send only alerts about clients whose policy lists this target in `notify`.
    #[arg(long, help_heading = "Filters")]
    only_named: bool,
    #[command(flatten)]
    home: HomeArgs,
}

/// Stores a target, or replaces the one with its name.
pub async fn save_target(session: &OperatorSession, target: &Target) -> Result<(), CliError> {
    Ok(session.operator.submit(vec![Payload::Target(target.clone())]).await?)
}

pub async fn run(args: AlertAddArgs, output: CommandOutput) -> Result<(), CliError> {
    let channel = channel_from_args(&args)?;
    let destination = notify::describe(&channel).map_err(CliError::usage)?;
    if notify::exposes_secret(&channel) && !args.allow_http {
        return Err(CliError::usage(
            "plain HTTP would show the address's path and the headers to anyone on the network",
        )
        .hint("Use an https:// address. On a network that you trust, add --allow-http."));
    }
    let severity = Severity::ALL.into_iter().find(|severity| severity.name() == args.severity).unwrap_or_default();
    let matcher = Matcher { kinds: args.kinds, severity, tags: args.tags, only_named: args.only_named };
    let certificates = args.ca_file.as_deref().map(|path| read_certificates(path, &channel)).transpose()?;
    let target = Target {
        name: args.name,
        channel: Some(channel),
        matcher,
        wants_weekly_report: args.weekly_report,
        certificates: certificates.unwrap_or_default(),
        more: Default::default(),
    };
    OperatorSession::with(&args.home, async |session| save_target(session, &target).await).await?;
    output.result_with_advice(AlertTargetJson::new(&target), || {
        let name = text::escape_controls(&target.name);

        format!(
            "Saved the alert target {name}: {destination}.\nTo test it, run: {}",
            command!("nuthatch alert test {}", target.name).line()
        )
    });
    Ok(())
}

fn read_certificates(path: &Path, channel: &Channel) -> Result<Vec<Vec<u8>>, CliError> {
    if !notify::uses_tls(channel) {
        return Err(CliError::usage("this address is reached without TLS, so it has no certificate: omit --ca-file"));
    }
    let certificates = read_ca_certificates(path)?;
    if certificates.iter().map(Vec::len).sum::<usize>() > CERTIFICATES_BYTES_MAX {
        return Err(CliError::invalid(format!("the certificates exceed the limit of {CERTIFICATES_BYTES_MAX} bytes"))
            .hint("Give only the server's certificate, or that of its CA."));
    }
    Ok(certificates)
}

/// Builds the channel from the options. The argument parser has ensured that exactly one kind is given.
fn channel_from_args(args: &AlertAddArgs) -> Result<Channel, CliError> {
    if let Some(server) = args.smtp.clone()
        && let Some(from) = args.from.clone()
    {
        let password = read_secret(args.password_file.as_deref())?;
        let login = args.user.clone().zip(password);
        return Ok(Channel::Mail { server, login, from, to: args.mail.clone() });
    }
    if let Some(url) = args.heartbeat.clone() {
        return Ok(Channel::Heartbeat { url, every_secs: args.every.as_secs().try_into().unwrap_or(u32::MAX) });
    }
    let url_in_file = read_secret(args.webhook_file.as_deref())?;
    if let Some(url) = url_in_file.or(args.webhook.clone()) {
        let template = read_template(&args.template)?;
        let headers = read_headers(args.header_file.as_deref())?;
        return Ok(Channel::Webhook { url, headers, template });
    }
    Ok(Channel::Command(args.command.clone().unwrap_or_default()))
}

fn read_secret(file: Option<&Path>) -> Result<Option<String>, CliError> {
    let Some(file) = file else { return Ok(None) };
    Ok(Some(input::read_secret(file)?.to_string()))
}

/// The built-in template with this name, or else the contents of the file with this name.
fn read_template(name: &str) -> Result<String, CliError> {
    let template = match SERVICES.iter().find(|service| service.name == name) {
        Some(service) => service.template.to_owned(),
        None => input::read_pattern_file(Path::new(name)).map_err(|error| {
            error.hint("The built-in templates are json, ntfy, gotify, slack, matrix, discord and telegram.")
        })?,
    };
    if template.len() > TEMPLATE_BYTES_MAX {
        return Err(CliError::invalid(format!("the template exceeds the limit of {TEMPLATE_BYTES_MAX} bytes")));
    }
    Ok(template)
}

fn read_headers(file: Option<&Path>) -> Result<Vec<(String, String)>, CliError> {
    let Some(file) = file else { return Ok(Vec::new()) };
    let text = input::read_file(file)?;
    let mut headers = Vec::new();
    for line in text.lines().filter(|line| !line.trim().is_empty()) {
        let Some((name, value)) = line.split_once(':') else {
            return Err(CliError::invalid("each line of the header file must be `Name: value`"));
        };
        headers.push((name.trim().to_owned(), value.trim().to_owned()));
    }
    Ok(headers)
}
