//! The restore that a page offers, both as a request and as the equivalent `restore` command.

use std::path::{Path, PathBuf};

use actors::client::{JobLimits, RestoreRequest};
use env::run_blocking;
use repo::{Overwrite, RestoreOptions, Selection};

use super::{Item, State, address, display};
use crate::{
    cli::commands::web::{command::CommandLine, error::PageError, page::Page},
    terminal::human,
};

/// The most folders of one name that are tried, as `NAME`, `NAME-2` and so on.
const NAMES_TRIED_MAX: u32 = 1000;

/// A restore of one entry.
pub(super) struct Plan {
    pub(super) request: RestoreRequest,
    /// The path that the entry will have.
    pub(super) destination: PathBuf,
    pub(super) command: CommandLine,
}

impl Plan {
    /// Plans a restore over the original, or else into a new folder beside it.
    pub(super) async fn new(state: &State, page: &Page, item: &Item, in_place: bool) -> Result<Self, PageError> {
        let (parent, name) = (item.path.parent().unwrap_or(&item.path), item.path.file_name().map(PathBuf::from));
        let mut options = RestoreOptions { data_dirs: state.data_dirs.clone(), ..RestoreOptions::default() };
        let (source, target, destination);
        if in_place {
            let is_folder = display::is_folder(&item.entry);
            // One file is cheap to compare, which finds damage that has left its size and time unchanged.
            options.overwrite = if is_folder { Overwrite::IfChanged } else { Overwrite::Always };
            (source, destination) = (item.path.clone(), item.path.clone());
            target = if is_folder { item.path.clone() } else { parent.to_path_buf() };
        } else {
            // The entry is selected from its parent, so the new folder gets the parent's owner and permissions.
            options.selection = Selection { paths: name.iter().cloned().collect(), ..Selection::default() };
            let time = human::time(item.snapshot.taken_at());
            let day = time.split(' ').next().unwrap_or_default();
            target = unused_path(state, parent, format!("restored-from-{day}")).await?;
            (source, destination) = (parent.to_path_buf(), target.join(name.unwrap_or_default()));
        }
        let mut command =
            page.client_command("restore").arg(address::argument(&item.snapshot.id, &source)).arg(&target);
        for path in &options.selection.paths {
            command = command.option("--path", path);
        }
        if in_place {
            command = command
                .option("--overwrite", if options.overwrite == Overwrite::Always { "always" } else { "if-changed" });
        }
        let snapshot = item.snapshot.clone();
        let request = RestoreRequest { snapshot, path: Some(source), target, options, means: JobLimits::default() };
        Ok(Self { request, destination, command })
    }
}

/// Finds a name that `parent` does not have. If it is taken before the restore starts, the restore refuses.
async fn unused_path(state: &State, parent: &Path, name: String) -> Result<PathBuf, PageError> {
    let (files, parent) = (state.env.files.clone(), parent.to_path_buf());
    let search = move || {
        let numbered = (2..=NAMES_TRIED_MAX).map(|number| format!("{name}-{number}"));
        let names = std::iter::once(name.clone()).chain(numbered);
        names.map(|name| parent.join(name)).find(|path| files.look(path).is_err())
    };
    run_blocking(&*state.env.blocking, search).await.ok_or_else(|| {
        PageError::invalid("this folder holds too many earlier restores").hint("Remove some of them, and try again.")
    })
}
