//! The machine is gone, and the cluster lives: another takes its place, and gets its files. Or the same gets new keys.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use actors::client::{Client, Means, Profile, Reader as _, Recovery, RestoreRequest};
use control::keys::Consent;
use env::Env;
use protocol::{
    decided::{Enrollment, Ownership, SnapshotRecord},
    words::KitWords,
};
use repo::{CancellationToken, Kind, Overwrite, Progress, RestoreOptions, RestoreOutcome, Selection};
use serde_json::{Value, json};

use super::{
    args::{KeyRotate, Recover},
    choose, escrow,
    job_result::{finish, stopped},
    key,
    orchestrators::again,
    restore_summary, restore_target,
    session::{ClientSession, absolute, client_env},
};
use crate::{
    error::{CliError, Exit},
    terminal::{
        human,
        output::Output,
        progress::{Shown, follow},
        text::{safe, safe_path},
    },
};

const NEW_KIT: &str = "It has a new recovery kit, which lies only on this disk. Keep the old one, too, until a backup is made and `nuthatch verify` finds all well. Now: nuthatch key export";

/// `recover`.
pub async fn recover(args: Recover, output: Output) -> Result<Exit, CliError> {
    let target = args.to.as_deref().map(absolute).transpose()?;
    if let Some(path) = args.first.iter().find(|path| !path.is_absolute()) {
        return Err(CliError::usage(format!(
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
            return stopped.map(|_| Exit::Success);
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
            return Ok(Exit::Success);
        };
        output.note(&said);
        let seconds = || (env.clock.monotonic() - began).as_secs_f64();
        let options = RestoreOptions {
            overwrite: args.overwrite.map_or(Overwrite::IfChanged, Into::into),
            data_dirs: restore_target::data_dirs(&args.data),
            trust_directories: args.trust_directories,
            ..RestoreOptions::default()
        };
        let mut files = Files { env: &env, snapshots: newest(client).await?, client, target, options, output };
        if args.overwrite.is_none() && restore_target::is_occupied(&env, target).await {
            files.refuse_collisions().await?;
            files.options.overwrite = Overwrite::Never;
        }
        if files.options.overwrite == Overwrite::Never {
            files.snapshots.reverse();
        }
        let back = files.first(&args.first).await?;
        object["first_seconds"] = (!args.first.is_empty()).then(seconds).into();
        let (restored, exit) = files.all(back).await?;
        (object["restored"], object["seconds"]) = (restored.into(), seconds().into());
        output.result(object, || match exit {
            Exit::Success => format!("Its files are below {}.", safe_path(target)),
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
) -> Result<bool, CliError> {
    if let Some(target) = target {
        restore_target::refuse_data_dir(env, &args.data, target).await?;
    }
    Recovery::resume(env, &me()).await.map_err(again)?;
    let mut recovery = None;
    if !Recovery::has_replaced(env, words) {
        let found = Recovery::find(env, words, &args.orchestrators).await?;
        recovery = Some(found).filter(|found| !found.is_done(env) || args.new_kit);
    }
    let mut would = recovery.as_ref().map(|recovery| would(recovery, args)).unwrap_or_default();
    would.extend(target.map(|target| {
        let over = if args.overwrite.is_some() { ", over what is there" } else { "" };
        format!("restore the newest snapshot of everything that it backed up below {}{over}", safe_path(target))
    }));
    let object = recovery.as_ref().map_or(json!({}), |Recovery { found, .. }| {
        let Enrollment { name, client, .. } = &found.status.enrollment;
        json!({ "name": name, "client": client.to_string(), "snapshots": found.status.snapshots })
    });
    if !would.is_empty() && !choose::confirmed(output, args.yes, &would, object) {
        return Ok(false);
    }
    if let Some(recovery) = recovery {
        recovery.succeed(env, args.new_kit, &me()).await.map_err(again)?;
        advise(&recovery, args, output);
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
    if args.owner.map(Ownership::from) == Some(Ownership::Company) {
        would.push(
            "make it the company's machine, whose backups that can open by escrow, and whose program it can replace"
                .into(),
        );
    }
    would
}

/// What a thief of the old machine can still do.
fn advise(recovery: &Recovery, args: &Recover, output: Output) {
    // What it has said of itself, he may have said.
    let custody = recovery.found.status.custody().unwrap_or_default();
    if !args.new_kit {
        let when =
            if custody.kit_kept { "until `key check` was run there" } else { "as `key check` was never run there" };
        output.note(&format!(
            "Note: this kit lay on the old machine's disk, {when}. If somebody may have got it so, he can do what you have just done: nuthatch key rotate --new-kit"
        ));
    }
    if args.owner.is_none() && (custody.escrow.is_some() || custody.ownership == Ownership::Company) {
        output.note("Note: the old machine was the company's, or in escrow. This one follows that only if you say so: nuthatch escrow consent, or this again with --owner company");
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
pub async fn rotate(args: KeyRotate, output: Output) -> Result<(), CliError> {
    let (real, client) = args.data.open().await?.into_parts();
    let env = real.env();
    client.close().await?;
    let rotated = async {
        let is_resumed = Recovery::resume(env, &me()).await.map_err(again)?.is_some();
        let (profile, ..) = Profile::enrolled(&*env.disk)?;
        if is_resumed && (profile.present().has_new_kit() || !args.new_kit) {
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
    let rotated: Result<bool, CliError> = Box::pin(rotated).await;
    if !matches!(rotated, Ok(true)) {
        real.close().await;
        return rotated.map(drop);
    }
    let mut session = ClientSession::of(real)?;
    output.result(settle(&mut session.client, output).await, || {
        "This machine has new keys, and goes on as it was. If you keep a copy of its file `client`, make a new one."
            .into()
    });
    session.close(Ok(())).await
}

/// Has the new keys go into escrow where the old ones were. What scripts are told of the client.
async fn settle(client: &mut Client, output: Output) -> Value {
    let custody = escrow::deposit(client, output).await.unwrap_or_default();
    let (enrollment, keys) = (client.enrollment(), client.profile().present());
    if keys.has_new_kit() && !keys.is_kit_kept() {
        output.note(NEW_KIT);
    }
    json!({
        "acted": true,
        "name": enrollment.name,
        "client": enrollment.client.to_string(),
        "tags": enrollment.tags,
        "has_kit": keys.is_kit_kept(),
        "in_escrow": custody.escrow.is_some(),
    })
}

fn me() -> String {
    format!("process {}", std::process::id())
}

/// The newest complete snapshot of each set of sources, the oldest first.
async fn newest(client: &Client) -> Result<Vec<SnapshotRecord>, CliError> {
    // Those of a client that it was a copy of are under other keys.
    let is_own = |snapshot: &SnapshotRecord| snapshot.commit.complete && snapshot.client == client.enrollment().client;
    let all = client.snapshots().await?.into_iter().filter(is_own);
    let newest: BTreeMap<_, _> = all.map(|snapshot| (snapshot.commit.lineage, snapshot)).collect();
    let mut newest: Vec<SnapshotRecord> = newest.into_values().collect();
    newest.sort_by_key(|snapshot| snapshot.commit.lease);
    match newest.is_empty() {
        false => Ok(newest),
        true => Err(CliError::not_found("this client has no complete snapshot, so nothing was restored")
            .hint("`nuthatch snapshot list` shows partial ones, if there are any.")),
    }
}

/// The files of a client on their way back.
struct Files<'a> {
    env: &'a Env,
    client: &'a mut Client,
    /// In such an order that where two have a file, that of the newer one stays.
    snapshots: Vec<SnapshotRecord>,
    target: &'a Path,
    options: RestoreOptions,
    output: Output,
}

impl Files<'_> {
    fn request(&self, snapshot: SnapshotRecord, selection: Selection) -> RestoreRequest {
        let options = RestoreOptions { selection, ..self.options.clone() };
        RestoreRequest { snapshot, path: None, target: self.target.into(), options, means: Means::default() }
    }

    /// Fails if any of the snapshots has a file that exists in the target.
    async fn refuse_collisions(&mut self) -> Result<(), CliError> {
        for snapshot in self.snapshots.clone() {
            let request = self.request(snapshot, Selection::default());
            restore_target::refuse_collisions(self.env, self.client, request, self.output).await.map_err(|trouble| {
                trouble.hint(
                    "This machine has taken the client's place, but no file was restored. Run this again with another --to, or add --overwrite if-changed to replace files that differ or --overwrite never to keep them.",
                )
            })?;
        }
        Ok(())
    }

    /// Restores what is wanted most. What of it is back whole, relative to the target.
    async fn first(&mut self, paths: &[PathBuf]) -> Result<Vec<PathBuf>, CliError> {
        let mut back = Vec::new();
        for path in paths {
            let below: PathBuf = path.components().skip(1).collect();
            let mut problems = None;
            for snapshot in self.snapshots.clone() {
                match self.client.ls(&snapshot, path.clone(), false, &mut |_, _| false).await {
                    Err(error) if error.kind == Kind::NotFound => continue,
                    found => found?,
                }
                let selection = Selection { paths: vec![below.clone()], except: back.clone(), ..Selection::default() };
                *problems.get_or_insert(0) += self.restore(snapshot, selection).await?.0.problems.count;
            }
            match problems {
                Some(0) => {
                    self.output
                        .note(&format!("{} is back, and can be worked on.", safe_path(&self.target.join(&below))));
                    back.push(below);
                }
                Some(_) => tracing::warn!("not all of {} is back: it is tried again with the rest", safe_path(path)),
                None => tracing::warn!("{} is in none of the newest snapshots", safe_path(path)),
            }
        }
        Ok(back)
    }

    /// Restores everything but what is `back`: somebody may work on that. What came of each snapshot, for scripts, and of all.
    async fn all(&mut self, back: Vec<PathBuf>) -> Result<(Vec<Value>, Exit), CliError> {
        let (mut restored, mut exit) = (Vec::new(), Exit::Success);
        let selection = Selection { except: back, ..Selection::default() };
        for snapshot in self.snapshots.clone() {
            let (id, at) = (snapshot.id, snapshot.at);
            let (outcome, seconds) = self.restore(snapshot, selection.clone()).await?;
            self.output.note(&format!(
                "Snapshot {} of {}: {}",
                id.short(),
                human::time(at),
                restore_summary::text(&outcome, seconds)
            ));
            restore_summary::left(&outcome, self.output);
            if finish(&outcome.problems, "could not be restored, or not completely", self.output) != Exit::Success {
                exit = Exit::FileErrors;
            }
            let mut object = json!(restore_summary::json(&outcome, seconds));
            object["snapshot"] = id.to_string().into();
            restored.push(object);
        }
        Ok((restored, exit))
    }

    async fn restore(
        &mut self,
        snapshot: SnapshotRecord,
        selection: Selection,
    ) -> Result<(RestoreOutcome, f64), CliError> {
        let request = self.request(snapshot, selection);
        let (clock, progress, cancel) = (&self.env.clock, Arc::new(Progress::default()), CancellationToken::new());
        let (started, shown) = (clock.monotonic(), Shown { verb: "restoring", moved: "fetched", bytes_total: None });
        let job = Box::pin(self.client.restore(request, progress.clone(), cancel.clone()));
        let done = follow(self.output, clock.clone(), shown, &progress, &cancel, job).await?;
        let outcome =
            done.map_err(stopped("restore", "Run this again with --overwrite if-changed, and it goes on."))?;
        Ok((outcome, (clock.monotonic() - started).as_secs_f64()))
    }
}
