//! The offer of a guided `recover` to put the users' folders where they were.
//!
//! They are restored straight to their places, which may be on other disks than the new folder. That folder gets the
//! rest: the old system, and the backup's version of each file that stays as this machine has it.
//!
//! Invariant: every run compares anew, so a file that was edited between two runs stays too.

mod folders;
mod survey;
#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests;
pub mod unplaced;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};

use actors_client::{Client, SnapshotReader as _, snapshots::StateLayer};
use control::snapshots::Moment;
use env::{
    Env, Files,
    files::{Directory, Name},
};
use node_host::{
    human,
    text::{escape_controls, safe_path},
};
use node_session::{
    error::CliError,
    terminal::{input, output::CommandOutput},
};
use protocol::{
    ids::SnapshotId,
    path::{Path, PathBuf},
    time::UnixMillis,
};
use repo::{PathRegion, RepoErrorKind, RestoreOptions, SET_ASIDE_SUFFIX};

pub use self::folders::users_folders;
use self::survey::Survey;
use super::{RecoverArgs, plan::paths_text, resume::RecoveryProgress};

/// The paths that are restored to where they were.
#[derive(Debug, PartialEq, Eq)]
pub struct Placement {
    pub parts: Vec<PlacedPart>,
    /// The time at which the comparison began. A file that changes later is kept.
    pub compared_at: UnixMillis,
    /// The files that differ, and are renamed before the restore.
    to_set_aside: BTreeSet<PathBuf>,
    /// The untouched defaults of new accounts, which are deleted before the restore.
    templates: BTreeSet<PathBuf>,
    /// The result of the comparison, as the user has seen it.
    preview: String,
}

/// One snapshot's paths in one folder.
#[derive(Debug, PartialEq, Eq)]
pub struct PlacedPart {
    pub snapshot: SnapshotId,
    /// The folder, or the parent of a source that is a single file.
    pub start: PathBuf,
    pub region: PathRegion,
}

/// The facts of the run that makes the offer.
pub struct Offer<'a> {
    pub layers: &'a [StateLayer],
    pub folders: &'a [PathBuf],
    /// The new folder.
    pub target: &'a Path,
    pub moment: Moment,
    /// Whether an earlier run has begun to restore.
    pub has_written: bool,
    /// The result of this run's previous comparison, which is not shown again.
    pub previous: Option<&'a Placement>,
}

impl Offer<'_> {
    /// Compares, shows the result and asks what is not answered yet. Returns `None` if nothing is put in place.
    pub async fn make(
        &self,
        env: &Env,
        client: &mut Client,
        args: &mut RecoverArgs,
        output: CommandOutput,
    ) -> Result<Option<Placement>, CliError> {
        if args.answers.is_in_place == Some(false) {
            return Ok(None);
        }
        let options = args.restore_options(self.target);
        let (mut placement, mut survey) = self.compare(env, client, &options, output).await?;
        if placement.parts.is_empty() {
            return Ok(None);
        }
        let differing = std::mem::take(&mut survey.differing).into_iter();
        let is_of_role = |path: &PathBuf| survey.role_directories.iter().any(|directory| path.starts_with(directory));
        let differing: BTreeSet<PathBuf> = differing.filter(|path| !is_of_role(path)).collect();
        placement.preview = self.preview(&placement, &survey, &differing);
        if self.previous.is_none_or(|previous| previous.preview != placement.preview) {
            output.note_verbatim(&placement.preview);
        }

        if args.answers.is_in_place.is_none() {
            let question = "Put these folders back where they were?";
            args.answers.is_in_place = Some(!args.may_ask || input::confirm_or_stop(question).await?);
            args.answers.save(env);
        }
        if args.answers.is_in_place == Some(false) {
            return Ok(None);
        }

        let is_replaced = !differing.is_empty() && self.replaces_differing(env, args).await?;
        let differing = differing.iter().flat_map(|path| with_database_files(path));
        let mut left = survey.role_directories;
        placement.templates = survey.templates;
        if is_replaced {
            placement.to_set_aside = differing.collect();
        } else {
            left.extend(differing);
        }
        let left = PathRegion::of(left);
        for part in &mut placement.parts {
            part.region = part.region.minus(&left);
        }
        placement.parts.retain(|part| !part.region.is_empty());
        Ok(Some(placement))
    }

    /// An earlier state is wanted because the later files are bad, and a disk that was kept may still have those.
    async fn replaces_differing(&self, env: &Env, args: &mut RecoverArgs) -> Result<bool, CliError> {
        if self.moment == Moment::Now || self.has_written {
            return Ok(false);
        }
        if args.answers.replaces_differing.is_none() && args.may_ask {
            let question = format!(
                "If this disk was in the old machine, the files that differ may be an attacker's. They can be renamed to \
                 NAME{SET_ASIDE_SUFFIX} instead. Replace them with the backup's versions?"
            );
            args.answers.replaces_differing = Some(input::confirm_or_stop(&question).await?);
            args.answers.save(env);
        }
        Ok(args.answers.replaces_differing == Some(true))
    }

    async fn compare(
        &self,
        env: &Env,
        client: &mut Client,
        options: &RestoreOptions,
        output: CommandOutput,
    ) -> Result<(Placement, Survey), CliError> {
        let mut placement = Placement {
            parts: Vec::new(),
            compared_at: env.clock.now(),
            to_set_aside: BTreeSet::new(),
            templates: BTreeSet::new(),
            preview: String::new(),
        };
        let mut survey = Survey::new(RecoveryProgress::load(env, safe_path(self.target)).await.began);
        let refuse = |folder: &Path, reason: &str| {
            if self.previous.is_none_or(|previous| previous.parts.iter().any(|part| part.region.overlaps(folder))) {
                output.note_verbatim(&format!("{} cannot be put back: {}", safe_path(folder), escape_controls(reason)));
            }
        };
        for folder in self.folders {
            if folders::leads_into_system(folder) {
                refuse(folder, "a link leads from there into this machine's system");
                continue;
            }
            for layer in self.layers.iter().filter(|layer| layer.region.overlaps(folder)) {
                let Some(start) = start_directory(client, layer, folder).await? else { continue };
                let region = layer.region.intersection(&PathRegion::of([folder.clone()]));
                let part = StateLayer { region: Arc::new(region.clone()), ..layer.clone() };
                match Box::pin(survey.add((env, client), (&part, &start), options, output)).await {
                    Ok(()) => placement.parts.push(PlacedPart { snapshot: layer.record.id, start, region }),
                    Err(error) if error.kind == RepoErrorKind::Invalid => refuse(folder, &error.full_message()),
                    // The restore to the new folder reports the damage.
                    Err(error) if matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::NotFound) => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Ok((placement, survey))
    }

    fn preview(&self, placement: &Placement, survey: &Survey, differing: &BTreeSet<PathBuf>) -> String {
        let target = safe_path(self.target);
        let listed = |paths: &BTreeSet<PathBuf>| paths_text(paths.iter().map(PathBuf::as_path));
        let counted = |paths: &BTreeSet<PathBuf>| human::counted(paths.len() as u64, "file");
        let is_placed = |folder: &&PathBuf| placement.parts.iter().any(|part| part.region.overlaps(folder));
        let folders = paths_text(self.folders.iter().filter(is_placed).map(PathBuf::as_path));

        let mut lines =
            vec![format!("The users' folders are {folders}, with {} to write.", human::bytes(survey.bytes))];
        if !survey.templates.is_empty() {
            let templates = &survey.templates;
            lines.push(format!("  - Replaced, as untouched defaults of a new account: {}", listed(templates)));
        }
        if !differing.is_empty() {
            lines.push(format!(
                "  - Kept, with the backup's version below {target}: {} made or edited here ({})",
                counted(differing),
                listed(differing)
            ));
        }
        if !survey.role_directories.is_empty() {
            lines.push(format!("  - Left alone, because Nuthatch uses it: {}", listed(&survey.role_directories)));
        }
        if lines.len() == 1 {
            lines.push("  - No file of this machine is in the way.".into());
        }
        lines.push(format!("  - Anything else, such as /etc, /var and /usr, goes only to {target}."));
        lines.join("\n")
    }
}

/// A path with the other files of its database, in case it is of one. SQLite would apply the journal of one version of a
/// database to the other.
fn with_database_files(path: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let database = name.rsplit_once('-').map(|(database, _)| path.with_file_name(database));
    let database = database.filter(|database| repo::journal_paths_of(database).iter().any(|journal| journal == path));
    let database = database.unwrap_or_else(|| path.into());
    repo::journal_paths_of(&database).into_iter().chain([database])
}

/// The directory at which the restore of a folder starts. `None` if the snapshot lacks the folder, or if it is the file
/// of a stream, which never had a place.
async fn start_directory(client: &mut Client, layer: &StateLayer, folder: &Path) -> Result<Option<PathBuf>, CliError> {
    match client.file_at(&layer.record, folder).await {
        Ok(None) => Ok(Some(folder.into())),
        Ok(Some(_)) => Ok(folder.parent().filter(|parent| parent.parent().is_some()).map(Path::to_path_buf)),
        Err(error) if matches!(error.kind, RepoErrorKind::NotFound | RepoErrorKind::Corrupt) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

impl Placement {
    /// The files that will be renamed, by disk. Each group comes with an unused path on its disk.
    pub fn set_aside_by_disk(&self, files: &dyn Files) -> Vec<(PathBuf, PathRegion)> {
        let mut disks: BTreeMap<u64, Vec<PathBuf>> = BTreeMap::new();
        for path in &self.to_set_aside {
            if let Ok(existing) = files.stat(path) {
                disks.entry(existing.device).or_default().push(path.clone());
            }
        }
        disks.into_values().map(|paths| (paths[0].with_file_name(SET_ASIDE_SUFFIX), PathRegion::of(paths))).collect()
    }

    /// Deletes or renames the files that make way for the backup's versions.
    pub fn set_aside(&self, files: &dyn Files, output: CommandOutput) -> Result<(), CliError> {
        for path in self.templates.iter().filter(|path| survey::is_template(path)) {
            let Some(part) = self.parts.iter().find(|part| path.starts_with(&part.start)) else { continue };
            // The restore keeps a template that stays, and says where the backup's version is.
            let _ = open_parent(files, &part.start, path).and_then(|parent| parent.remove(Name::last_of(path)?));
        }

        let mut renamed = 0;
        for path in &self.to_set_aside {
            let Some(part) = self.parts.iter().find(|part| path.starts_with(&part.start)) else { continue };
            match rename_aside(files, &part.start, path) {
                Ok(()) => renamed += 1,
                // Most files have no journal.
                Err(error)
                    if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidFilename)
                        && files.stat(path).is_err() => {}
                Err(error) => {
                    return Err(CliError::internal(format!("cannot rename {}: {error}", safe_path(path)))
                        .hint("Move it elsewhere, and run the same command again."));
                }
            }
        }
        if renamed > 0 {
            output.note(&format!(
                "Renamed {} to NAME{SET_ASIDE_SUFFIX}. Backups leave those out.",
                human::counted(renamed, "file")
            ));
        }
        Ok(())
    }
}

/// Follows no link that a user may have placed since the comparison.
fn open_parent(files: &dyn Files, start: &Path, path: &Path) -> io::Result<Arc<dyn Directory>> {
    let mut directory = repo::open_trusted_directory(files, start)?;
    for name in path.parent().unwrap_or(start).iter().skip(start.iter().count()) {
        directory = directory.directory(Name::new(name)?)?;
    }
    Ok(directory)
}

fn rename_aside(files: &dyn Files, start: &Path, path: &Path) -> io::Result<()> {
    let directory = open_parent(files, start, path)?;
    let name = Name::last_of(path)?;
    // An earlier recovery may have set the same file aside.
    for number in 1_u32.. {
        let mut new_name = name.as_os().to_os_string();
        new_name.push(if number == 1 { SET_ASIDE_SUFFIX.to_owned() } else { format!(".{number}{SET_ASIDE_SUFFIX}") });
        match directory.rename_new(name, Name::new(&new_name)?) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            renamed => return renamed,
        }
    }
    Err(io::ErrorKind::AlreadyExists.into())
}
