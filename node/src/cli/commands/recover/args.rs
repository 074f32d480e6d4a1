//! The arguments and the help of `recover`.

use control::snapshots::Moment;
use node_session::{
    keys::custody::MachineOwner,
    lookup::choose,
    options::{
        args::DataArgs,
        download::DownloadArgs,
        paths,
        value_parsers::{address_or_url, job_name},
    },
    restore::target::{self, OverwriteMode},
    selection::moment::TypedMoment,
    terminal::json_help,
};
use protocol::{
    job::JobName,
    path::{Path, PathBuf},
};
use repo::{RestoreOptions, RestoreSelection};

use super::{RecoverReport, answers::Answers};

/// Replace a lost machine, using its kit, a recovery key or escrow.
///
/// Without arguments, a terminal asks for the line from the page's "Replace this machine", for a folder and for the
/// fifteen words of the recovery key. On Linux, it offers to put the users' folders where they were, and restores the
/// rest, such as /etc and /var, into that folder. Then it starts the agent. If it is stopped, run it again: it keeps
/// your answers.
///
/// This machine takes over the lost machine's client, with its name, tags and snapshots, and the old keys stop working.
/// You need no token and no admin, only the kit and the address of an orchestrator, which is printed on the kit's page.
///
/// Without the kit, give an admin's recovery token with --token-file. Then type the recovery key, or give the file from
/// `escrow recover` with --kit-file. The machine gets a new recovery kit.
///
/// With --to, the command also restores the machine's last state: each path from the newest snapshot that covered it.
/// Files keep their absolute paths below that directory, and the paths given with --first are restored before the rest.
/// A job that has `wait_for`, or that the policy no longer has, is only listed unless you name it with --with-job.
///
/// After an alarm or a lockout with a time, a terminal asks whether you want the last good state or the newest one.
/// With --yes, give --at last-good or --at now. If nothing has noticed an attack, give --at a time before it.
///
/// Unless you give --yes, the command asks before it takes over the client, and again after it has listed the snapshots
/// that it will restore.
///
/// If it is interrupted or cannot restore everything, run it again. It continues with the same snapshots, compares the
/// files that it has written, and keeps those that were edited since. Until it has finished or you give --abandon, the
/// machine has a health issue and those snapshots do not expire.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<choose::PreviewJson<RecoverReport>>("\
Examples:
  nuthatch recover
  nuthatch recover --orchestrator one.example.org:7300 --to /srv/back
  nuthatch recover --orchestrator one.example.org:7300 --kit-file kit \\
    --to / --overwrite if-changed --exclude /etc --exclude /var \\
    --first /home/ann/thesis --yes
  nuthatch recover --token-file token --to /srv/back
  nuthatch recover --token-file token --to /srv/back --at last-good

If no orchestrator is left: nuthatch restore --kit-file - --from-storage"))]
pub struct RecoverArgs {
    /// The address of an orchestrator. May be given several times.
    #[arg(long = "orchestrator", value_name = "HOST:PORT", value_parser = address_or_url)]
    pub(super) orchestrators: Vec<String>,
    /// Read the recovery kit, or with a token the keys from escrow, from this file instead of the terminal or standard
    /// input.
    #[arg(long, value_name = "FILE", default_value = "-", hide_default_value = true)]
    pub(super) kit_file: std::path::PathBuf,
    /// Use the recovery token in this file, together with a recovery key or keys from escrow.
    #[arg(long, value_name = "FILE")]
    pub(super) token_file: Option<std::path::PathBuf>,
    /// Restore below this directory. It is created if it does not exist. With /, files return to their original
    /// locations, also on Windows.
    #[arg(long, value_name = "DEST")]
    pub(super) to: Option<std::path::PathBuf>,
    /// Restore the machine as it was at this time: 2026-01-31, "2026-01-31 14:30", yesterday, or 3d for three days ago.
    /// `last-good` means the moment before an alarm, and `now` the newest state in spite of one.
    #[arg(long, value_name = "TIME", value_parser = TypedMoment::parse)]
    pub(super) at: Option<TypedMoment>,
    /// Restore this absolute path of the old machine first. May be given several times.
    #[arg(long, value_name = "PATH", value_parser = paths::parser(), requires = "to")]
    pub(super) first: Vec<PathBuf>,
    /// Also restore this job, although it has `wait_for` or is no longer in the policy. May be given several times.
    #[arg(long = "with-job", value_name = "NAME", requires = "to", value_parser = job_name)]
    pub(super) with_jobs: Vec<JobName>,
    /// When to overwrite files that already exist in DEST.
    #[arg(long, value_name = "WHEN", value_enum, ignore_case = true, requires = "to")]
    pub(super) overwrite: Option<OverwriteMode>,
    /// Skip files that match this gitignore pattern. May be given several times.
    #[arg(long, value_name = "PATTERN", requires = "to")]
    pub(super) exclude: Vec<String>,
    /// Restore owners by numeric user and group id instead of by name. A restore that includes /etc/passwd below --to
    /// always does this.
    #[arg(long, requires = "to")]
    pub(super) numeric_owners: bool,
    /// As root, restore into directories whose owner or permissions differ from the snapshot, even where another
    /// user could have swapped them. Use it only if nobody else is working in DEST.
    #[arg(long)]
    pub(super) trust_directories: bool,
    #[command(flatten)]
    pub(super) download: DownloadArgs,
    /// DEST is the root directory of a Linux system that will boot: also put the client's keys into it.
    #[arg(long, requires = "overwrite")]
    pub(super) new_system: bool,
    /// Also create a new recovery kit. Use this if someone else may have the current one.
    #[arg(long)]
    pub(super) new_kit: bool,
    /// The owner of this machine. Default: personal, which uses no escrow key until you consent here. The replacement
    /// of a company machine has no default, and a terminal asks.
    #[arg(long, value_enum, ignore_case = true)]
    pub(super) owner: Option<MachineOwner>,
    /// End an unfinished recovery without restoring the remaining files. This needs no kit, and changes no restored
    /// file.
    #[arg(long, conflicts_with_all = ["to", "at", "token_file", "new_kit", "owner"])]
    pub(super) abandon: bool,
    /// Recover without asking.
    #[arg(long)]
    pub(super) yes: bool,
    /// Whether a terminal has asked for the token and the destination.
    #[arg(skip)]
    pub(super) is_guided: bool,
    /// Whether `setup` runs it, for the server's own folders.
    #[arg(skip)]
    pub(super) is_part_of_setup: bool,
    /// Whether somebody answers the questions of a guided run.
    #[arg(skip)]
    pub(super) may_ask: bool,
    #[arg(skip)]
    pub(super) answers: Answers,
    /// The moment that --at meant when the command started.
    #[arg(skip)]
    pub(super) moment: Option<Moment>,
    #[command(flatten)]
    pub(super) data: DataArgs,
}

impl RecoverArgs {
    /// The arguments of a guided run whose takeover `setup` has previewed.
    pub(super) fn for_setup(data: DataArgs, at: Option<TypedMoment>, may_ask: bool) -> Self {
        Self {
            orchestrators: Vec::new(),
            kit_file: "-".into(),
            token_file: None,
            to: None,
            at,
            first: Vec::new(),
            with_jobs: Vec::new(),
            overwrite: None,
            exclude: Vec::new(),
            numeric_owners: false,
            trust_directories: false,
            download: DownloadArgs::default(),
            new_system: false,
            new_kit: false,
            owner: None,
            abandon: false,
            yes: true,
            is_guided: true,
            is_part_of_setup: true,
            may_ask,
            answers: Answers::default(),
            moment: None,
            data,
        }
    }

    pub(super) fn restore_options(&self, target: &Path) -> RestoreOptions {
        RestoreOptions {
            overwrite: self.overwrite.map(Into::into).unwrap_or_default(),
            selection: RestoreSelection { exclude: self.exclude.clone(), ..RestoreSelection::default() },
            numeric_owners: self.numeric_owners,
            // A guided recovery is on a new installation, whose accounts may have other numbers.
            keeps_local_accounts: self.is_guided && target.parent().is_some(),
            substitute_owners: self.answers.substitute_owners.clone(),
            data_dirs: target::data_dirs(&self.data),
            trust_directories: self.trust_directories,
            lets_all_enter_target: true,
            ..RestoreOptions::default()
        }
    }
}
