//! Releases: their key, signing them, and how far the fleet has come with one.

use std::{
    fs,
    io::{self, Write as _},
    os::unix::fs::PermissionsExt as _,
    path::Path,
};

use ::env::Rng;
use control::{
    health::words,
    policy::{Layers, version_of},
};
use protocol::{
    decided::{Cause, ClientReport},
    ids::Hash,
    release::{Form, Release, ReleaseFile},
};
use semver::Version;
use serde_json::json;
use zeroize::Zeroizing;

use super::{
    args::{HomeArgs, ReleaseCommand, ReleaseKey, ReleaseSign, ReleaseTrust},
    choose,
    root::root_key,
    session::OperatorSession,
};
use crate::{
    env::OsRandom,
    error::CliError,
    home::{KeyKind, SealedKey},
    terminal::{
        human, input,
        output::{Output, write_new},
        text,
    },
};

const KEY: &str = "the release key";

/// Any command about them.
pub async fn run(command: ReleaseCommand, output: Output) -> Result<(), CliError> {
    match command {
        ReleaseCommand::Key(args) => key(&args, &OsRandom, output),
        ReleaseCommand::Trust(args) => trust(&args, output).await,
        ReleaseCommand::Sign(args) => sign(&args, output),
        ReleaseCommand::Status(home) => status(&home, output).await,
    }
}

fn key(args: &ReleaseKey, rng: &dyn Rng, output: Output) -> Result<(), CliError> {
    let passphrase = input::new_passphrase(args.passphrase_file.as_deref(), KEY)?;
    let sealed = SealedKey::seal(KeyKind::Release, &Zeroizing::new(rng.array()), None, &passphrase, rng)?;
    write_new(&args.file, &format!("{:#}\n", json!(sealed)))?;
    let key = sealed.public()?;
    output.result(json!({ "key": key.to_string(), "file": args.file.to_string_lossy() }), || {
        output.note("Next, where the root key is: nuthatch release trust KEY");
        key.to_string()
    });
    Ok(())
}

async fn trust(args: &ReleaseTrust, output: Output) -> Result<(), CliError> {
    OperatorSession::with(&args.home, async |session| {
        let before = session.operator.keyset().await?.1.release_key().filter(|before| Some(*before) != args.key);
        let mut would =
            Vec::from_iter(before.map(|key| format!("have no machine install what {} has signed", key.short())));
        would.push(
            match args.key {
                Some(_) => {
                    "let this key and an admin's together run any program, as root, on the company's machines and \
                        on those whose owners allow upgrades"
                }
                None => "leave the cluster without upgrades by policy",
            }
            .into(),
        );
        let mut object = json!({ "key": args.key.map(|key| key.to_string()) });
        if choose::decided(output, args.yes, &would, object.clone()) {
            let root = root_key(session, args.root.passphrase_file.as_deref())?;
            session.operator.set_release_key(args.key, &root).await?;
            object["acted"] = true.into();
            output.result(object, || match args.key {
                Some(key) => format!("The release key is {}.\nNext: nuthatch release sign", key.short()),
                None => "There is no release key.".into(),
            });
        }
        Ok(())
    })
    .await
}

fn sign(args: &ReleaseSign, output: Output) -> Result<(), CliError> {
    let version = args.version.to_string();
    let files = files(&args.dir, &version)?;
    let sealed: SealedKey = serde_json::from_str(&input::read_file(&args.key)?).map_err(|_| {
        CliError::invalid(format!("{} is no release key", text::safe_path(&args.key)))
            .hint("`nuthatch release key` makes one.")
    })?;
    let key = sealed.open(KeyKind::Release, &input::passphrase(args.passphrase_file.as_deref(), KEY)?)?;
    let (path, names) =
        (args.dir.join(Release::name(&version)), Vec::from_iter(files.iter().map(|it| it.name.clone())));
    let sums: String = files.iter().map(|file| format!("{}  {}\n", file.hash, file.name)).collect();
    let bytes = Release { version: version.clone(), files, more: Default::default() }.sign(&key);
    // Machines may be fetching the one before.
    let write = || {
        let mut draft = tempfile::NamedTempFile::new_in(&args.dir)?;
        draft.write_all(&bytes)?;
        draft.as_file().set_permissions(fs::Permissions::from_mode(0o644))?;
        draft.as_file().sync_all()?;
        io::Result::Ok(draft.persist(&path)?)
    };
    write().map_err(|error| CliError::file("write", &path, &error))?;
    let object = json!({ "version": version, "key": key.public().to_string(), "release": path.to_string_lossy(), "files": names });
    output.result(object, || {
        format!(
            "{sums}These are signed. Next, with the directory's files on a web server:\nnuthatch policy set cluster upgrade_from=URL 'upgrade={version} 10%'"
        )
    });
    Ok(())
}

/// What a directory has of a version.
fn files(dir: &Path, version: &str) -> Result<Vec<ReleaseFile>, CliError> {
    let (mut files, unreadable) = (Vec::new(), |error| CliError::file("read", dir, &error));
    for entry in fs::read_dir(dir).map_err(unreadable)? {
        let name = entry.map_err(unreadable)?.file_name().into_string().ok();
        let Some(name) = name.filter(|name| Form::of(name, version).is_some()) else { continue };
        let (path, mut hasher) = (dir.join(&name), blake3::Hasher::new());
        let read = fs::File::options().read(true).open(&path).and_then(|file| hasher.update_reader(file).map(drop));
        read.map_err(|error| CliError::file("read", &path, &error))?;
        files.push(ReleaseFile { name, len: hasher.count(), hash: Hash(*hasher.finalize().as_bytes()) });
    }
    if files.is_empty() {
        let [program, package] = [Form::Program.name(version, "x86_64"), Form::Package.name(version, "amd64")];
        return Err(CliError::not_found(format!("{} has nothing of {version}", text::safe_path(dir)))
            .hint(format!("A program is named like {program}, a package like {package}.")));
    }
    files.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(files)
}

/// How far a machine has come, in a word; and why not further.
fn progress(report: Option<&ClientReport>, wanted: Option<&Version>) -> (&'static str, Option<Cause>) {
    let Some(wanted) = wanted else { return ("none", None) };
    let failed = report.and_then(ClientReport::failed_upgrade).filter(|failed| failed.version == wanted.to_string());
    match (report.and_then(|report| version_of(&report.agent)), failed) {
        (_, Some(failed)) => ("failed", Some(failed.cause)),
        (Some(has), _) if has == *wanted => ("done", None),
        (Some(has), _) if has > *wanted => ("newer", None),
        _ => ("waiting", None),
    }
}

async fn status(home: &HomeArgs, output: Output) -> Result<(), CliError> {
    let (key, policies, mut clients) = OperatorSession::with(home, async |session| {
        let operator = &session.operator;
        Ok((operator.keyset().await?.1.release_key(), operator.policies().await?.1, operator.clients().await?))
    })
    .await?;
    clients.retain(|client| !client.is_ended());
    clients.sort_by(|one, other| one.enrollment.name.cmp(&other.enrollment.name));
    let (mut objects, mut rows) = (Vec::new(), vec![["NAME", "HAS", "WANTED", "UPGRADE"].map(String::from).to_vec()]);
    for client in &clients {
        let (enrollment, report) = (&client.enrollment, client.health().and_then(|health| Some(health.report?.1)));
        let values = Layers::of(&policies, enrollment).resolve().values();
        let wanted = values.upgrade_of(&enrollment.client);
        let (state, cause) = progress(report.as_ref(), wanted);
        let has = report.and_then(|report| version_of(&report.agent));
        let ([has, wanted], cause) =
            ([has.as_ref(), wanted].map(|it| it.map(Version::to_string)), cause.map(|it| words(it).0));
        let (name, id) = (&enrollment.name, enrollment.client.to_string());
        objects
            .push(json!({ "name": name, "client": id, "has": has, "wanted": wanted, "state": state, "cause": cause }));
        let state = cause.map_or_else(|| state.into(), |cause| format!("{state}: {cause}"));
        let [has, wanted] = [has, wanted].map(|version| version.unwrap_or_else(|| "-".into()));
        rows.push(vec![text::safe(name).into(), has, wanted, state]);
    }
    output.result(json!({ "key": key.map(|key| key.to_string()), "clients": objects }), || {
        let key = key.map_or("There is no release key: `nuthatch release key` makes one.".into(), |key| {
            format!("Release key {key}")
        });
        format!("{key}\n\n{}", human::columns(&rows, &[]))
    });
    Ok(())
}
