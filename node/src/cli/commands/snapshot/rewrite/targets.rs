//! The paths and patterns that a rewrite removes, and the guards against mistakes in them.

use std::collections::BTreeSet;

use actors_client::RewritePlan;
use env::Env;
use node_host::{human, text::safe_path};
use node_session::{
    command,
    error::CliError,
    options::{paths, patterns},
};
use protocol::path::{Path, PathBuf, to_host};

/// The files that an error names. The rest are counted.
const NAMED_MAX: usize = 5;

/// The paths and patterns that a rewrite removes.
pub struct RewriteTargets {
    pub paths: Vec<PathBuf>,
    pub patterns: Vec<String>,
}

impl RewriteTargets {
    /// Makes the typed paths absolute, and expands `~/` and `./` in the patterns.
    pub fn parse(typed_paths: &[PathBuf], typed_patterns: &[String]) -> Result<Self, CliError> {
        let mut paths = BTreeSet::new();
        for typed in typed_paths {
            let path = paths::in_snapshot(typed)?;
            if path.parent().is_none() {
                return Err(CliError::usage("removing / would leave nothing of any snapshot")
                    .hint(format!("To give up whole snapshots, use {}.", command!("nuthatch snapshot forget"))));
            }
            paths.insert(path);
        }

        if !typed_patterns.is_empty() && typed_patterns.iter().all(|pattern| pattern.starts_with('!')) {
            return Err(CliError::usage("a pattern that begins with ! only makes an exception to an earlier pattern")
                .hint("Put a --remove-matching without ! before it."));
        }
        let patterns = patterns::expand(typed_patterns, &[Path::new("/")])?;
        Ok(Self { paths: paths.into_iter().collect(), patterns })
    }
}

/// Refuses a path that no snapshot has, and a pattern that matches in none.
pub fn require_known(plan: &RewritePlan) -> Result<(), CliError> {
    let find = command!("nuthatch find");
    if let Some(path) = plan.unknown_paths.first() {
        return Err(CliError::not_found(format!("no listed snapshot has {}", safe_path(path)))
            .hint(format!("Give the path as the snapshots have it. {find} searches them by name.")));
    }
    if let Some(pattern) = plan.unmatched_patterns.first() {
        return Err(CliError::not_found(format!("the pattern {pattern:?} has no effect on any snapshot"))
            .hint(format!("Correct it or leave it out. {find} searches the snapshots by name.")));
    }
    Ok(())
}

/// The removed paths that the next backup would store again.
pub fn undeleted_paths(plan: &RewritePlan, env: &Env) -> Vec<PathBuf> {
    // In a container, a backup by policy reads the host, and a backup of named paths reads the container.
    let exists = |path: &&PathBuf| {
        let host = env.host.outside_container(std::slice::from_ref(*path));
        host.is_some_and(|host| host.stat(path).is_ok()) || to_host(path).symlink_metadata().is_ok()
    };
    plan.in_newest_backup.iter().filter(exists).cloned().collect()
}

/// The error for paths that the next backup would store again.
pub fn still_exist_error(undeleted: &[PathBuf]) -> CliError {
    let names: Vec<String> = undeleted.iter().take(NAMED_MAX).map(safe_path).collect();
    let mut names = names.join(", ");
    if undeleted.len() > NAMED_MAX {
        names += &format!(" and {} more", human::count((undeleted.len() - NAMED_MAX) as u64));
    }
    let (exist, them) = if undeleted.len() == 1 { ("exists", "it") } else { ("exist", "them") };
    CliError::invalid(format!("{names} still {exist}, so the next backup would store {them} again")).hint(format!(
        "Delete {them}, or exclude {them} from all jobs and run each job once. Then run this command again."
    ))
}
