//! Lists a client's newest snapshots before `recover` takes it over, so that the user can see that it is the right one.

use std::time::Duration;

use actors_client::{
    KitReader, Reader as _, Recovery, snapshots,
    snapshots::{ListedSnapshot, Scope},
};
use control::snapshots::{Caution, SnapshotFilter, SnapshotRef, in_time_order};
use env::Env;
use node_host::{
    human,
    text::{safe, safe_path},
};
use node_session::{selection::Wording, terminal::output::Output};
use protocol::replicated::SnapshotRecord;
use repo::RepoError;

/// The number of snapshots that are listed.
const LISTED_MAX: usize = 5;
/// The time for which an unreachable storage may delay the preview. The takeover does not need the storage.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Prints the newest snapshots, or the reason why they cannot be read. It revokes nothing.
pub async fn show(env: &Env, recovery: &Recovery, output: Output) {
    if recovery.found.status.snapshots == 0 {
        return;
    }
    let listed = async {
        let mut reader = recovery.reader(env).await?;
        let listed = newest(&mut reader).await;
        reader.link().close().await;
        listed
    };
    let reason = match tokio::time::timeout(TIMEOUT, listed).await {
        Ok(Ok((listed, cautions))) => {
            let lines: Vec<String> = listed.iter().map(line).collect();
            output.note(&format!("Its newest snapshots (the audit log records this reading):\n{}", lines.join("\n")));
            cautions.iter().for_each(|caution| output.note(&format!("Warning: {}", Wording::of(caution).text)));
            return;
        }
        Ok(Err(error)) => error.full_message(),
        Err(_) => "the storage does not answer".to_owned(),
    };
    output.note(&format!("Note: its snapshots cannot be listed before the takeover: {}", safe(&reason)));
}

/// The newest snapshots, and the cautions of the last one.
async fn newest(reader: &mut KitReader) -> Result<(Vec<ListedSnapshot>, Vec<Caution>), RepoError> {
    let all = reader.snapshots().await?;
    let complete = in_time_order(all.iter().filter(|snapshot| snapshot.commit.complete));
    let older = complete.len().saturating_sub(LISTED_MAX);
    let newest: Vec<SnapshotRecord> = complete.into_iter().skip(older).cloned().collect();
    let listed = snapshots::list(reader, &newest, &[], &SnapshotFilter::default()).await?;

    let latest = Box::pin(snapshots::select(reader, &Scope::of(&all), &SnapshotRef::Latest.into(), None)).await;
    Ok((listed, latest.map(|selection| selection.cautions).unwrap_or_default()))
}

fn line(listed: &ListedSnapshot) -> String {
    let contents = match &listed.contents {
        Ok(snapshot) => {
            let sources: Vec<String> = repo::sources(snapshot).map(|source| safe_path(&source)).collect();
            format!("{} in {}", human::counted(snapshot.manifest.stats.files, "file"), sources.join(", "))
        }
        Err(_) => "cannot be read".to_owned(),
    };
    format!("  {}  {}  {contents}", listed.record.id.short(), human::time(listed.record.taken_at()))
}
