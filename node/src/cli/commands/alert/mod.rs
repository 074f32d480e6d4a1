//! Where alerts go, and which there are.

use protocol::{
    decided::Severity,
    failure::Failure,
    record::{Channel, Matcher, Orchestrator, Payload, Target},
};
use serde_json::{Value, json};

use crate::cli::{
    args::{AlertAdd, AlertTarget, HomeArgs},
    choose,
    session::OperatorSession,
};
use crate::{
    error::{CliError, Exit},
    notify::{self, message},
    terminal::{human, input, output::Output, text},
};

/// Bytes of a template: a target is one record.
const TEMPLATE_BYTES_MAX: usize = 16 << 10;

/// `alert add`.
pub async fn add(args: AlertAdd, output: Output) -> Result<(), CliError> {
    let channel = channel(&args)?;
    let to = notify::describe(&channel).map_err(CliError::usage)?;
    let severity = Severity::ALL.into_iter().find(|severity| severity.name() == args.severity).unwrap_or_default();
    let matcher = Matcher { kinds: args.kinds, severity, tags: args.tags, only_named: args.only_named };
    let target = Target { name: args.name, channel: Some(channel), matcher, more: Default::default() };
    OperatorSession::with(&args.home, async |it| Ok(it.operator.submit(vec![Payload::Target(target.clone())]).await?))
        .await?;
    output.result(object(&target), || {
        format!("{} is {to}. Try it: nuthatch alert test {}", text::safe(&target.name), text::word(&target.name))
    });
    Ok(())
}

fn channel(args: &AlertAdd) -> Result<Channel, CliError> {
    let secret = |path| input::read_secret(path).map(|secret| secret.to_string());
    if let Some((server, from)) = args.smtp.clone().zip(args.from.clone()) {
        let login = args.user.clone().zip(args.password_file.as_deref().map(secret).transpose()?);
        return Ok(Channel::Mail { server, login, from, to: args.mail.clone() });
    }
    if let Some(url) = args.heartbeat.clone() {
        return Ok(Channel::Heartbeat { url, every_secs: args.every.as_secs().try_into().unwrap_or(u32::MAX) });
    }
    let Some(url) = args.webhook_file.as_deref().map(secret).transpose()?.or(args.webhook.clone()) else {
        return Ok(Channel::Command(args.command.clone().unwrap_or_default()));
    };
    let template = match message::TEMPLATES.iter().find(|(name, _)| *name == args.template) {
        Some((_, template)) => (*template).to_owned(),
        None => input::read_list(args.template.as_ref())
            .map_err(|trouble| trouble.hint("Ready-made are: json, ntfy, gotify, slack, matrix."))?,
    };
    if template.len() > TEMPLATE_BYTES_MAX {
        return Err(CliError::invalid(format!("a template has at most {TEMPLATE_BYTES_MAX} bytes")));
    }
    let lines = args.header_file.as_deref().map(input::read_file).transpose()?.unwrap_or_default();
    let header =
        |line: &str| line.split_once(':').map(|(name, value)| (name.trim().to_owned(), value.trim().to_owned()));
    let headers: Option<Vec<_>> = lines.lines().filter(|line| !line.trim().is_empty()).map(header).collect();
    Ok(Channel::Webhook {
        url,
        headers: headers.ok_or_else(|| CliError::invalid("a header is `Name: value`"))?,
        template,
    })
}

fn object(target: &Target) -> Value {
    let Matcher { kinds, severity, tags, only_named } = &target.matcher;
    json!({
        "name": target.name,
        "channel": target.channel.as_ref().map(Channel::kind),
        "to": target.channel.as_ref().and_then(|channel| notify::describe(channel).ok()),
        "kinds": kinds,
        "severity": severity.name(),
        "tags": tags,
        "only_named": only_named,
    })
}

/// The targets, of which only admins hear.
async fn all(session: &OperatorSession) -> Result<Vec<Target>, CliError> {
    match session.operator.keyset().await?.1.admins.iter().any(|admin| admin.key == session.operator.key()) {
        true => Ok(session.operator.targets().await?),
        false => Err(CliError::new("denied", "only admins see where alerts go")),
    }
}

/// `alert remove`.
pub async fn remove(args: AlertTarget, output: Output) -> Result<(), CliError> {
    OperatorSession::with(&args.home, async |session| {
        let all = all(session).await?;
        let target =
            choose::choose(&all, &args.name, "target", "nuthatch alert targets", |it| &it.name, |_| String::new())?;
        Ok(session.operator.submit(vec![Payload::Target(Target { channel: None, ..target.clone() })]).await?)
    })
    .await?;
    output.result(json!({ "name": args.name }), || format!("{} is told nothing any more.", text::safe(&args.name)));
    Ok(())
}

/// `alert targets`.
pub async fn targets(home: &HomeArgs, output: Output) -> Result<(), CliError> {
    let mut all = OperatorSession::with(home, all).await?;
    all.sort_by(|one, other| one.name.cmp(&other.name));
    output.result(json!({ "targets": all.iter().map(object).collect::<Vec<_>>() }), || {
        let mut rows = vec![["NAME", "BY", "TO", "HEARS"].map(String::from).to_vec()];
        for (Target { name, matcher, .. }, channel) in
            all.iter().filter_map(|target| Some((target, target.channel.as_ref()?)))
        {
            let mut hears = vec![format!("from {}", matcher.severity.name())];
            hears.extend(matcher.kinds.iter().cloned().chain(matcher.tags.iter().map(|tag| format!("tag:{tag}"))));
            hears.extend(matcher.only_named.then(|| "where a policy names it".into()));
            let hears = if matches!(channel, Channel::Heartbeat { .. }) { "-".into() } else { hears.join(", ") };
            let to = notify::describe(channel).unwrap_or_else(|why| why);
            rows.push([name, channel.kind(), &to, &hears].map(|cell| text::safe(cell).into()).to_vec());
        }
        if all.is_empty() {
            "Nobody is told when a backup does not happen: nuthatch alert add --help".into()
        } else {
            human::columns(&rows, &[])
        }
    });
    Ok(())
}

/// `alert list`.
pub async fn list(home: &HomeArgs, output: Output) -> Result<(), CliError> {
    let mut alerts = OperatorSession::with(home, async |session| Ok(session.operator.alerts().await?)).await?;
    alerts.sort_by_key(|alert| (std::cmp::Reverse(alert.condition.concern.severity), alert.since));
    let objects = alerts.iter().map(|alert| {
        let mut object = message::alert_object(alert);
        object["told"] = alert.told.clone().into();
        object
    });
    output.result(json!({ "alerts": objects.collect::<Vec<_>>() }), || {
        let mut rows = vec![["SINCE", "ABOUT", "KIND", "SEVERITY", "TOLD", "WHAT"].map(String::from).to_vec()];
        for alert in &alerts {
            let (about, concern) = (&alert.condition.about, &alert.condition.concern);
            let severity = if alert.over.is_some() { "over" } else { concern.severity.name() };
            let told = if alert.told.is_empty() { "nobody".into() } else { alert.told.join(",") };
            rows.push(
                [&human::time(alert.since), about, &concern.kind, severity, &told, &concern.text]
                    .map(|cell| text::safe(cell).into())
                    .to_vec(),
            );
        }
        match alerts.is_empty() {
            true => {
                "No alert. There are none without a target, either: `nuthatch client list` says how the machines are."
                    .into()
            }
            false => human::columns(&rows, &[]),
        }
    });
    Ok(())
}

/// `alert test`.
pub async fn test(args: AlertTarget, output: Output) -> Result<Exit, CliError> {
    let tried =
        OperatorSession::with(&args.home, async |session| Ok(session.operator.test_alert(&args.name).await?)).await?;
    let failed = tried.iter().find_map(|(_, sent)| sent.as_ref().err());
    let objects = tried.iter().map(|(node, sent)| json!({ "name": node.name, "sent": sent.is_ok(), "error": sent.as_ref().err().map(|it| &it.message) }));
    let mut object = failed.map_or_else(|| json!({}), |failure| CliError::from(failure.clone()).json());
    object["orchestrators"] = objects.collect();
    output.result(object, || {
        let row = |(node, sent): &(Orchestrator, Result<(), Failure>)| {
            vec![
                text::safe(&node.name).into(),
                sent.as_ref().map_or_else(|it| text::safe(&it.message).into(), |()| "sent".into()),
            ]
        };
        human::columns(&tried.iter().map(row).collect::<Vec<_>>(), &[])
    });
    Ok(if failed.is_none() { Exit::Success } else { Exit::Failed })
}
