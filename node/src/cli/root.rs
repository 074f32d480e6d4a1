//! The root key: it lets its holder in when the operator's machine is gone, and is followed by another.

use std::path::Path;

use env::Env;
use protocol::crypto::sign::Signer;
use serde_json::json;

use super::{
    args::{AdminRecover, ClusterRotateRoot},
    choose,
    orchestrators::{again, root_key},
    session::{OperatorSession, operator_env},
};
use crate::{
    error::CliError,
    home::{Home, KeyKind, SealedKey},
    passphrase::Passphrase,
    terminal::{input, output::Output, text},
};

/// What an admin is called who does not say.
pub fn user() -> String {
    std::env::var("USER").ok().filter(|user| !user.is_empty()).unwrap_or_else(|| "admin".into())
}

/// Makes an operator's directory of a copy of the root key, or goes on with one that was made so. Nothing is written
/// unless the passphrase opens the key, and the key itself is left to be put there once the cluster has taken it.
pub fn furnish(
    env: &Env,
    path: &Path,
    (file, passphrase): (&Path, &Passphrase),
    name: &str,
    addresses: &[String],
) -> Result<(Signer, SealedKey), CliError> {
    let sealed: SealedKey = serde_json::from_str(&input::read_file(file)?).map_err(|_| {
        CliError::invalid(format!("{} is no root key", text::safe_path(file)))
            .hint("It is the file root.json of an operator's directory.")
    })?;
    let (root, home, mut trust) =
        (sealed.open(KeyKind::Root, passphrase)?, Home::of(env), sealed.trust(addresses.to_vec())?);
    let mut cluster = "cluster".to_owned();
    match home.admin() {
        Ok((_, known)) if known.trust()?.root == trust.root => {
            let before = known.trust()?;
            (cluster, trust.keyset_floor) = (known.name, before.keyset_floor);
            trust.later_root = before.later_root;
            trust.addresses.extend(before.addresses.into_iter().filter(|address| !addresses.contains(address)));
        }
        _ => home.check_vacant()?,
    }
    home.protect(path)?;
    home.create_admin_key(name, &*env.rng)?;
    home.save_cluster(&cluster, &trust)?;
    Ok((root, sealed))
}

/// `admin recover`.
pub async fn recover(args: AdminRecover, output: Output) -> Result<(), CliError> {
    let (path, passphrase) =
        (args.home.path()?, input::passphrase(args.root.passphrase_file.as_deref(), "the root key")?);
    let real = operator_env(&path).await?;
    let guard = Home::of(real.env()).lock().map_err(CliError::from);
    let root = guard
        .and_then(|_guard| furnish(real.env(), &path, (&args.root_key, &passphrase), &args.name, &args.orchestrators));
    real.close().await;
    let ((root, sealed), session) = (root?, OperatorSession::open(&path).await?);
    let done = async {
        let _guard = session.home.lock()?;
        let changed = session.operator.regain(&args.name, &root).await.map_err(again)?;
        session.home.put_root_key(&sealed)?;
        let (_, keyset) = session.operator.keyset().await?;
        session.home.save_cluster(&keyset.name, &session.operator.trust())?;
        Ok((changed, keyset))
    };
    let done = Box::pin(done).await;
    let (changed, keyset) = session.close(done).await?;
    let others: Vec<&str> =
        keyset.admins.iter().filter(|admin| admin.key != changed.admin.key).map(|admin| &*admin.name).collect();
    let object = json!({ "name": changed.admin.name, "key": changed.admin.key.to_string(), "keyset": changed.keyset, "others": others });
    output.result(object, || {
        format!(
            "{} is an admin of {:?}, with all its domains. Its keys are in {}.",
            text::safe(&changed.admin.name),
            keyset.name,
            path.display()
        )
    });
    output.note(&format!(
        "Other admins: {}. Remove the one whose machine is gone: nuthatch admin remove",
        text::safe(&others.join(", "))
    ));
    Ok(())
}

/// `cluster rotate-root`.
pub async fn rotate(args: ClusterRotateRoot, output: Output) -> Result<(), CliError> {
    let session = OperatorSession::open(&args.home.path()?).await?;
    let done = Box::pin(rotate_in(&session, &args, output)).await;
    session.close(done).await
}

async fn rotate_in(session: &OperatorSession, args: &ClusterRotateRoot, output: Output) -> Result<(), CliError> {
    let _guard = session.home.lock()?;
    let release_key = session.operator.keyset().await?.1.release_key();
    let trust = session.operator.trust();
    let mut would = vec![
        format!(
            "make a new root key, which follows {}: no machine that has heard of it believes that one again",
            trust.newest_root().short()
        ),
        "seal the ledger's backups and the domains' secrets to it: copies of the old root.json are of no use then"
            .into(),
        "shut out machines whose program is too old to know of later root keys, until that is updated".into(),
    ];
    would.extend(
        release_key.map(|key| format!("end the release key: if it is yours, say again `nuthatch release trust {key}`")),
    );
    let mut object = json!({ "was": trust.newest_root().to_string() });
    if !choose::decided(output, args.yes, &would, object.clone()) {
        return Ok(());
    }
    let root = root_key(session, args.root.passphrase_file.as_deref())?;
    if !session.home.has_next_root_key() {
        session.operator.check_root(&root)?;
    }
    let passphrase = input::new_passphrase(args.new_passphrase_file.as_deref(), "the new root key")?;
    let next = session.home.next_root_key(trust.root, &passphrase, &*session.env().rng)?;
    let keyset = session.operator.rotate_root(&root, &next).await.map_err(again)?;
    session.home.advance_root_key()?;
    (object["acted"], object["root"], object["keyset"]) =
        (true.into(), next.public().to_string().into(), keyset.into());
    output.result(object, || {
        format!(
            "The root key is {} now, by keyset {keyset}.\nIt is in {}: replace your copy of root.json now, and keep the new passphrase.",
            next.public().short(),
            session.home.place()
        )
    });
    output.note("If the old one may be in other hands, run `nuthatch domain rotate` for each domain, and give each storage a new credential: it opens earlier backups of the ledger, which have both.");
    Ok(())
}
