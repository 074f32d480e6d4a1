//! All policies as a directory, which git can keep.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use control::policy::{self, Policies};
use protocol::failure::Failure;
use serde_json::json;

use super::{amendment::Amendment, form, warnings};
use crate::{
    cli::{
        args::{PolicyApply, PolicyExport},
        choose,
        selectors::Names,
        session::OperatorSession,
    },
    error::CliError,
    terminal::{human, input, output::Output},
};

const KINDS: [&str; 3] = ["domain", "tag", "client"];

/// Where the policy lies that is for these.
fn file_of(who: &str) -> PathBuf {
    let escaped = |name: &str| name.replace('%', "%25").replace('/', "%2F");
    who.split_once(':')
        .map_or_else(|| "cluster.toml".into(), |(kind, name)| format!("{kind}/{}.toml", escaped(name)).into())
}

/// The files of policies in a directory, each with whom it is for. One that lies where none is looked for is an error.
///
/// A file that looks like a policy but is skipped because of its name is added to `skipped`.
fn files_in(dir: &Path, skipped: &mut Vec<String>) -> Result<Vec<(PathBuf, String)>, CliError> {
    let list = |dir: &Path| {
        let paths: io::Result<Vec<PathBuf>> =
            fs::read_dir(dir).and_then(|all| all.map(|entry| Ok(entry?.path())).collect());
        paths.map_err(|error| CliError::file("read", dir, &error))
    };
    let (mut found, mut all) = (Vec::new(), list(dir)?);
    let is_hidden = |path: &Path| path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
    for below in all.clone().iter().filter(|path| path.is_dir() && !is_hidden(path)) {
        all.extend(list(below)?);
    }
    all.sort();
    for path in all {
        let within = path.strip_prefix(dir).unwrap_or(&path).to_string_lossy().into_owned();
        let Some((name, _)) = within.rsplit_once('.').filter(|(_, ending)| ending.eq_ignore_ascii_case("toml")) else {
            let is_among_policies = within.split_once('/').is_some_and(|(kind, _)| KINDS.contains(&kind));
            if !is_hidden(&path) && (is_among_policies || within.to_lowercase().contains(".toml")) {
                skipped.push(format!("{} was skipped, because its name does not end in .toml.", path.display()));
            }
            continue;
        };
        if within.starts_with('.') {
            continue;
        }
        let who = match name.split_once('/') {
            None if name == "cluster" => name.to_owned(),
            Some((kind, name)) if KINDS.contains(&kind) => {
                format!("{kind}:{}", name.replace("%2F", "/").replace("%25", "%"))
            }
            _ => {
                return Err(CliError::invalid(format!("{} does not say whom it is for", path.display()))
                    .hint("Policies lie in cluster.toml, domain/NAME.toml, tag/NAME.toml and client/NAME.toml."));
            }
        };
        found.push((path, who));
    }
    Ok(found)
}

/// `policy apply`.
pub async fn apply(session: &OperatorSession, args: &PolicyApply, output: Output) -> Result<(), CliError> {
    let mut skipped = Vec::new();
    let (files, amendment) = (files_in(&args.dir, &mut skipped)?, Amendment::begin(session, &args.amend).await?);
    warnings::report(&skipped, output);
    // If they cannot be read, they are lost, and this mends that.
    let (mut policies, before) = (Policies::new(), session.operator.policies().await.unwrap_or_default().1);
    for (path, who) in files {
        let wrong = |why: String| CliError::invalid(format!("{}: {why}", path.display()));
        let selector = amendment.names.parse(&who).await.map_err(|trouble| wrong(trouble.message))?;
        let layer = form::read(&input::read_list(&path)?).map_err(wrong)?;
        policy::check(&selector, &layer, before.get(&selector)).map_err(wrong)?;
        if policies.insert(selector, layer).is_some() {
            return Err(wrong("another file is for the same".into()));
        }
    }
    if args.yes || args.amend.dry_run {
        return amendment.replace(policies, output).await;
    }
    let keeps_all = |now: &Policies| match now.keys().filter(|selector| !policies.contains_key(selector)).count() {
        0 => Ok(policies.clone()),
        count => Err(Failure::invalid(format!(
            "{count} of the policies in force have no file in {}, and would be removed: look with --dry-run, and say --yes",
            args.dir.display()
        ))),
    };
    amendment.of_all(keeps_all, output).await
}

/// `policy export`.
pub async fn export(session: &OperatorSession, args: &PolicyExport, output: Output) -> Result<(), CliError> {
    let ((number, policies), names) = (session.operator.policies().await?, Names::new(session));
    let mut wanted = Vec::new();
    for (selector, layer) in &policies {
        wanted.push((args.dir.join(file_of(&names.show(selector).await)), layer));
    }
    let there = if args.dir.exists() { files_in(&args.dir, &mut Vec::new())? } else { Vec::new() };
    let (mut stale, mut same) = (Vec::new(), Vec::new());
    for (path, _) in there {
        let layer = input::read_list(&path).ok().and_then(|text| form::read(&text).ok());
        // One that says the same keeps its comments.
        if wanted.iter().any(|(file, now)| *file == path && Some(*now) == layer.as_ref()) {
            same.push(path)
        } else {
            stale.push(path)
        }
    }
    let mut object =
        json!({ "number": number, "files": wanted.iter().map(|(path, _)| path.to_string_lossy()).collect::<Vec<_>>() });
    let verb = |path: &PathBuf| if wanted.iter().any(|(file, _)| file == path) { "replace" } else { "remove" };
    let would: Vec<String> = stale.iter().map(|path| format!("{} {}", verb(path), path.display())).collect();
    if !choose::decided(output, args.yes || stale.is_empty(), &would, object.clone()) {
        return Ok(());
    }
    for (path, layer) in wanted.iter().filter(|(path, _)| !same.contains(path)) {
        replace(path, &form::write(layer)).map_err(|error| CliError::file("write", path, &error))?;
    }
    for path in stale.iter().filter(|path| verb(path) == "remove") {
        fs::remove_file(path).map_err(|error| CliError::file("remove", path, &error))?;
    }
    object["acted"] = true.into();
    output.result(object, || {
        format!(
            "The policies of number {number} are in {}: {}.",
            args.dir.display(),
            human::counted(wanted.len() as u64, "file")
        )
    });
    Ok(())
}

fn replace(path: &Path, text: &str) -> io::Result<()> {
    let dir = path.parent().unwrap_or(path);
    fs::create_dir_all(dir)?;
    let mut draft = tempfile::NamedTempFile::new_in(dir)?;
    io::Write::write_all(&mut draft, text.as_bytes())?;
    Ok(draft.persist(path).map(drop)?)
}
