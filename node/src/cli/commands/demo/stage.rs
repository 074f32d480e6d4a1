//! The demo's working directory and child processes.

use std::{
    fs, io,
    net::SocketAddr,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use actors_operator::Candidate;
use env::Disk as _;
use node_host::DataDir;
use node_session::{
    child::{Process, address},
    error::CliError,
    terminal::output::say,
};
use protocol::record::{Storage, StorageCredential};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    Args,
    storage::{StorageAccess, random, storage},
};

/// Orchestrators: the fewest that survive the loss of one.
const ORCHESTRATORS: [&str; 3] = ["a", "b", "c"];
/// The bucket of the demo's storage.
const BUCKET: &str = "demo";

/// The demo's directory and processes.
pub struct Stage {
    work: PathBuf,
    /// Whether the demo created the directory. If not, cleanup only empties it.
    made: bool,
    disk: DataDir,
    keep: bool,
    orchestrators: Vec<Orchestrator>,
    storage: Option<Process>,
    agents: Vec<Process>,
    /// The S3 that is used instead of a storage of the demo's own.
    elsewhere: Option<StorageAccess>,
    /// Whether something was stored there.
    stored: bool,
}

struct Orchestrator {
    process: Process,
    address: SocketAddr,
    lost: bool,
}

/// The cluster that `--keep` leaves running.
#[derive(Serialize, JsonSchema)]
pub struct Kept {
    work_dir: PathBuf,
    home: PathBuf,
    data_dir: PathBuf,
    restored: PathBuf,
    /// The directory or address of the stored objects.
    objects: String,
    pids: Vec<u32>,
}

impl Kept {
    /// Explains how to use the cluster and how to stop it.
    pub fn text(&self) -> String {
        let home = self.home.display();
        let data = self.data_dir.display();
        let work = self.work_dir.display();
        let pids: Vec<String> = self.pids.iter().map(u32::to_string).collect();
        let exe = std::env::current_exe().map_or_else(|_| "nuthatch".into(), |exe| exe.display().to_string());
        [
            format!("The cluster is still running in {work}, and the killed orchestrator has been restarted. Try:"),
            format!("  {exe} cluster status --home {home}"),
            format!("  {exe} client list --home {home}"),
            format!("  {exe} snapshot list --data-dir {data}"),
            format!("  {exe} restore latest DEST --data-dir {data}"),
            "The passphrase of its root key is `demo`.".into(),
            format!(
                "The restored files are in {}, and the stored objects in {}.",
                self.restored.display(),
                self.objects
            ),
            format!("To stop the cluster and remove it:\n  kill {}; rm -rf {work}", pids.join(" ")),
        ]
        .join("\n")
    }
}

impl Stage {
    /// Makes the directory.
    pub async fn open(args: &Args) -> Result<Self, CliError> {
        let elsewhere = StorageAccess::named(&args.storage).await?;
        let (work, made) = match &args.work_dir {
            Some(path) => given(path)?,
            None => {
                let made = tempfile::Builder::new().prefix("nuthatch-demo-").tempdir();
                let made = made.map_err(|error| CliError::file("work in", &std::env::temp_dir(), &error))?;
                (made.keep(), true)
            }
        };
        let work = fs::canonicalize(&work).map_err(|error| CliError::file("find", &work, &error))?;
        if work.to_str().is_none() {
            return Err(CliError::usage(format!(
                "the name of {} is not UTF-8: choose another with --work-dir",
                work.display()
            )));
        }
        let disk = DataDir::open(&work).map_err(|error| CliError::file("work in", &work, &error))?;
        Ok(Self {
            work,
            made,
            disk,
            keep: args.keep,
            orchestrators: Vec::new(),
            storage: None,
            agents: Vec::new(),
            elsewhere,
            stored: false,
        })
    }

    /// A place in the demo's directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.work.join(name)
    }

    /// Starts the orchestrators.
    pub async fn start_orchestrators(&mut self) -> Result<Vec<Candidate>, CliError> {
        let mut candidates = Vec::new();
        for name in ORCHESTRATORS {
            let file = format!("orchestrator-{name}");
            let config = |listen: &str| {
                format!("data_dir = {}\nroles = [\"orchestrator\"]\nlisten = \"{listen}\"\n", quoted(&self.path(&file)))
            };
            let path = self.write(&format!("{file}.toml"), &config("127.0.0.1:0"))?;
            let (process, [listens, code]) = Process::start(name, &path, self.keep, ["listening on ", "code "]).await?;
            let code = code.parse().map_err(|error| CliError::internal(format!("orchestrator {name}: {error}")))?;
            // Pin the port, so that a restart keeps the address.
            self.write(&format!("{file}.toml"), &config(&listens))?;
            candidates.push(Candidate { name: name.into(), address: listens.clone(), code });
            self.orchestrators.push(Orchestrator { process, address: address(&listens)?, lost: false });
        }
        Ok(candidates)
    }

    /// The S3 that is used instead of a storage of the demo's own, if one is.
    pub fn elsewhere(&self) -> Option<&Storage> {
        self.elsewhere.as_ref().map(|access| &access.storage)
    }

    /// Records that the storage needs cleaning up.
    pub fn stores(&mut self) {
        self.stored = true;
    }

    /// Starts the storage, if it is not elsewhere.
    pub async fn start_storage(&mut self) -> Result<StorageAccess, CliError> {
        if let Some(elsewhere) = &self.elsewhere {
            return Ok(elsewhere.clone());
        }
        let credential = StorageCredential::new(random(20), random(40));
        let access = self.write("access-key", &credential.access_key)?;
        let secret = self.write("secret-key", &credential.secret_key)?;
        let config = |listen: &str| {
            format!(
                "data_dir = {}\nroles = [\"storage\"]\n[storage]\nlisten = \"{listen}\"\nbucket = \"{BUCKET}\"\naccess_key_file = {}\nsecret_key_file = {}\n",
                quoted(&self.path("storage")),
                quoted(&access),
                quoted(&secret),
            )
        };
        let path = self.write("storage.toml", &config("127.0.0.1:0"))?;
        let (process, [endpoint]) = Process::start("storage", &path, self.keep, ["serving "]).await?;
        // Pin the port, so that a restart keeps the address.
        self.write("storage.toml", &config(endpoint.trim_start_matches("http://")))?;
        self.storage = Some(process);
        Ok(StorageAccess { storage: storage(endpoint, BUCKET, "repository".into()), credential })
    }

    /// Starts the agent of the client that is enrolled in `data_dir`.
    pub async fn start_agent(&mut self, name: &str, data_dir: &Path) -> Result<(), CliError> {
        let config = format!("data_dir = {}\nroles = [\"client\"]\n", quoted(data_dir));
        let path = self.write(&format!("agent-{name}.toml"), &config)?;
        self.agents.push(Process::start(name, &path, self.keep, ["client "]).await?.0);
        Ok(())
    }

    /// Kills the orchestrator of this name, as a power cut would. Returns its name
    /// and address; None if there is none, or it is gone already.
    pub fn kill_orchestrator(&mut self, name: &str) -> Result<Option<(String, SocketAddr)>, CliError> {
        let Some(orchestrator) =
            self.orchestrators.iter_mut().find(|orchestrator| orchestrator.process.name == name && !orchestrator.lost)
        else {
            return Ok(None);
        };
        orchestrator.process.kill()?;
        orchestrator.lost = true;
        Ok(Some((orchestrator.process.name.clone(), orchestrator.address)))
    }

    /// Stops and removes everything. With `keep`, restarts the killed orchestrator and describes the cluster instead.
    pub async fn end(mut self, keep: bool) -> Result<Option<Kept>, CliError> {
        if keep {
            return self.leave().await.map(Some);
        }
        let orchestrators = self.orchestrators.iter_mut().map(|orchestrator| &mut orchestrator.process);
        for process in self.agents.iter_mut().chain(orchestrators).chain(&mut self.storage) {
            process.end().await;
        }
        if self.stored
            && let Some(elsewhere) = &self.elsewhere
            && let Err(trouble) = elsewhere.clear().await
        {
            say(&format!("Note: {trouble}"));
        }
        let removed = remove(&self.work, self.made);
        removed.map_err(|error| {
            CliError::file("remove", &self.work, &error)
                .hint("Nothing uses it any more, so you can remove it yourself.")
        })?;
        Ok(None)
    }

    /// Restarts the killed orchestrator, and describes the cluster that stays running.
    async fn leave(&mut self) -> Result<Kept, CliError> {
        for orchestrator in self.orchestrators.iter_mut().filter(|orchestrator| orchestrator.lost) {
            orchestrator.process.end().await;
            orchestrator.process.restart().await?;
        }
        let processes = self.orchestrators.iter().map(|orchestrator| &orchestrator.process).chain(&self.storage);
        let objects = match &self.elsewhere {
            Some(StorageAccess { storage, .. }) => {
                format!("{}/{}/{}", storage.endpoint, storage.bucket, storage.prefix)
            }
            None => self.path("storage/objects").display().to_string(),
        };
        Ok(Kept {
            work_dir: self.work.clone(),
            home: self.path("home"),
            data_dir: self.path("client"),
            restored: self.path("restored"),
            objects,
            pids: processes.filter_map(Process::id).collect(),
        })
    }

    fn write(&self, name: &str, text: &str) -> Result<PathBuf, CliError> {
        let path = self.path(name);
        self.disk.replace(name, text.as_bytes()).map_err(|error| CliError::file("write", &path, &error))?;
        Ok(path)
    }
}

/// Creates the user's working directory, or checks that it is empty. Also returns whether it was created.
fn given(path: &Path) -> Result<(PathBuf, bool), CliError> {
    match fs::read_dir(path) {
        Ok(mut entries) => match entries.next() {
            None => Ok((path.to_path_buf(), false)),
            Some(_) => Err(CliError::usage(format!(
                "{} is not empty: the demo would mix its files with yours",
                path.display()
            ))
            .hint("Give --work-dir an empty directory, or a name that does not exist.")),
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok((path.to_path_buf(), true)),
        Err(error) => Err(CliError::file("work in", path, &error)),
    }
    .and_then(|(path, is_created)| {
        fs::create_dir_all(&path).map_err(|error| CliError::file("create", &path, &error))?;
        Ok((path, is_created))
    })
}

/// Quotes a path for TOML, which accepts JSON strings.
fn quoted(path: &Path) -> String {
    serde_json::Value::from(path.to_string_lossy()).to_string()
}

/// Removes what is in `path`, and `path` itself if `removes_itself`. Directories that
/// were restored without the right to write in them get it back first.
fn remove(path: &Path, removes_itself: bool) -> io::Result<()> {
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            fs::set_permissions(entry.path(), fs::Permissions::from_mode(0o700))?;
            remove(&entry.path(), true)?;
        } else {
            fs::remove_file(entry.path())?;
        }
    }
    if removes_itself { fs::remove_dir(path) } else { Ok(()) }
}
