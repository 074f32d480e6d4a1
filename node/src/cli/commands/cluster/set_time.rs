//! Setting the cluster's time back, after a clock was ahead.

use actors::operator::Roster;
use protocol::{
    limits,
    time::UnixMillis,
    wire::{NodeStatus, TimeAhead},
};
use serde_json::json;

use super::{args::ClusterSetTime, choose, health, orchestrators, session::OperatorSession};
use crate::{
    error::CliError,
    terminal::{human, output::Output},
};

/// `cluster set-time`.
pub async fn set(args: ClusterSetTime, output: Output) -> Result<(), CliError> {
    let session = OperatorSession::open(&args.home.path()?).await?;
    let done = set_in(&session, &args, output).await;
    session.close(done).await
}

async fn set_in(session: &OperatorSession, args: &ClusterSetTime, output: Output) -> Result<(), CliError> {
    let roster = session.operator.roster().await?;
    let now = session.env().clock.now();
    let clock = health::reference(&roster, now);
    if clock.0.abs_diff(now.0) > limits::CLOCKS_APART_MS_MAX {
        return Err(CliError::invalid(format!(
            "this machine's clock shows {now}, and the orchestrators' {clock}: nobody can say which is right"
        ))
        .hint("Set them all by NTP, and run this again."));
    }
    let Some((status, ahead)) = ahead(&roster) else {
        output.result(json!({ "acted": false, "time_ms": clock.0 }), || {
            "The cluster's time is that of the clocks: there is nothing to set back.".into()
        });
        return Ok(());
    };
    let mut object = json!({
        "from_ms": status.decided.0,
        "time_ms": clock.0,
        "clients": ahead.clients,
        "snapshots": ahead.snapshots,
        "leases": ahead.leases,
    });
    let would = [
        format!("set the cluster's time back from {} to {clock}", status.decided),
        format!("date {} again", told(&ahead)),
    ];
    if !choose::decided(output, args.yes, &would, object.clone()) {
        return Ok(());
    }
    let root = orchestrators::root_key(session, args.root.passphrase_file.as_deref())?;
    let time = session.operator.set_time(&root).await.map_err(orchestrators::again)?;
    object["acted"] = true.into();
    object["time_ms"] = time.0.into();
    output.result(object, || format!("The cluster's time is {time}. Dated again: {}.", told(&ahead)));
    Ok(())
}

/// Who has seen most of the log, if the cluster's time is ahead of the clocks there, and what
/// that has dated wrongly.
pub fn ahead(roster: &Roster) -> Option<(&NodeStatus, TimeAhead)> {
    let (_, status) = roster.statuses().max_by_key(|(_, status)| status.applied)?;
    Some((status, status.time_ahead?))
}

/// What is dated wrongly, in words.
pub fn told(ahead: &TimeAhead) -> String {
    let counts = [(ahead.snapshots, "snapshot"), (ahead.clients, "client"), (ahead.leases, "open lease")];
    let some: Vec<String> =
        counts.into_iter().filter(|(count, _)| *count > 0).map(|(count, noun)| human::counted(count, noun)).collect();
    if some.is_empty() { "no snapshot, client or lease".into() } else { some.join(", ") }
}

/// How far one time is from another, in words.
pub fn apart(one: UnixMillis, other: UnixMillis) -> String {
    let span = human::span(one.0.abs_diff(other.0));
    format!("{span} {}", if one > other { "ahead of" } else { "behind" })
}
