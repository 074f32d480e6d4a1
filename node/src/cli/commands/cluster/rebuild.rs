//! Beginning a lost cluster again.

use actors::{
    client::Trust,
    operator::{self, Remains, Without},
};
use env::Env;
use protocol::record::Storage;
use serde_json::{Value, json};

use super::{args::ClusterRebuild, choose, root, session::operator_env, storage::read_place};
use crate::{
    env::RealEnv,
    error::CliError,
    home::Home,
    terminal::{human, input, output::Output, text},
};

/// `cluster rebuild`.
pub async fn rebuild(args: ClusterRebuild, output: Output) -> Result<(), CliError> {
    let path = args.home.path()?;
    let real = operator_env(&path).await?;
    let done = rebuild_in(&real, &args, output).await;
    real.close().await;
    done
}

async fn rebuild_in(real: &RealEnv, args: &ClusterRebuild, output: Output) -> Result<(), CliError> {
    let (env, home) = (real.env(), Home::of(real.env()));
    let _guard = home.lock()?;
    let (storage, credential) = read_place(&args.place.endpoint, &args.place.options, "the storage").await?;
    if args.root_key.is_none() {
        // Before anybody is asked for a passphrase.
        home.admin()?;
    }
    let passphrase = input::passphrase(args.root.passphrase_file.as_deref(), "the root key")?;
    let (root, copy) = match &args.root_key {
        Some(file) => root::furnish(env, &args.home.path()?, (file, &passphrase), &root::user(), &[])
            .map(|(root, copy)| (root, Some(copy)))?,
        None => (home.open_root_key(&passphrase)?, None),
    };
    let (admin_seed, cluster) = home.admin()?;
    let trust = cluster.trust()?;
    check_lost(env, *admin_seed, &trust).await?;
    let without = Without { storages: args.without.clone(), backups: args.skip_backup.clone() };
    let remains = Remains::read(env, &storage, &credential, &root, &without, &trust).await?;
    if trust.addresses.is_empty() {
        check_lost(env, *admin_seed, &Trust { addresses: remains.addresses(), ..trust.clone() }).await?;
    }
    let would = would(&remains, args);
    if !choose::decided(output, args.yes, &would, told(&remains, trust.keyset_floor)) {
        advise(&remains, trust.keyset_floor, output);
        return Ok(());
    }
    let keys = (*admin_seed, home.admin_name()?);
    let rebuilt =
        remains.rebuild(env, &args.orchestrators, &root, (keys.0, &keys.1), &trust).await.map_err(|failure| {
            CliError::from(failure).hint("Run the same command again: it goes on where this one stopped.")
        })?;
    copy.iter().try_for_each(|copy| home.put_root_key(copy))?;
    home.save_cluster(&remains.keyset.1.name, &rebuilt.trust)?;
    let mut object = told(&remains, trust.keyset_floor);
    let voters = rebuilt.roster.voters().len();
    object["acted"] = true.into();
    object["keyset"] = rebuilt.roster.record.version().keyset.into();
    object["voters"] = voters.into();
    output.result(object, || {
        format!(
            "The cluster {:?} is at work again, as of {}: {}, {}, {}.",
            remains.keyset.1.name,
            human::time(remains.at),
            human::counted(voters as u64, "orchestrator"),
            human::counted(remains.clients() as u64, "client"),
            human::counted(remains.snapshots() as u64, "snapshot"),
        )
    });
    advise(&remains, trust.keyset_floor, output);
    Ok(())
}

async fn check_lost(env: &Env, admin_seed: [u8; 32], trust: &Trust) -> Result<(), CliError> {
    match operator::survivor(env, admin_seed, trust).await? {
        None => Ok(()),
        Some(address) => Err(CliError::invalid(format!("the orchestrator at {address} is at work: this cluster is not lost"))
            .hint("Replace those that are lost: nuthatch orchestrator add NAME=HOST:PORT#CODE --replace NAME (if you are no admin: nuthatch admin recover). If what is left can decide nothing and never will, stop it first. If it was this command that set it up, and was interrupted: that is done, see nuthatch cluster status.")),
    }
}

fn would(remains: &Remains, args: &ClusterRebuild) -> Vec<String> {
    let names: Vec<&str> = args.orchestrators.iter().map(|candidate| candidate.name.as_str()).collect();
    let mut would = vec![
        format!(
            "begin the cluster again as of {}, with {} and {}, in incarnation {}",
            human::time(remains.at),
            human::counted(remains.clients() as u64, "client"),
            human::counted(remains.snapshots() as u64, "snapshot"),
            remains.incarnation
        ),
        format!("believe the backup {} for that, which {} wrote", remains.backup, text::safe(&remains.author)),
        format!("make these its orchestrators, and no others: {}", text::safe(&names.join(", "))),
        "void all tokens that were not used".into(),
    ];
    if let Some(moved) = &remains.moved {
        would.push(format!(
            "have everybody find the storage {} at {}: it is not where it was",
            text::safe(&moved.name),
            text::safe(&place_of(moved))
        ));
    }
    if remains.later > 0 {
        would.push(format!(
            "take over {} that came after the backup, as the storage has them",
            human::counted(remains.later as u64, "snapshot")
        ));
    }
    would
}

fn place_of(storage: &Storage) -> String {
    format!("{}/{}/{}", storage.endpoint, storage.bucket, storage.prefix)
}

/// What a person should know, and do.
fn advise(remains: &Remains, floor: u64, output: Output) {
    let number = remains.keyset.0;
    if number < floor {
        output.note(&format!(
            "Note: the backup is of keyset {number}, and you know keyset {floor}: see that nobody is back who was removed \
             (nuthatch admin list)"
        ));
    }
    output.note(&format!(
        "Note: whoever was revoked after {} is a client again: revoke him again. If the lost orchestrators can come back, never \
         start them: they would be a second cluster. Disable the credential that they had",
        human::time(remains.at)
    ));
    if let Some(moved) = &remains.moved {
        let (name, place) = (text::safe(&moved.name).to_string(), text::safe(&place_of(moved)).to_string());
        output.note(&format!("Note: the storage {name} is not where it was: everybody finds it at {place} now. If that is another provider, run `nuthatch storage add` with --adopt, which finds out the upload headers that it needs"));
    }
    if remains.is_unmarked {
        output.note("Note: the storage's marker is lost or damaged, and without it the storage counts as out of order: `nuthatch storage add --adopt` writes it again, or says what is in its way");
    }
    for skipped in &remains.skipped {
        output.note(&format!("Note: a newer backup cannot be used: {}", text::safe(skipped)));
    }
    if !remains.unknown.is_empty() {
        output.note(&format!(
            "Note: {} joined after the backup, and must join again, with another data directory (keep the old one: it has \
             the keys of what was backed up): {}",
            human::counted(remains.unknown.len() as u64, "client"),
            remains.unknown.join(", ")
        ));
    }
    if !remains.succeeded.is_empty() {
        output.note(&format!(
            "Note: these got new keys after the backup, and have their old ones again: {}. Run `nuthatch recover` on each machine that had the new ones, and back up. What it has backed up since then, only `restore --from-storage` reads, by its id.",
            text::safe(&remains.succeeded.join(", "))
        ));
    }
    if !remains.damaged.is_empty() {
        output.note(&format!(
            "Note: the storage does not give what may have been {} that came after the backup: {}",
            human::counted(remains.damaged.len() as u64, "snapshot"),
            remains.damaged.iter().map(|path| text::safe(path).to_string()).collect::<Vec<_>>().join(", ")
        ));
    }
    if remains.same_credential {
        output.note("Note: the lost orchestrators had this credential too. Make a new one at the storage, give it with `nuthatch storage add --adopt`, and disable the old.");
    }
}

fn told(remains: &Remains, floor: u64) -> Value {
    json!({
        "backup_ms": remains.at.0,
        "backup": remains.backup.to_string(),
        "backup_author": remains.author,
        "backup_keyset": remains.keyset.0,
        "known_keyset": floor,
        "incarnation": remains.incarnation,
        "moved": remains.moved.as_ref().map(place_of),
        "clients": remains.clients(),
        "snapshots": remains.snapshots(),
        "later": remains.later,
        "unknown": remains.unknown,
        "succeeded": remains.succeeded,
        "damaged": remains.damaged,
        "skipped": remains.skipped,
    })
}
