//! `nuthatch import borg`, which reads a Borg 1 repository through `borg list`, `borg debug dump-archive` and
//! `borg export-tar`.

use std::{
    cell::OnceCell,
    ffi::OsString,
    fs, io,
    os::unix::fs::symlink,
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
    borg_items::BorgArchiveSurvey,
    history,
    history::{HistoryArgs, HistoryImportReport, ImportableHistory, OldSnapshot},
    program,
    program::ProgramArgs,
};

/// The time for which a backup to a remote repository may delay the import.
const LOCK_WAIT_SECS: &str = "3600";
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
/// first. Its name and comment become the description. The repository is only read: do not run `borg
/// compact` meanwhile. A remote one is locked while an archive's items are listed. Run the command again to continue an interrupted import or to add new archives.
///
/// Borg finds its repository and passphrase as usual. Set BORG_PASSCOMMAND or BORG_PASSPHRASE, or it asks for the
/// passphrase twice for each archive.
///
/// Borg's export leaves out file flags, stores holes as zeros, and cuts times to seconds.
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
    history::run(&BorgHistory { args: &args, scratch, location: OnceCell::new() }, &args.history, output).await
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
    repository: BorgRepository,
}

#[derive(Deserialize)]
struct BorgRepository {
    /// An absolute path, or a URL.
    location: PathBuf,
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
    /// The repository's location, once it has been listed.
    location: OnceCell<PathBuf>,
}

impl BorgHistory<'_> {
    /// A command that takes no lock.
    fn command(&self, words: &[&str]) -> Command {
        let mut command = self.base_command();
        command.arg("--bypass-lock").args(words);
        command
    }

    fn base_command(&self) -> Command {
        let mut command = self.args.program.command("borg");
        if let Some(repo) = &self.args.repo {
            command.env("BORG_REPO", repo);
        }
        command.env("BORG_SECURITY_DIR", self.scratch.path().join("security"));
        command.env("BORG_CACHE_DIR", self.scratch.path().join("cache"));
        // Borg prints local times without their offset.
        command.env("TZ", "UTC");
        command
    }

    /// The command that prints the items of an archive. Borg insists on a lock for it, so a local repository, which
    /// may be read-only, is reached through a directory of links.
    fn dump_command(&self, archive: &str) -> io::Result<(Command, TempDir)> {
        let mut command = self.base_command();
        command.args(["--lock-wait", LOCK_WAIT_SECS, "debug", "dump-archive", archive, "-"]);
        let scratch = tempfile::tempdir_in(&self.scratch)?;
        if let Some(repository) = self.location.get().filter(|location| location.is_absolute()) {
            let linked = scratch.path().join("repository");
            fs::create_dir(&linked)?;
            for entry in fs::read_dir(repository)? {
                let name = entry?.file_name();
                if !name.as_encoded_bytes().starts_with(b"lock.") {
                    symlink(repository.join(&name), linked.join(&name))?;
                }
            }
            // The list has already shown that this is the repository which Borg knows.
            command.env("BORG_REPO", linked).env("BORG_SECURITY_DIR", scratch.path().join("security"));
            command.env("BORG_UNKNOWN_UNENCRYPTED_REPO_ACCESS_IS_OK", "yes");
        }
        Ok((command, scratch))
    }
}

#[async_trait(?Send)]
impl ImportableHistory for BorgHistory<'_> {
    fn program(&self) -> &'static str {
        "borg"
    }

    fn export_limitations(&self) -> Option<&'static str> {
        Some("Borg's export leaves out file flags, stores holes as zeros, and cuts times to seconds.")
    }

    async fn list(&self, env: &Env) -> Result<Vec<OldSnapshot>, CliError> {
        let command = self.command(&["list", "--json", "--format", "{hostname}{comment}{command_line}"]);
        let list: BorgList = program::read_json(env, command).await?;
        self.location.get_or_init(|| list.repository.location);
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
        let (items, _links) = self
            .dump_command(&archive)
            .map_err(|error| CliError::file("link the repository into", self.scratch.path(), &error))?;
        let survey = program::read_output(env, items, BorgArchiveSurvey::read).await?;
        snapshot.sources = survey.sources.into_iter().collect();
        let export = program::start_export(env, self.command(&["export-tar", &archive, "-"])).await?;
        let broken = survey.broken_files.into_iter().map(|path| problem_entry(path, BROKEN_FILE_REASON.into()));
        Ok(Box::new(
            TarReader::of_export(export, survey.item_count)
                .with_records(survey.records)
                .starting_with(broken.collect()),
        ))
    }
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
}
