//! Compares the users' folders in the backup with those of this machine, by a dry run that reads the existing files.
//!
//! Invariant: a file that differs is overwritten only if an earlier run has left it unfinished, or if it is a copy of a
//! template from which the system fills new homes.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, PoisonError},
};

use actors_client::{Client, ResourceLimits, RestoreRequest, SnapshotReader as _, snapshots::StateLayer};
use env::{
    Env, Files,
    files::{Kind, Metadata, UNFINISHED_FILE_MODE},
};
use node_host::text_file;
use node_session::terminal::{
    output::CommandOutput,
    progress::{ProgressLabel, run_with_progress},
};
use protocol::{
    path::{Path, PathBuf, to_host},
    time::UnixMillis,
};
use repo::{
    CancellationToken, OverwritePolicy, RepoError, RestoreAction, RestoreListener, RestoreOptions, RestoreSelection,
    RoleDirectory, RunProgress,
};

/// The size limit for a template, which is read whole.
const TEMPLATE_BYTES_MAX: u64 = 1 << 20;

/// The things on this machine that are in the way of the backup's.
#[derive(Default)]
pub struct Survey {
    /// The untouched copies of templates.
    pub templates: BTreeSet<PathBuf>,
    /// Everything else that differs.
    pub differing: BTreeSet<PathBuf>,
    /// The directories of Nuthatch itself, such as a storage, to which the restore would write.
    pub role_directories: BTreeSet<PathBuf>,
    /// The bytes that the restore would write.
    pub bytes: u64,
    /// The start of the first run that has written.
    first_run: Option<UnixMillis>,
}

/// The findings of a dry run's listener.
#[derive(Default)]
struct Changes {
    replaced: Vec<PathBuf>,
    /// The existing directories in which something changes.
    directories: BTreeSet<PathBuf>,
    last_parent: PathBuf,
}

impl Changes {
    fn record(&mut self, files: &dyn Files, action: RestoreAction, path: &Path) {
        if action == RestoreAction::Replaced {
            self.replaced.push(path.into());
        }
        let Some(parent) = path.parent().filter(|parent| *parent != &*self.last_parent) else { return };
        self.last_parent = parent.into();
        if files.stat(parent).is_ok() {
            self.directories.extend(parent.ancestors().map(Path::to_path_buf));
        }
    }
}

impl Survey {
    pub fn new(first_run: Option<UnixMillis>) -> Self {
        Self { first_run, ..Self::default() }
    }

    /// Adds the findings for a layer's paths below the directory `start`.
    pub async fn add(
        &mut self,
        (env, client): (&Env, &mut Client),
        (layer, start): (&StateLayer, &Path),
        options: &RestoreOptions,
        output: CommandOutput,
    ) -> Result<(), RepoError> {
        let changes = Arc::new(Mutex::new(Changes::default()));
        let recorded = changes.clone();
        let files = env.files.clone();
        let listener = RestoreListener::new(move |action, path| {
            recorded.lock().unwrap_or_else(PoisonError::into_inner).record(&*files, action, path);
        });
        let options = RestoreOptions {
            // Ransomware and some programs keep the size and the time of a file that they change.
            overwrite: OverwritePolicy::Always,
            selection: RestoreSelection { region: Some(layer.region.clone()), ..RestoreSelection::default() },
            // A directory that the guard refuses may be open to the restore, once its owner has an account.
            trust_directories: true,
            dry_run: Some(listener),
            ..options.clone()
        };
        let request = RestoreRequest {
            snapshot: layer.record.clone(),
            path: Some(start.into()),
            target: start.into(),
            options,
            limits: ResourceLimits::default(),
        };
        let progress = Arc::new(RunProgress::default());
        let label = ProgressLabel { verb: "comparing", transfer_verb: "fetched", bytes_total: None };
        let dry_run = client.restore(request, progress.clone(), CancellationToken::new());
        let outcome = run_with_progress(output, env.clock.clone(), label, &progress, dry_run).await?;
        if outcome.has_damage {
            return Err(RepoError::invalid("its snapshot is damaged, so it cannot be compared"));
        }
        self.bytes += outcome.bytes;

        let changes = std::mem::take(&mut *changes.lock().unwrap_or_else(PoisonError::into_inner));
        for path in changes.replaced {
            let existing = env.files.stat(&path).ok().filter(|existing| existing.kind == Kind::File);
            match existing {
                Some(existing) if self.is_unfinished(client, layer, &path, &existing).await => {}
                Some(_) if is_template(&path) => _ = self.templates.insert(path),
                _ => _ = self.differing.insert(path),
            }
        }
        // A link in place of a directory, and a full directory in place of a file, are reported as problems.
        for path in outcome.problems.listed.iter().map(|problem| PathBuf::from(&problem.path)) {
            let is_in_the_way = env.files.stat(&path).is_ok();
            if is_in_the_way && path != start {
                self.differing.insert(path);
            }
        }
        let is_of_role = |path: &PathBuf| {
            env.files.directory(path).is_ok_and(|directory| RoleDirectory::recognize(&*directory, None).is_some())
        };
        self.role_directories.extend(changes.directories.into_iter().filter(is_of_role));
        Ok(())
    }

    /// Whether a file is from a restore that was stopped, or that a power failure has cut.
    async fn is_unfinished(&self, client: &mut Client, layer: &StateLayer, path: &Path, existing: &Metadata) -> bool {
        if existing.mode == UNFINISHED_FILE_MODE {
            return true;
        }
        let changed_secs = u64::try_from(existing.ctime.secs).unwrap_or(0);
        if self.first_run.is_none_or(|first_run| changed_secs < first_run.0 / 1000) {
            return false;
        }
        // A restore gives a file the snapshot's time, whereas an edit sets the current one.
        matches!(client.file_at(&layer.record, path).await, Ok(Some(entry)) if entry.attributes.mtime == existing.mtime)
    }
}

/// Whether a file in a home has the content that the system gives to a new account.
pub fn is_template(path: &Path) -> bool {
    let templates = if let Ok(in_home) = path.strip_prefix("/root") {
        // Debian and Ubuntu fill root's home from there.
        let of_root = PathBuf::from(format!("/usr/share/base-files/dot{}", in_home.display()));
        vec![Path::new("/etc/skel").join(in_home), of_root]
    } else if let Ok(in_homes) = path.strip_prefix("/home") {
        vec![Path::new("/etc/skel").join(in_homes.iter().skip(1).collect::<PathBuf>())]
    } else {
        Vec::new()
    };
    let read = |path: &Path| text_file::read_bytes(&to_host(path), TEMPLATE_BYTES_MAX).ok();
    let mut contents = templates.iter().filter_map(|template| read(template));
    contents.any(|template| read(path).is_some_and(|content| content == template))
}
