//! The `share` commands, which let others read a snapshot or one path in it.

use std::{path::PathBuf, time::Duration};

use actors_client::{
    Client, NewShare, OwnShare,
    snapshots::{SelectionScope, examined_snapshots, select},
};
use control::{network::addresses, snapshots::SnapshotAddress};
use node_host::{human, text::safe_path};
use node_session::{
    command,
    create::tokens::LOOPBACK_ONLY,
    error::{CliError, CommandExit},
    keys::clones,
    lookup::choose,
    options::args::{DataArgs, HomeArgs},
    selection::{self, CautionReporter, NextStep},
    settings::units,
    terminal::{
        json_help,
        output::{CommandOutput, print_line, write_secret_file},
    },
};
use protocol::{
    ids::SnapshotId,
    limits::READ_TICKET_SECS,
    path::{StoredPathBuf, from_typed, is_windows},
    time::UnixMillis,
};
use repo::starts_with_ignoring_case;
use schemars::JsonSchema;
use serde::Serialize;

/// Let others read a snapshot, or one path in it.
#[derive(Debug, clap::Subcommand)]
#[allow(missing_docs, reason = "the arguments carry the help text")]
pub enum ShareCommand {
    Create(Box<ShareCreateArgs>),
    List(ShareListArgs),
    End(ShareEndArgs),
}

/// Share a snapshot, or one path in it.
///
/// This prints one string. Treat it like a password: its holder needs no keys, token or credential, and passes it to
/// `restore`, `snapshot ls` or `snapshot show` with --share-file. Outside the shared path, the holder sees only the
/// names of its parent directories.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<ShareCreateReport>("\
Examples:
  nuthatch share create latest:/home/ann/photos --output photos.share
  nuthatch share create latest:/srv/books --follow --expires 365d

In JSON, `share` is null if --output is given."))]
pub struct ShareCreateArgs {
    /// The snapshot (an id prefix, `latest` or `latest~N`), and optionally a path in it, which may be relative or start with `~`.
    #[arg(value_name = "SNAPSHOT[:PATH]", value_parser = selection::address_parser())]
    source: SnapshotAddress,
    /// Move the share to each later backup of the same job. If that no longer has the path, the holder is warned.
    #[arg(long)]
    follow: bool,
    /// How long the share is valid, as a number with the unit s, m, h or d.
    #[arg(long, default_value = "30d", value_name = "DURATION", value_parser = units::lifetime)]
    expires: Duration,
    /// Write the share to a new file that only you can read.
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
    #[command(flatten)]
    filter: selection::FilterArgs,
    #[command(flatten)]
    data: DataArgs,
}

/// List this machine's shares.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<ShareListReport>("Example:\n  nuthatch share list"))]
pub struct ShareListArgs {
    #[command(flatten)]
    data: DataArgs,
}

/// End a share.
///
/// The holder gets no later snapshots. Data and keys that the holder has already received cannot be taken back.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<ShareInfo>("\
Examples:
  nuthatch share end 7c3d5e6f
  nuthatch share end 7c3d5e6f --client web1

With --client, the JSON has only `id` and `expires_ms`."))]
pub struct ShareEndArgs {
    /// The shared path, or a prefix of the share's id.
    share: String,
    /// As an admin, end a share of this machine. `client show` lists the ids of its shares.
    #[arg(long, value_name = "CLIENT")]
    client: Option<String>,
    #[command(flatten)]
    home: HomeArgs,
    #[command(flatten)]
    data: DataArgs,
}

#[derive(Serialize, JsonSchema)]
struct ShareCreateReport {
    id: String,
    snapshot: String,
    expires_ms: u64,
    share: Option<String>,
    output: Option<String>,
}

#[derive(Serialize, JsonSchema)]
struct ShareListReport {
    shares: Vec<ShareInfo>,
}

#[derive(Serialize, JsonSchema)]
struct ShareInfo {
    id: String,
    path: String,
    snapshot: String,
    follows: bool,
    stopped: bool,
    expires_ms: u64,
}

impl ShareInfo {
    fn new(own: &OwnShare) -> Self {
        Self {
            id: own.token.guest_key().to_string(),
            path: own.path().to_string_lossy().into_owned(),
            snapshot: shared_snapshot(own).to_string(),
            follows: own.excerpt.follows,
            stopped: own.has_stopped(),
            expires_ms: own.share.expires.0,
        }
    }
}

/// Runs a `share` command.
pub async fn run(command: ShareCommand, output: CommandOutput) -> Result<CommandExit, CliError> {
    match command {
        ShareCommand::Create(args) => Box::pin(create(*args, output)).await?,
        ShareCommand::List(args) => Box::pin(list(args, output)).await?,
        ShareCommand::End(args) => Box::pin(end(args, output)).await?,
    }
    Ok(CommandExit::Success)
}

async fn create(args: ShareCreateArgs, output: CommandOutput) -> Result<(), CliError> {
    if let Some(existing) = args.output.as_deref().filter(|path| path.exists()) {
        return Err(CliError::invalid(format!("{} already exists: give a new file name", safe_path(existing))));
    }
    let filter = args.filter.resolve()?;
    let mut session = args.data.open().await?;
    let lifetime_ms = u64::try_from(args.expires.as_millis()).unwrap_or(u64::MAX);
    let expires = UnixMillis(session.env().clock.now().0.saturating_add(lifetime_ms));
    let path = args.source.path.clone().unwrap_or_else(|| "/".into());
    let mut cautions = CautionReporter::new(output, String::new());
    cautions.next_step = NextStep::Repeat;
    let created = async {
        let all = examined_snapshots(&mut session.client).await?;
        selection::require_job(&mut session.client, filter.job.as_ref()).await?;
        clones::detect_and_warn(&session.client).await;
        let scope = SelectionScope::of(&all).with_filter(filter.clone());
        let snapshot = match select(&mut session.client, &scope, &args.source, &[]).await {
            Ok(selection) => cautions.accept(selection, &args.source.snapshot),
            Err(error) => return Err(selection::explain(error, &mut session.client, &filter).await),
        };
        let new = NewShare { snapshot: snapshot.clone(), path: path.clone(), follows: args.follow, expires };
        Ok((snapshot.id, session.client.create_share(new).await?))
    };
    let created = Box::pin(created).await;
    let (snapshot, token) = session.close(created).await?;
    let id = token.guest_key();
    let text = token.to_text();
    if let Some(file) = &args.output {
        write_secret_file(file, &format!("{text}\n"))?;
    } else if !output.is_json() {
        print_line(&text);
    }
    output.object(ShareCreateReport {
        id: id.to_string(),
        snapshot: snapshot.to_string(),
        expires_ms: expires.0,
        share: args.output.is_none().then_some(text),
        output: args.output.map(|file| file.to_string_lossy().into_owned()),
    });
    let later = if args.follow { " and in later backups" } else { "" };
    output.note(&format!(
        "Anyone who has share {} can read {} in snapshot {}{later} until {}.\n\
         On any machine that can reach the cluster, run: {restore}",
        id.short(),
        safe_path(&path),
        snapshot.short(),
        human::time(expires),
        restore = command!("nuthatch restore latest DIRECTORY --share-file FILE").line()
    ));
    if token.0.addresses.iter().flat_map(|list| addresses::split_list(list)).all(addresses::is_loopback) {
        output.note(&format!("Warning: {LOOPBACK_ONLY}"));
    }
    Ok(())
}

async fn list(args: ShareListArgs, output: CommandOutput) -> Result<(), CliError> {
    let session = args.data.open().await?;
    let shares = session.client.shares().await.map_err(CliError::from);
    let shares = session.close(shares).await?;
    output.result(ShareListReport { shares: shares.iter().map(ShareInfo::new).collect() }, || {
        if shares.is_empty() {
            return format!("Nothing is shared. Create a share with {}.", command!("nuthatch share create"));
        }
        let mut rows = vec![["SHARE", "PATH", "SNAPSHOT", "EXPIRES"].map(String::from).to_vec()];
        rows.extend(shares.iter().map(|own| {
            let later = match own.excerpt.follows {
                true if own.has_stopped() => " (no longer follows)",
                true => " and later ones",
                false => "",
            };
            let snapshot = format!("{}{later}", shared_snapshot(own).short());
            vec![own.token.guest_key().short(), safe_path(&own.path()), snapshot, human::time(own.share.expires)]
        }));
        human::columns(&rows, &[])
    });
    Ok(())
}

async fn end(args: ShareEndArgs, output: CommandOutput) -> Result<(), CliError> {
    if let Some(client) = &args.client {
        return Box::pin(node_admin::client::shares::end(&args.home, client, &args.share, output)).await;
    }
    let session = args.data.open().await?;
    let ended = end_share(&session.client, &args.share).await;
    let ended = session.close(ended).await?;
    output.result(ShareInfo::new(&ended), || {
        format!("Share {} has ended. Its holder gets no later snapshots.", ended.token.guest_key().short())
    });
    output.note(&format!(
        "Data that was already read cannot be taken back. Anyone who opened the share has the keys to {} up to \
         snapshot {}. Their access to the storage ends within {} minutes.",
        safe_path(&ended.path()),
        shared_snapshot(&ended).short(),
        READ_TICKET_SECS / 60
    ));
    Ok(())
}

/// Ends the share that `wanted` names by its path or by a prefix of its id. A Windows path matches in any letter case,
/// and an exact match is preferred.
async fn end_share(client: &Client, wanted: &str) -> Result<OwnShare, CliError> {
    let shares = client.shares().await?;
    let id = |own: &OwnShare| own.token.guest_key().to_string();
    let wanted = from_typed(wanted.as_ref());
    let is_alike =
        |path: &StoredPathBuf| starts_with_ignoring_case(path, &wanted) && starts_with_ignoring_case(&wanted, path);
    let stored = shares.iter().map(OwnShare::path).filter(|path| is_windows(path) && is_alike(path));
    let wanted = stored.max_by_key(|path| *path == wanted).unwrap_or_else(|| wanted.clone());
    let own = choose::choose(&shares, &wanted.to_string_lossy(), "share", "nuthatch share list", shared_path, id)?;
    client.end_share(&own.token).await?;
    Ok(own.clone())
}

fn shared_path(own: &OwnShare) -> &str {
    str::from_utf8(&own.excerpt.path.0).unwrap_or_default()
}

fn shared_snapshot(own: &OwnShare) -> SnapshotId {
    SnapshotId(own.excerpt.object.hash.0)
}
