//! The machine is gone, and the cluster lives: another takes its place, and gets its files. Or the same gets new keys.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use actors::client::{Client, Means, Reader as _, Recovery, RestoreRequest};
use control::keys::Consent;
use env::Env;
use protocol::{
    decided::{Ownership, SnapshotRecord},
    words::KitWords,
};
use repo::{CancellationToken, Kind, Overwrite, Progress, RestoreOptions, RestoreOutcome, Selection};
use serde_json::{Value, json};

use super::{
    args::{KeyRotate, Recover},
    choose, escrow, human, key,
    orchestrators::again,
    output::Output,
    progress::{Shown, follow},
    restore,
    session::{ClientSession, absolute, client_env},
    snapshot::{finish, stopped},
    text::{safe, safe_path},
    trouble::{Exit, Trouble},
};

const NEW_KIT: &str = "It has a new recovery kit, which lies only on this disk. Keep the old one until the next backup is made. Now: nuthatch key export";

/// `recover`.
pub async fn recover(args: Recover, output: Output) -> Result<Exit, Trouble> {
    let target = args.to.as_deref().map(absolute).transpose()?;
    if let Some(path) = args.first.iter().find(|path| !path.is_absolute()) {
        return Err(Trouble::usage(format!(
            "{} is not absolute: write it as it was on the old machine",
            safe_path(path)
        )));
    }
    let words = key::read(&args.kit_file)?.swap_remove(0);
    let real = client_env(&args.data.path()?).await?;
    let began = real.env().clock.monotonic();
    match take_place(real.env(), &args, &words, target.as_deref(), output).await {
        Ok(true) => {}
        stopped => {
            real.close().await;
            return stopped.map(|_| Exit::Well);
        }
    }
    let mut session = ClientSession::of(real)?;
    let (env, client) = (session.env().clone(), &mut session.client);
    let done = async {
        if let Some(owner) = args.owner {
            client.consent(Consent { ownership: owner.into(), ..client.profile().consent }).await?;
        }
        let mut object = settle(client, output).await;
        let said =
            format!("This machine is {:?} now, and the keys of the one before have ended.", client.enrollment().name);
        let Some(target) = &target else {
            output.result(object, || format!("{said}\nNext: nuthatch snapshot list, and nuthatch restore"));
            return Ok(Exit::Well);
        };
        output.note(&said);
        let seconds = || (env.clock.monotonic() - began).as_secs_f64();
        let overwrite = args.overwrite.map_or(Overwrite::IfChanged, Into::into);
        let mut files = Files { env: &env, snapshots: newest(client).await?, client, target, overwrite, output };
        files.first(&args.first).await?;
        object["first_seconds"] = (!args.first.is_empty()).then(seconds).into();
        let (restored, exit) = files.all().await?;
        (object["restored"], object["seconds"]) = (restored.into(), seconds().into());
        output.result(object, || match exit {
            Exit::Well => format!("Its files are below {}.", safe_path(target)),
            _ => format!("Not all of its files could be restored below {}.", safe_path(target)),
        });
        Ok(exit)
    };
    let done = Box::pin(done).await;
    session.close(done).await
}

/// Shows what it means, and does it if it is to. Whether this machine has the client's keys then.
async fn take_place(
    env: &Env,
    args: &Recover,
    words: &KitWords,
    target: Option<&Path>,
    output: Output,
) -> Result<bool, Trouble> {
    if let Some(target) = target.filter(|_| args.overwrite.is_none())
        && restore::is_occupied(env, target).await
    {
        return Err(Trouble::invalid(format!("{} exists and is not empty", safe_path(target))).hint(
            "To go on after an interruption, or to restore over what is there, say --overwrite if-changed; with never, what is there is kept.",
        ));
    }
    if Recovery::resume(env, &me()).await.map_err(again)?.is_some() {
        return Ok(true);
    }
    let recovery = Recovery::find(env, words, &args.orchestrators).await?;
    let is_done = recovery.is_done(env) && !args.new_kit;
    let mut would = if is_done { Vec::new() } else { would(&recovery, args) };
    would.extend(target.map(|target| {
        let over = if args.overwrite.is_some() { ", over what is there" } else { "" };
        format!("restore the newest snapshot of everything that it backed up below {}{over}", safe_path(target))
    }));
    let status = &recovery.found.status;
    let object = json!({ "name": status.enrollment.name, "client": status.enrollment.client.to_string(), "snapshots": status.snapshots });
    if !would.is_empty() && !choose::confirmed(output, args.yes, &would, object) {
        return Ok(false);
    }
    if !is_done {
        recovery.succeed(env, args.new_kit, &me()).await.map_err(again)?;
        advise(&recovery, args.new_kit, output);
    }
    Ok(true)
}

fn would(recovery: &Recovery, args: &Recover) -> Vec<String> {
    let status = &recovery.found.status;
    let newest = status.newest.map(|at| format!(", the newest of {}", human::time(at))).unwrap_or_default();
    let heard = recovery.found.machine.as_ref();
    let heard =
        heard.map(|machine| format!(" ({}, last heard of at {})", safe(&machine.host), human::time(machine.seen)));
    let mut would = vec![
        format!(
            "make this machine {} ({}), with its {}{newest}",
            safe(&status.enrollment.name),
            status.enrollment.client.short(),
            human::counted(status.snapshots, "snapshot")
        ),
        format!("end the keys of the machine that it was{}, and its shares", heard.unwrap_or_default()),
    ];
    would.extend(
        args.new_kit.then(|| "make a new recovery kit: this one opens nothing that is backed up from then on".into()),
    );
    let consent = recovery.consent();
    let ownership = args.owner.map_or(consent.ownership, Into::into);
    if consent.escrow.is_some() || ownership == Ownership::Company {
        would.push(escrow::would(ownership));
    }
    would
}

/// What a thief of the old machine can still do.
fn advise(recovery: &Recovery, new_kit: bool, output: Output) {
    let was_on_disk = !recovery.found.status.custody().unwrap_or_default().kit_kept;
    match (new_kit, was_on_disk) {
        (true, _) => output.note(NEW_KIT),
        (false, true) => output.note(
            "Note: this kit was never checked, and so lay on the old machine's disk. Whoever has that can do what you have just done. If it is in other hands: nuthatch key rotate --new-kit",
        ),
        (false, false) => {}
    }
    for (client, name) in &recovery.found.copies {
        output.note(&format!(
            "Note: {} ({}) was a copy of the old machine, and goes on. If that is none of yours, have the operator revoke it.",
            safe(name),
            client.short()
        ));
    }
}

/// `key rotate`.
pub async fn rotate(args: KeyRotate, output: Output) -> Result<(), Trouble> {
    let (real, client) = args.data.open().await?.into_parts();
    let (env, profile) = (real.env(), client.profile().clone());
    client.close().await?;
    let rotated = async {
        if Recovery::resume(env, &me()).await.map_err(again)?.is_some() {
            return Ok(true);
        }
        let words = key::own_kit(&profile, args.kit_file.as_deref(), output)?;
        let recovery = Recovery::find(env, &words, &[]).await?;
        let mut would = vec![
            "give this machine new keys: copies of the old ones open nothing that is backed up from then on".to_owned(),
            "end its shares".into(),
        ];
        would.extend(args.new_kit.then(|| "make a new recovery kit: the same goes for the old one".into()));
        if !choose::confirmed(output, args.yes, &would, json!({ "client": profile.client().to_string() })) {
            return Ok(false);
        }
        recovery.succeed(env, args.new_kit, &me()).await.map_err(again).map(|_| true)
    };
    let rotated: Result<bool, Trouble> = Box::pin(rotated).await;
    if !matches!(rotated, Ok(true)) {
        real.close().await;
        return rotated.map(drop);
    }
    let mut session = ClientSession::of(real)?;
    output.result(settle(&mut session.client, output).await, || {
        "This machine has new keys, and goes on as it was.".into()
    });
    if args.new_kit {
        output.note(NEW_KIT);
    }
    session.close(Ok(())).await
}

/// Has the new keys go into escrow where the old ones were. What scripts are told of the client.
async fn settle(client: &mut Client, output: Output) -> Value {
    let custody = escrow::deposit(client, output).await.unwrap_or_default();
    let enrollment = client.enrollment();
    json!({
        "acted": true,
        "name": enrollment.name,
        "client": enrollment.client.to_string(),
        "tags": enrollment.tags,
        "has_kit": client.profile().present().is_kit_kept(),
        "in_escrow": custody.escrow.is_some(),
    })
}

fn me() -> String {
    format!("process {}", std::process::id())
}

/// The newest complete snapshot of each set of sources, the oldest first.
async fn newest(client: &Client) -> Result<Vec<SnapshotRecord>, Trouble> {
    // Those of a client that it was a copy of are under other keys.
    let is_own = |snapshot: &SnapshotRecord| snapshot.commit.complete && snapshot.client == client.enrollment().client;
    let all = client.snapshots().await?.into_iter().filter(is_own);
    let newest: BTreeMap<_, _> = all.map(|snapshot| (snapshot.commit.lineage, snapshot)).collect();
    let mut newest: Vec<SnapshotRecord> = newest.into_values().collect();
    newest.sort_by_key(|snapshot| snapshot.commit.lease);
    match newest.is_empty() {
        false => Ok(newest),
        true => Err(Trouble::not_found("this client has no complete snapshot, so nothing was restored")
            .hint("`nuthatch snapshot list` shows partial ones, if there are any.")),
    }
}

/// The files of a client on their way back.
struct Files<'a> {
    env: &'a Env,
    client: &'a mut Client,
    /// The oldest first: where two have a file, that of the newer one stays.
    snapshots: Vec<SnapshotRecord>,
    target: &'a Path,
    overwrite: Overwrite,
    output: Output,
}

impl Files<'_> {
    /// Restores what is wanted most, each from the newest snapshot that has it.
    async fn first(&mut self, paths: &[PathBuf]) -> Result<(), Trouble> {
        'paths: for path in paths {
            for snapshot in self.snapshots.clone().into_iter().rev() {
                match self.client.ls(&snapshot, path.clone(), false, &mut |_, _| false).await {
                    Err(error) if error.kind == Kind::NotFound => continue,
                    found => found?,
                }
                let below = path.strip_prefix("/").unwrap_or(path).to_path_buf();
                let (outcome, seconds) =
                    self.restore(snapshot, Selection { paths: vec![below.clone()], ..Selection::default() }).await?;
                self.output.note(&format!(
                    "{} is back: {}",
                    safe_path(&self.target.join(below)),
                    restore::text(&outcome, seconds)
                ));
                continue 'paths;
            }
            tracing::warn!("{} is in none of the newest snapshots", safe_path(path));
        }
        Ok(())
    }

    /// Restores everything. What came of each snapshot, for scripts, and of all.
    async fn all(&mut self) -> Result<(Vec<Value>, Exit), Trouble> {
        let (mut restored, mut exit) = (Vec::new(), Exit::Well);
        let mut snapshots = self.snapshots.clone();
        if self.overwrite == Overwrite::Never {
            snapshots.reverse();
        }
        for snapshot in snapshots {
            let (id, at) = (snapshot.id, snapshot.at);
            let (outcome, seconds) = self.restore(snapshot, Selection::default()).await?;
            self.output.note(&format!(
                "Snapshot {} of {}: {}",
                id.short(),
                human::time(at),
                restore::text(&outcome, seconds)
            ));
            restore::left(&outcome, self.output);
            if finish(&outcome.problems, "could not be restored, or not completely", self.output) != Exit::Well {
                exit = Exit::FileErrors;
            }
            let mut object = restore::json(&outcome, seconds);
            object["snapshot"] = id.to_string().into();
            restored.push(object);
        }
        Ok((restored, exit))
    }

    async fn restore(
        &mut self,
        snapshot: SnapshotRecord,
        selection: Selection,
    ) -> Result<(RestoreOutcome, f64), Trouble> {
        let options = RestoreOptions { overwrite: self.overwrite, selection, ..RestoreOptions::default() };
        let request =
            RestoreRequest { snapshot, path: None, target: self.target.into(), options, means: Means::default() };
        let (clock, progress, cancel) = (&self.env.clock, Arc::new(Progress::default()), CancellationToken::new());
        let (started, shown) = (clock.monotonic(), Shown { verb: "restoring", moved: "fetched", bytes_total: None });
        let job = Box::pin(self.client.restore(request, progress.clone(), cancel.clone()));
        let done = follow(self.output, clock.clone(), shown, &progress, &cancel, job).await?;
        let outcome =
            done.map_err(stopped("restore", "Run this again with --overwrite if-changed, and it goes on."))?;
        Ok((outcome, (clock.monotonic() - started).as_secs_f64()))
    }
}
