//! The offer of an alert target, with the weekly report, during a setup.

use node_host::{
    notify::{self, services::SERVICES},
    text::safe,
};
use node_session::{
    error::CliError,
    options::args::HomeArgs,
    session::OperatorSession,
    terminal::{input, output::Output},
};
use protocol::record::{Channel, Matcher, Payload, Target};

use super::{
    Args,
    prompt::{Rejected, until_valid},
    state::{Stage, State},
};

/// The name of the target.
const NAME: &str = "admin";
const QUESTION: &str = "Where should alerts and a weekly report go? Give an email address, or the URL of an ntfy topic \
    or of a chat's webhook.";
const LATER: &str = "later";
const NOBODY: &str = "nobody hears of a failed backup; see `nuthatch alert add --help`";

/// Asks for the target, if a person is answering the questions of a new setup.
pub async fn ask(args: &Args, state: &State, output: Output) -> Result<Option<Target>, CliError> {
    if state.stage == Stage::Done || !input::can_ask(output) || args.root.passphrase_file.is_some() {
        return Ok(None);
    }
    until_valid(true, async || {
        let answer = input::ask(QUESTION, Some(LATER)).map_err(Rejected::Fatal)?;
        let channel = if [LATER, "no", "n", "none"].contains(&answer.to_lowercase().as_str()) {
            return Ok(None);
        } else if answer.contains("://") {
            ask_webhook(answer)?
        } else if answer.contains('@') {
            ask_mail(answer).map_err(Rejected::Fatal)?
        } else {
            let error = CliError::usage(format!("{answer:?} is neither an email address nor a URL"));
            return Err(error.hint("Press Enter to add a target later.").into());
        };
        notify::describe(&channel).map_err(CliError::usage)?;
        let mut target =
            Target { name: NAME.into(), channel: Some(channel), matcher: Matcher::default(), more: Default::default() };
        target.set_weekly_report();
        Ok(Some(target))
    })
    .await
}

fn ask_webhook(url: String) -> Result<Channel, Rejected> {
    let question = "Which service is that: ntfy, slack, discord, telegram, gotify, or json for your own?";
    let name = input::ask(question, Some(likely_service(&url))).map_err(Rejected::Fatal)?;
    let service = SERVICES.iter().find(|service| service.name.eq_ignore_ascii_case(&name));
    let service = service.ok_or_else(|| CliError::usage(format!("there is no template for {name:?}")))?;
    Ok(Channel::Webhook { url, headers: Vec::new(), template: service.template.into() })
}

/// The service whose name is in the URL's host name.
fn likely_service(url: &str) -> &'static str {
    let host = url.split('/').nth(2).unwrap_or_default().to_lowercase();
    SERVICES.iter().map(|service| service.name).find(|name| host.contains(name)).unwrap_or("json")
}

fn ask_mail(to: String) -> Result<Channel, CliError> {
    let question = "Which mail server sends it? Give smtps://HOST for TLS, or smtp://HOST for STARTTLS.";
    let server = input::ask(question, None)?;
    let from = input::ask("What is the sender's address?", Some(&to))?;
    let user = input::ask("What is the user name for the mail server?", Some("none"))?;
    let login =
        if user == "none" { None } else { Some((user, input::read_stdin("Its password: ")?.trim().to_owned())) };
    Ok(Channel::Mail { server, login, from, to: vec![to] })
}

/// Adds and tests the target, and returns the summary's line about alerts. A failure is only reported, because backups
/// work.
pub async fn add(target: Option<Target>, home: &HomeArgs, output: Output) -> String {
    let targets = OperatorSession::with(home, async |session| {
        if let Some(target) = target {
            session.operator.submit(vec![Payload::Target(target)]).await?;
            test(session, output).await?;
        }
        Ok(session.operator.targets().await?)
    });
    match targets.await {
        Ok(targets) if targets.is_empty() => NOBODY.into(),
        Ok(targets) => {
            let names: Vec<_> = targets.iter().map(|target| safe(&target.name)).collect();
            format!("go to {}; `nuthatch alert targets` shows the details", names.join(", "))
        }
        Err(error) => {
            output.note(&format!("Warning: the alert target is not ready: {error}"));
            format!("not ready; add the target {NAME:?} again with --weekly-report; see `nuthatch alert add --help`")
        }
    }
}

async fn test(session: &OperatorSession, output: Output) -> Result<(), CliError> {
    for (_, sent) in session.operator.test_alert(NAME).await? {
        sent?;
    }
    output.note("A test alert was sent. Check that it has arrived.");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_host_name_suggests_the_service() {
        for (url, service) in [
            ("https://ntfy.sh/slack", "ntfy"),
            ("https://hooks.slack.com/services/T/B/x", "slack"),
            ("https://discord.com/api/webhooks/1/x", "discord"),
            ("https://api.telegram.org/bot1:x/sendMessage?chat_id=1", "telegram"),
            ("https://example.org/discord", "json"),
        ] {
            assert_eq!(likely_service(url), service);
        }
    }
}
