//! The demo's working directory and child processes.

use std::{
    fs, io,
    net::SocketAddr,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use actors_operator::AdoptionCandidate;
use env::Disk as _;
use node_host::DataDir;
use node_s3::client::ProbeResult;
use node_session::{
    child::{ChildNode, parse_address},
    error::CliError,
    terminal::output::CommandOutput,
};
use protocol::record::{Storage, StorageCredential};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    DemoArgs,
    storage::{DemoStorage, demo_storage, random_hex},
};

/// Orchestrators: the fewest that survive the loss of one.
const ORCHESTRATORS: [&str; 3] = ["a", "b", "c"];
/// The bucket of the demo's storage.
const BUCKET: &str = "demo";

/// The demo's directory and processes.
pub struct DemoCluster {
    work_dir: PathBuf,
    /// Whether the demo created the directory. If not, cleanup only empties it.
    has_created_dir: bool,
    disk: DataDir,
    keep: bool,
    orchestrators: Vec<DemoOrchestrator>,
    storage: Option<ChildNode>,
    agents: Vec<ChildNode>,
    /// The S3 that is used instead of a storage of the demo's own.
    external_storage: Option<DemoStorage>,
    /// The results of its probe. None until something was stored there.
    findings: Option<Vec<ProbeResult>>,
}

struct DemoOrchestrator {
    process: ChildNode,
    address: SocketAddr,
    is_killed: bool,
}

/// The cluster that `--keep` leaves running.
#[derive(Serialize, JsonSchema)]
pub struct KeptCluster {
    work_dir: PathBuf,
    home: PathBuf,
    data_dir: PathBuf,
    restored: PathBuf,
    /// The directory or address of the stored objects.
    objects: String,
    pids: Vec<u32>,
}

impl KeptCluster {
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

impl DemoCluster {
    /// Makes the directory.
    pub async fn open(args: &DemoArgs) -> Result<Self, CliError> {
        let elsewhere = DemoStorage::from_args(&args.storage).await?;
        let (work, made) = match &args.work_dir {
            Some(path) => prepare_work_dir(path)?,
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
            work_dir: work,
            has_created_dir: made,
            disk,
            keep: args.keep,
            orchestrators: Vec::new(),
            storage: None,
            agents: Vec::new(),
            external_storage: elsewhere,
            findings: None,
        })
    }

    /// A place in the demo's directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.work_dir.join(name)
    }

    /// Starts the orchestrators.
    pub async fn start_orchestrators(&mut self) -> Result<Vec<AdoptionCandidate>, CliError> {
        let mut candidates = Vec::new();
        for name in ORCHESTRATORS {
            let file = format!("orchestrator-{name}");
            let config = |listen: &str| {
                format!(
                    "data_dir = {}\nroles = [\"orchestrator\"]\nlisten = \"{listen}\"\n",
                    toml_string(&self.path(&file))
                )
            };
            let path = self.write(&format!("{file}.toml"), &config("127.0.0.1:0"))?;
            let (process, [listens, code]) =
                ChildNode::start(name, &path, self.keep, ["listening on ", "code "]).await?;
            let code = code.parse().map_err(|error| CliError::internal(format!("orchestrator {name}: {error}")))?;
            // Pin the port, so that a restart keeps the address.
            self.write(&format!("{file}.toml"), &config(&listens))?;
            candidates.push(AdoptionCandidate {
                name: name.into(),
                address: listens.clone(),
                public_address: None,
                code,
            });
            self.orchestrators.push(DemoOrchestrator { process, address: parse_address(&listens)?, is_killed: false });
        }
        Ok(candidates)
    }

    /// The S3 that is used instead of a storage of the demo's own, if one is.
    pub fn external_storage(&self) -> Option<&Storage> {
        self.external_storage.as_ref().map(|access| &access.storage)
    }

    /// Records that the storage needs cleaning up, and what its probe has found.
    pub fn mark_stored(&mut self, findings: Vec<ProbeResult>) {
        self.findings = self.external_storage.is_some().then_some(findings);
    }

    /// The results of the probe of the user's storage. The demo's own storage has none.
    pub fn storage_findings(&self) -> &[ProbeResult] {
        self.findings.as_deref().unwrap_or_default()
    }

    /// Starts the storage, if it is not elsewhere.
    pub async fn start_storage(&mut self) -> Result<DemoStorage, CliError> {
        if let Some(elsewhere) = &self.external_storage {
            return Ok(elsewhere.clone());
        }
        let credential = StorageCredential::new(random_hex(20), random_hex(40));
        let access = self.write("access-key", &credential.access_key)?;
        let secret = self.write("secret-key", &credential.secret_key)?;
        let config = |listen: &str| {
            format!(
                "data_dir = {}\nroles = [\"storage\"]\n[storage]\nlisten = \"{listen}\"\nbucket = \"{BUCKET}\"\naccess_key_file = {}\nsecret_key_file = {}\n",
                toml_string(&self.path("storage")),
                toml_string(&access),
                toml_string(&secret),
            )
        };
        let path = self.write("storage.toml", &config("127.0.0.1:0"))?;
        let (process, [endpoint]) = ChildNode::start("storage", &path, self.keep, ["serving "]).await?;
        // Pin the port, so that a restart keeps the address.
        self.write("storage.toml", &config(endpoint.trim_start_matches("http://")))?;
        self.storage = Some(process);
        Ok(DemoStorage { storage: demo_storage(endpoint, BUCKET, "repository".into()), credential })
    }

    /// Starts the agent of the client that is enrolled in `data_dir`.
    pub async fn start_agent(&mut self, name: &str, data_dir: &Path) -> Result<(), CliError> {
        let config = format!("data_dir = {}\nroles = [\"client\"]\n", toml_string(data_dir));
        let path = self.write(&format!("agent-{name}.toml"), &config)?;
        self.agents.push(ChildNode::start(name, &path, self.keep, ["client "]).await?.0);
        Ok(())
    }

    /// Kills the orchestrator of this name, as a power cut would. Returns its name
    /// and address; None if there is none, or it is gone already.
    pub fn kill_orchestrator(&mut self, name: &str) -> Result<Option<(String, SocketAddr)>, CliError> {
        let Some(orchestrator) = self
            .orchestrators
            .iter_mut()
            .find(|orchestrator| orchestrator.process.name == name && !orchestrator.is_killed)
        else {
            return Ok(None);
        };
        orchestrator.process.kill()?;
        orchestrator.is_killed = true;
        Ok(Some((orchestrator.process.name.clone(), orchestrator.address)))
    }

    /// Stops and removes everything. With `keep`, restarts the killed orchestrator and describes the cluster instead.
    pub async fn end(mut self, keep: bool, output: CommandOutput) -> Result<Option<KeptCluster>, CliError> {
        if keep {
            return self.leave_running().await.map(Some);
        }
        let orchestrators = self.orchestrators.iter_mut().map(|orchestrator| &mut orchestrator.process);
        for process in self.agents.iter_mut().chain(orchestrators).chain(&mut self.storage) {
            process.kill_and_wait().await;
        }
        if self.findings.is_some()
            && let Some(elsewhere) = &self.external_storage
        {
            let remains = elsewhere.clear().await.unwrap_or_else(|trouble| trouble.to_string());
            output.note(&format!("Note: {remains}"));
        }
        let removed = remove_tree(&self.work_dir, self.has_created_dir);
        removed.map_err(|error| {
            CliError::file("remove", &self.work_dir, &error)
                .hint("Nothing uses it any more, so you can remove it yourself.")
        })?;
        Ok(None)
    }

    /// Restarts the killed orchestrator, and describes the cluster that stays running.
    async fn leave_running(&mut self) -> Result<KeptCluster, CliError> {
        for orchestrator in self.orchestrators.iter_mut().filter(|orchestrator| orchestrator.is_killed) {
            orchestrator.process.kill_and_wait().await;
            orchestrator.process.restart().await?;
        }
        let processes = self.orchestrators.iter().map(|orchestrator| &orchestrator.process).chain(&self.storage);
        let objects = match &self.external_storage {
            Some(DemoStorage { storage, .. }) => {
                format!("{}/{}/{}", storage.endpoint, storage.bucket, storage.prefix)
            }
            None => self.path("storage/objects").display().to_string(),
        };
        Ok(KeptCluster {
            work_dir: self.work_dir.clone(),
            home: self.path("home"),
            data_dir: self.path("client"),
            restored: self.path("restored"),
            objects,
            pids: processes.filter_map(ChildNode::id).collect(),
        })
    }

    fn write(&self, name: &str, text: &str) -> Result<PathBuf, CliError> {
        let path = self.path(name);
        self.disk.replace(name, text.as_bytes()).map_err(|error| CliError::file("write", &path, &error))?;
        Ok(path)
    }
}

/// Creates the user's working directory, or checks that it is empty. Also returns whether it was created.
fn prepare_work_dir(path: &Path) -> Result<(PathBuf, bool), CliError> {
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
fn toml_string(path: &Path) -> String {
    serde_json::Value::from(path.to_string_lossy()).to_string()
}

/// Removes what is in `path`, and `path` itself if `removes_itself`. Directories that
/// were restored without the right to write in them get it back first.
fn remove_tree(path: &Path, removes_itself: bool) -> io::Result<()> {
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            fs::set_permissions(entry.path(), fs::Permissions::from_mode(0o700))?;
            remove_tree(&entry.path(), true)?;
        } else {
            fs::remove_file(entry.path())?;
        }
    }
    if removes_itself { fs::remove_dir(path) } else { Ok(()) }
}
