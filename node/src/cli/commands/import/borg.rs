//! `nuthatch import borg`, which reads a Borg 1 repository through `borg list` and `borg export-tar`.

use std::{
    collections::BTreeSet,
    ffi::{OsStr, OsString},
    fs,
    io::{self, BufRead},
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use async_trait::async_trait;
use control::series::without_dates;
use env::Env;
use node_formats::tar_reader::{TarReader, problem_entry};
use node_session::{
    error::{CliError, CommandExit},
    terminal::{json_help, output::CommandOutput},
};
use repo::EntrySource;
use serde::Deserialize;
use tempfile::TempDir;

use super::{
    history,
    history::{HistoryArgs, HistoryImportReport, ImportableHistory, OldSnapshot},
    program,
    program::ProgramArgs,
};

/// An archive with more sources was made from a list of files. Their common parent is recorded instead.
const SOURCES_MAX: usize = 64;
/// The file error for a file that `borg check --repair` has patched.
const BROKEN_FILE_REASON: &str = "Borg has lost some of its data, and exports zeros in its place";
/// The options of `borg create` whose value is no source. The value of another option counts as one, which at worst
/// keeps more archives.
const OPTIONS_WITH_VALUE: &str = "-e --exclude --exclude-from --exclude-if-present --filter --files-cache --comment \
    --timestamp -c --checkpoint-interval --chunker-params -C --compression --lock-wait --umask --remote-path \
    --remote-ratelimit --upload-ratelimit --upload-buffer --rsh";
/// The beginnings of the options that take sources from elsewhere. A pattern can add a root.
const OPTIONS_THAT_HIDE_SOURCES: [&str; 3] = ["--pattern", "--paths-from-", "--content-from-"];

/// Import the archives of a Borg repository.
///
/// Runs Borg 1.2 or 1.4, which must be installed, and stores each archive with its original time, host and paths, oldest
/// first. Its name and comment become the description. The repository is only read, and is not locked: do not run `borg
/// compact` meanwhile. Run the command again to continue an interrupted import or to add new archives.
///
/// Borg finds its repository and passphrase as usual. Set BORG_PASSCOMMAND or BORG_PASSPHRASE, or it asks for the
/// passphrase twice for each archive.
///
/// Borg's export leaves out extended attributes, ACLs and file flags, stores holes as zeros, and cuts times to seconds.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<HistoryImportReport>("\
Examples:
  nuthatch import borg --repo /srv/borg --dry-run
  nuthatch import borg --repo ssh://backup@nas/./web1
  nuthatch import borg --repo /srv/borg --snapshot web1-2026-01-31"))]
pub struct ImportBorgArgs {
    /// The Borg repository. The default is BORG_REPO.
    #[arg(long, short, value_name = "REPOSITORY")]
    repo: Option<OsString>,
    #[command(flatten)]
    program: ProgramArgs,
    #[command(flatten)]
    history: HistoryArgs,
}

/// Runs `import borg`.
pub async fn run(args: ImportBorgArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let scratch = program::scratch_directory()?;
    // Borg writes to its security directory if a repository is new to it, or has changed or moved. With a copy, it
    // still notices a replaced repository.
    if let Some(security) = security_directory().filter(|security| security.is_dir()) {
        copy_security_records(&security, &scratch.path().join("security"))
            .map_err(|error| CliError::file("copy", &security, &error))?;
    }
    history::run(&BorgHistory { args: &args, scratch }, &args.history, output).await
}

/// The directory in which Borg remembers the repositories that it has seen.
fn security_directory() -> Option<PathBuf> {
    let below = |variable: &str, path: &str| Some(PathBuf::from(std::env::var_os(variable)?).join(path));
    below("BORG_SECURITY_DIR", "")
        .or_else(|| below("BORG_CONFIG_DIR", "security"))
        .or_else(|| below("BORG_BASE_DIR", ".config/borg/security"))
        .or_else(|| below("XDG_CONFIG_HOME", "borg/security"))
        .or_else(|| Some(std::env::home_dir()?.join(".config/borg/security")))
}

/// Copies a security directory, which has a few small files for each repository.
fn copy_security_records(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let copy = to.join(entry.file_name());
        let kind = entry.file_type()?;
        if kind.is_dir() {
            copy_security_records(&entry.path(), &copy)?;
        } else if kind.is_file() {
            fs::copy(entry.path(), copy)?;
        }
    }
    Ok(())
}

/// The output of `borg list --json`.
#[derive(Deserialize)]
struct BorgList {
    archives: Vec<BorgArchive>,
}

#[derive(Deserialize)]
struct BorgArchive {
    id: String,
    name: String,
    start: String,
    hostname: String,
    comment: String,
    #[serde(default)]
    command_line: Vec<String>,
}

impl BorgArchive {
    /// The name of its series. Borg does not record the working directory, so each archive of a relative path may
    /// be of another one, and the date in its name may be all that tells them apart.
    fn series(&self) -> String {
        if !self.has_only_absolute_sources() {
            return self.name.clone();
        }
        without_dates(&self.name, self.start.parse().unwrap_or_default())
    }

    /// Whether the command line names all sources of the archive, as absolute paths.
    fn has_only_absolute_sources(&self) -> bool {
        let is_created = self.command_line.iter().any(|word| word == "create");
        let hides_sources = |word: &String| OPTIONS_THAT_HIDE_SOURCES.iter().any(|option| word.starts_with(option));
        if !is_created || self.command_line.iter().any(hides_sources) {
            return false;
        }

        let mut sources = Vec::new();
        let mut after_name = self.command_line.iter().skip_while(|word| !word.contains("::")).skip(1);
        while let Some(word) = after_name.next() {
            if OPTIONS_WITH_VALUE.split(' ').any(|option| option == word) {
                after_name.next();
            } else if word == "-" || !word.starts_with('-') {
                sources.push(word);
            }
        }
        // Borg 1.4 stores only the part of a path after `/./`.
        !sources.is_empty() && sources.iter().all(|source| source.starts_with('/') && !source.contains("/./"))
    }
}

struct BorgHistory<'a> {
    args: &'a ImportBorgArgs,
    scratch: TempDir,
}

impl BorgHistory<'_> {
    fn command(&self, words: &[&str]) -> Command {
        let mut command = self.args.program.command("borg");
        if let Some(repo) = &self.args.repo {
            command.env("BORG_REPO", repo);
        }
        command.env("BORG_SECURITY_DIR", self.scratch.path().join("security"));
        command.env("BORG_CACHE_DIR", self.scratch.path().join("cache"));
        // Borg prints local times without their offset.
        command.env("TZ", "UTC").arg("--bypass-lock").args(words);
        command
    }
}

#[async_trait(?Send)]
impl ImportableHistory for BorgHistory<'_> {
    fn program(&self) -> &'static str {
        "borg"
    }

    fn export_limitations(&self) -> Option<&'static str> {
        Some(
            "Borg's export leaves out extended attributes, ACLs and file flags, stores holes as zeros, and cuts times \
             to seconds.",
        )
    }

    async fn list(&self, env: &Env) -> Result<Vec<OldSnapshot>, CliError> {
        let command = self.command(&["list", "--json", "--format", "{hostname}{comment}{command_line}"]);
        let list: BorgList = program::read_json(env, command).await?;
        let convert = |archive: BorgArchive| -> Result<OldSnapshot, CliError> {
            let taken_at =
                program::parse_time(&archive.start).or_else(|_| program::parse_time(&format!("{}Z", archive.start)))?;
            let series = archive.series();
            Ok(OldSnapshot {
                id: archive.id,
                taken_at,
                host: archive.hostname,
                description: if archive.comment.is_empty() {
                    archive.name.clone()
                } else {
                    format!("{}: {}", archive.name, archive.comment)
                },
                series,
                name: archive.name,
                ..OldSnapshot::default()
            })
        };
        list.archives.into_iter().map(convert).collect()
    }

    async fn open(&self, env: &Env, snapshot: &mut OldSnapshot) -> Result<Box<dyn EntrySource>, CliError> {
        // Borg expands placeholders such as {now} in the name of an archive.
        let archive = format!("::{}", snapshot.name.replace('{', "{{").replace('}', "}}"));
        let items = self.command(&["list", "--format", "{health}/{bpath}{NUL}", &archive]);
        let survey = program::read_output(env, items, survey_archive).await?;
        snapshot.sources = survey.sources.into_iter().collect();
        let export = program::start_export(env, self.command(&["export-tar", &archive, "-"])).await?;
        let broken = survey.broken_files.into_iter().map(|path| problem_entry(path, BROKEN_FILE_REASON.into()));
        Ok(Box::new(TarReader::of_export(export, survey.item_count).starting_with(broken.collect())))
    }
}

/// The facts about an archive that its export does not have, or has too late.
#[derive(Debug, Default)]
struct BorgArchiveSurvey {
    /// Borg does not record its sources, and they determine the series before the export is read.
    sources: BTreeSet<PathBuf>,
    /// Files with lost data.
    broken_files: Vec<PathBuf>,
    /// The number of items, each of which is an entry of the export.
    item_count: u64,
}

/// Reads NUL-separated items of the form `HEALTH/PATH`, and derives the archive's sources: the items that lie below no
/// other item. More than `SOURCES_MAX` sources are replaced by their common parent.
fn survey_archive(items: impl BufRead) -> io::Result<BorgArchiveSurvey> {
    let mut survey = BorgArchiveSurvey::default();
    for item in items.split(0) {
        let item = item?;
        survey.item_count += 1;
        let slash = item.iter().position(|byte| *byte == b'/');
        let (health, path) = item.split_at(slash.ok_or_else(|| io::Error::other("cannot understand Borg's list"))?);
        let path: PathBuf = Path::new(OsStr::from_bytes(path)).components().collect();
        if health == b"broken" {
            survey.broken_files.push(path.clone());
        }
        if path.ancestors().any(|parent| survey.sources.contains(parent)) {
            continue;
        }
        survey.sources.retain(|source| !source.starts_with(&path));
        survey.sources.insert(path.clone());
        if survey.sources.len() > SOURCES_MAX {
            let common = path
                .ancestors()
                .find(|parent| survey.sources.iter().all(|other_source| other_source.starts_with(parent)));
            survey.sources = common.map(Path::to_owned).into_iter().collect();
        }
    }
    Ok(survey)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_of_a_relative_path_keeps_the_date_in_its_series() {
        let series = |arguments: &str| {
            let command = format!("borg create --compression lz4 /old::photos-2019 {arguments}");
            let listed = serde_json::json!({
                "id": "1", "name": "photos-2019", "start": "2020-01-02T12:00:00.000000", "hostname": "desk",
                "comment": "", "command_line": command.split(' ').collect::<Vec<_>>(),
            });
            serde_json::from_value::<BorgArchive>(listed).unwrap().series()
        };
        let relative = [".", "./", "raw", "/etc ../raw --stats", "--stats raw", "-e cache raw /etc", "/2019/./raw"];
        let lists = ["--paths-from-stdin", "--paths-from-command -- /bin/ls", "--patterns-from=/etc/roots /etc"];
        let streams = ["-", "/etc -", "--content-from-command -- /bin/tar -c ."];
        for arguments in relative.iter().chain(&lists).chain(&streams) {
            assert_eq!(series(arguments), "photos-2019", "{arguments}");
        }
        for absolute in ["/photos", "/photos /etc --exclude cache", "--stats -C zstd /photos"] {
            assert_eq!(series(absolute), "photos-*", "{absolute}");
        }
    }

    #[test]
    fn sources_are_the_outermost_items() {
        let found = survey_archive(&b"healthy/etc\0broken/etc/a\0healthy/srv/www\0healthy/srv/www/b\0"[..]).unwrap();
        assert_eq!(Vec::from_iter(found.sources), ["/etc", "/srv/www"].map(PathBuf::from));
        assert_eq!(found.broken_files, [Path::new("/etc/a")]);
        assert_eq!(Vec::from_iter(survey_archive(&b"healthy/.\0healthy/a\0"[..]).unwrap().sources), [Path::new("/")]);
        let files: String = (0..200).map(|number| format!("healthy/srv/{number}\0")).collect();
        assert_eq!(Vec::from_iter(survey_archive(files.as_bytes()).unwrap().sources), [Path::new("/srv")]);
    }
}
