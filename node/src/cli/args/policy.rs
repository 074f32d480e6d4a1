//! What can be asked about policies.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use control::policy::Change;

use super::HomeArgs;
use crate::cli::value_parsers::{keyword, label, reason};
use crate::settings::units::{size, switch};

/// Commands about policies.
#[derive(Debug, Subcommand)]
#[allow(missing_docs, reason = "what has arguments is explained there")]
pub enum PolicyCommand {
    Set(PolicySet),
    Get(PolicyGet),
    Edit(PolicyEdit),
    /// List the policies.
    #[command(after_long_help = "\
Example:
  nuthatch policy list

JSON: number, policies: [who, settings: [text]]")]
    List(HomeArgs),
    /// List what a policy can say.
    #[command(after_long_help = "\
Example:
  nuthatch policy fields

JSON: fields: [name, list, for_paths, default: [text], about]")]
    Fields,
    Explain(PolicyExplain),
    Test(PolicyTest),
    /// List who changed the policies, and when.
    #[command(after_long_help = "\
Example:
  nuthatch policy history

The last 256 changes are kept; after `cluster rebuild` the history begins
again.

JSON: changes: [number, at_ms, by, message]")]
    History(HomeArgs),
    Diff(PolicyDiff),
    Rollback(PolicyRollback),
    Apply(PolicyApply),
    Export(PolicyExport),
}

/// How a change is made.
#[derive(Debug, Args)]
pub struct AmendArgs {
    /// Why, for the history.
    #[arg(long, short, value_parser = reason)]
    pub message: Option<String>,
    /// Only show what would change.
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub home: HomeArgs,
}

/// Change a policy.
///
/// Policies count in this order: cluster, domain, tags by their names, client; then what
/// they say of paths. The most specific value wins, and lists add up. Connected machines
/// follow within seconds. It takes a majority of the orchestrators.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  nuthatch policy set tag:laptop --preset laptop
  nuthatch policy set cluster schedule=02:00 'exclude+=*.iso'
  nuthatch policy set tag:web sources=/etc sources=/srv before+=dump
  nuthatch policy set client:ada --path /home/ada/Videos largest_file=1GB
  nuthatch policy set cluster least_version=0.1.0 --fixed
  nuthatch policy set tag:web --unset before

Of a list, FIELD+=ITEM adds, FIELD-=ITEM takes out, and FIELD=ITEM replaces
all that less specific layers say. `nuthatch policy fields` lists the fields.

JSON: acted, number, changes: [who, removed: [text], added: [text]], clients")]
pub struct PolicySet {
    /// cluster, domain:NAME, tag:NAME or client:NAME.
    #[arg(value_name = "WHO")]
    pub who: String,
    /// What it is to say.
    #[arg(value_name = "FIELD=VALUE", value_parser = Change::parse, required_unless_present_any = ["unset", "preset", "clear"])]
    pub changes: Vec<Change>,
    /// Say it of this path, and what is below it.
    #[arg(long, value_name = "PATH", conflicts_with = "preset")]
    pub path: Option<String>,
    /// Have it say nothing of a field.
    #[arg(long, value_name = "FIELD")]
    pub unset: Vec<String>,
    /// First have it say nothing at all.
    #[arg(long)]
    pub clear: bool,
    /// First have it say what a ready-made policy does.
    #[arg(long, value_parser = keyword(["laptop", "server", "database", "retention"]), ignore_case = true)]
    pub preset: Option<String>,
    /// More specific layers cannot undo these settings; --fixed=false lets them again.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    #[arg(value_parser = switch)]
    pub fixed: Option<bool>,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub amend: AmendArgs,
}

/// Print one policy, in TOML.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  nuthatch policy get tag:laptop

JSON: who, number, toml, settings: [text]")]
pub struct PolicyGet {
    /// cluster, domain:NAME, tag:NAME or client:NAME.
    #[arg(value_name = "WHO")]
    pub who: String,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub home: HomeArgs,
}

/// Change one policy in an editor: $VISUAL, $EDITOR or vi.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  nuthatch policy edit tag:laptop

JSON: as `policy set`")]
pub struct PolicyEdit {
    /// cluster, domain:NAME, tag:NAME or client:NAME.
    #[arg(value_name = "WHO")]
    pub who: String,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub amend: AmendArgs,
}

/// Show what holds for a machine, and which layer says so.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  nuthatch policy explain ada
  nuthatch policy explain ada:/home/ada/Videos

JSON: name, number, layers: [who], paths, fields: {FIELD: [value, from,
fixed]}, unheeded: [field, from, fixed_by]")]
pub struct PolicyExplain {
    /// The machine's name, or the first digits of its id; and perhaps an absolute path on it.
    #[arg(value_name = "CLIENT[:PATH]")]
    pub client: String,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub home: HomeArgs,
}

/// Say whether a machine backs up a path, and by which rule.
///
/// By its policy alone: what lies on the machine, as a .nuthatchignore does, is not known here.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  nuthatch policy test ada /home/ada/big.iso --size 5GB
  nuthatch policy test ada /home/ada/.cache/

JSON: included, rule, from")]
pub struct PolicyTest {
    /// The machine's name, or the first digits of its id.
    pub client: String,
    /// An absolute path; with a slash at its end, a directory.
    pub path: String,
    /// How long the file is.
    #[arg(long, value_parser = size)]
    pub size: Option<u64>,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub home: HomeArgs,
}

/// Show what differs between two states of the policies.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  nuthatch policy diff
  nuthatch policy diff 3 7

JSON: from, to, changes: [who, removed: [text], added: [text]]")]
pub struct PolicyDiff {
    /// A number of `policy history`; 0 is before the first. Default: that before the last change.
    pub from: Option<u64>,
    /// Another. Default: that in force.
    pub to: Option<u64>,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub home: HomeArgs,
}

/// Have the policies be what they were. It is a change like any other, and can be undone so.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  nuthatch policy rollback 3 --dry-run

JSON: as `policy set`")]
pub struct PolicyRollback {
    /// A number of `policy history`; 0 is before the first.
    pub number: u64,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub amend: AmendArgs,
}

/// Have the policies be those of a directory, all in one change.
///
/// It has cluster.toml, domain/NAME.toml, tag/NAME.toml and client/NAME.toml, as `policy
/// export` writes them. A policy without a file is removed, but only with --yes.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  nuthatch policy apply policies --dry-run

JSON: as `policy set`")]
pub struct PolicyApply {
    /// The directory.
    pub dir: PathBuf,
    /// Also if that removes policies.
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub amend: AmendArgs,
}

/// Write the policies to a directory, a file for each.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  nuthatch policy export policies

JSON: acted, number, files: [path]; without --yes perhaps: would")]
pub struct PolicyExport {
    /// The directory.
    pub dir: PathBuf,
    /// Also if that replaces or removes files of policies there.
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub home: HomeArgs,
}

/// Change the tags of a machine, and so which policies select it.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  nuthatch client tag ada --add sales --remove support

JSON: as `policy set`: tags are a field of the machine's own policy")]
pub struct ClientTag {
    /// Its name, or the first digits of its id.
    pub client: String,
    /// A tag that it is to have.
    #[arg(long, value_name = "TAG", value_parser = label, required_unless_present = "remove")]
    pub add: Vec<String>,
    /// One that it is not to have.
    #[arg(long, value_name = "TAG", value_parser = label)]
    pub remove: Vec<String>,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub amend: AmendArgs,
}
