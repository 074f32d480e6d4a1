//! Letting others read a snapshot, or a path of it.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use actors::client::{Client, NewShare, OwnShare};
use protocol::{
    ids::SnapshotId,
    limits::READ_TICKET_SECS,
    share::{self, ShareToken},
    time::UnixMillis,
};
use serde_json::{Value, json};

use super::{
    args::{DataArgs, ShareCreate, ShareEnd},
    choose, reader,
};
use crate::{
    error::CliError,
    terminal::{
        human, input,
        output::{Output, line, write_new},
        text,
    },
    text_file,
};

/// `share create`.
pub async fn create(args: ShareCreate, output: Output) -> Result<(), CliError> {
    if let Some(there) = args.output.as_deref().filter(|path| path.exists()) {
        return Err(CliError::invalid(format!("{} exists already: give a new name", text::safe_path(there))));
    }
    let mut session = args.data.open().await?;
    let expires = UnixMillis(session.env().clock.now().0.saturating_add(millis(args.expires)));
    let path = args.source.path.clone().unwrap_or_else(|| PathBuf::from("/"));
    let made = async {
        let snapshot = reader::resolve(&mut session.client, &[], &args.source, output).await?;
        let new = NewShare { snapshot: snapshot.clone(), path: path.clone(), follows: args.follow, expires };
        Ok((snapshot.id, session.client.share(new).await?))
    };
    let made = Box::pin(made).await;
    let (snapshot, token) = session.close(made).await?;
    let (id, text) = (token.guest(), token.to_text());
    if let Some(file) = &args.output {
        write_new(file, &format!("{text}\n"))?;
    } else if !output.is_json() {
        line(&text);
    }
    let token = args.output.is_none().then_some(text);
    output.object(json!({ "id": id.to_string(), "snapshot": snapshot.to_string(), "expires_ms": expires.0, "share": token, "output": args.output }));
    let later = if args.follow { ", and as later backups have it" } else { "" };
    output.note(&format!(
        "Share {}: whoever has it reads {} of snapshot {}{later}, until {}.\nOn any machine that reaches the cluster: nuthatch restore latest DIRECTORY --share-file FILE",
        id.short(),
        text::safe_path(&path),
        snapshot.short(),
        human::time(expires)
    ));
    Ok(())
}

fn millis(lasts: Duration) -> u64 {
    u64::try_from(lasts.as_millis()).unwrap_or(u64::MAX)
}

/// `share list`.
pub async fn list(data: &DataArgs, output: Output) -> Result<(), CliError> {
    let session = data.open().await?;
    let shares = session.client.shares().await.map_err(CliError::from);
    let shares = session.close(shares).await?;
    output.result(json!({ "shares": shares.iter().map(object).collect::<Vec<_>>() }), || {
        if shares.is_empty() {
            return "Nothing is shared: nuthatch share create".into();
        }
        let mut rows = vec![["SHARE", "PATH", "SNAPSHOT", "EXPIRES"].map(String::from).to_vec()];
        rows.extend(shares.iter().map(|own| {
            let later = if own.excerpt.follows { " and later ones" } else { "" };
            let snapshot = format!("{}{later}", snapshot(own).short());
            vec![own.token.guest().short(), text::safe_path(&own.path()), snapshot, human::time(own.share.expires)]
        }));
        human::columns(&rows, &[])
    });
    Ok(())
}

/// `share end`.
pub async fn end(args: ShareEnd, output: Output) -> Result<(), CliError> {
    let session = args.data.open().await?;
    let ended = end_in(&session.client, &args.share).await;
    let ended = session.close(ended).await?;
    output.result(object(&ended), || {
        format!("Share {} has ended: it gets no later snapshot.", ended.token.guest().short())
    });
    output.note(&format!(
        "What it has had cannot be taken back. Whoever opened it knows the keys of {} as it was up to snapshot {}; the storage gives them nothing more within {} minutes.",
        text::safe_path(&ended.path()),
        snapshot(&ended).short(),
        READ_TICKET_SECS / 60
    ));
    Ok(())
}

async fn end_in(client: &Client, wanted: &str) -> Result<OwnShare, CliError> {
    let (shares, id) = (client.shares().await?, |own: &OwnShare| own.token.guest().to_string());
    let own = choose::choose(&shares, wanted, "share", "nuthatch share list", path, id)?;
    client.end_share(&own.token).await?;
    Ok(own.clone())
}

fn path(own: &OwnShare) -> &str {
    str::from_utf8(&own.excerpt.path.0).unwrap_or_default()
}

/// The share in a file, with whatever else; with `-`, from standard input.
pub fn read(path: &Path) -> Result<ShareToken, CliError> {
    let text = if path.as_os_str() == "-" { input::read_stdin("Share: ")? } else { input::read_file(path)? };
    text_file::word(share::TEXT, &text).parse().map_err(|error| CliError::invalid(format!("{error}")))
}

fn snapshot(own: &OwnShare) -> SnapshotId {
    SnapshotId(own.excerpt.object.hash.0)
}

fn object(own: &OwnShare) -> Value {
    json!({
        "id": own.token.guest().to_string(),
        "path": own.path().to_string_lossy(),
        "snapshot": snapshot(own).to_string(),
        "follows": own.excerpt.follows,
        "expires_ms": own.share.expires.0,
    })
}
