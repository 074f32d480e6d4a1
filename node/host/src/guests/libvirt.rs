//! Calls libvirt through `virsh`, which also chooses the connection. Its library may not be linked in.

use std::{
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::{Value, json};

use crate::fs_snapshot::linux::programs;

/// The start of the name of each throwaway copy. No backup stores such a guest.
pub const THROWAWAY_PREFIX: &str = "nuthatch-boot-";

/// The directory with the definitions of the system's guests.
pub const SYSTEM_DEFINITIONS: &str = "/etc/libvirt/qemu";

/// Prepares a call of `virsh`.
pub fn command<'a>(arguments: impl IntoIterator<Item = &'a str>) -> Command {
    let mut command = programs::command("virsh");
    // In the C locale, virsh would garble the names of guests.
    command.env("LC_ALL", "C.UTF-8").env_remove("LANGUAGE").arg("--quiet").args(arguments);
    command
}

/// Runs `virsh`, and returns its output. Blocks.
pub fn virsh<'a>(arguments: impl IntoIterator<Item = &'a str>) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&programs::run(&mut command(arguments))?).trim().to_owned())
}

/// Runs a program without blocking, and returns its output.
pub async fn run_async(command: Command) -> io::Result<String> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = tokio::process::Command::from(command).kill_on_drop(true).output().await;
    let output = output.map_err(|error| spawn_error(&program, &error))?;
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    } else {
        Err(io::Error::other(format!("{program} failed: {}", one_line(&output.stderr))))
    }
}

pub fn spawn_error(program: &str, error: &io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::NotFound => io::Error::other(format!("the program {program} is not installed")),
        _ => io::Error::other(format!("cannot run {program}: {error}")),
    }
}

/// The messages of a program as one line.
pub fn one_line(messages: &[u8]) -> String {
    String::from_utf8_lossy(messages).split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Sends a command to the QEMU of a guest, and returns its result. Blocks.
pub fn qmp(uuid: &str, command: &str, arguments: Value) -> io::Result<Value> {
    let request = json!({"execute": command, "arguments": arguments}).to_string();
    let mut reply: Value = serde_json::from_str(&virsh(["qemu-monitor-command", uuid, &request])?)?;
    let result = reply.get_mut("return").map(Value::take);
    result.ok_or_else(|| io::Error::other(format!("QEMU refused {command}: {}", reply["error"]["desc"])))
}

/// Whether this account may have guests. Asking `virsh` would start a daemon for an account that has none.
pub fn is_in_use() -> bool {
    let definitions =
        if rustix::process::geteuid().is_root() { Some(SYSTEM_DEFINITIONS.into()) } else { session_dir() };
    std::env::var_os("LIBVIRT_DEFAULT_URI").is_some() || definitions.is_some_and(|directory| directory.exists())
}

/// Whether the system's daemon has left the status file of a running guest, which shows even while it is down.
pub fn has_running_guests() -> bool {
    let mut entries = Path::new("/run/libvirt/qemu").read_dir().into_iter().flatten().flatten();
    rustix::process::geteuid().is_root()
        && entries.any(|entry| entry.path().extension().is_some_and(|end| end == "xml"))
}

/// The directory of the guests that belong to this account.
fn session_dir() -> Option<PathBuf> {
    let config = std::env::var_os("XDG_CONFIG_HOME").map(PathBuf::from);
    Some(config.or_else(|| Some(crate::os::home_dir()?.join(".config")))?.join("libvirt/qemu"))
}

/// The connection to the QEMU driver of this machine.
pub struct Connection {
    uri: String,
}

impl Connection {
    /// Fails if `virsh` cannot connect, or connects to another machine, whose paths mean nothing here. Blocks.
    pub fn open() -> io::Result<Self> {
        let uri = virsh(["uri"])?;
        if uri.starts_with("qemu:///") || uri.starts_with("qemu+unix:///") {
            Ok(Self { uri })
        } else {
            Err(io::Error::other(format!(
                "virsh connects to {uri}, which is not QEMU on this machine: set LIBVIRT_DEFAULT_URI=qemu:///system"
            )))
        }
    }

    pub fn uri(&self) -> &str {
        &self.uri
    }

    /// The UUIDs of all guests. Blocks.
    pub fn guests(&self) -> io::Result<Vec<String>> {
        Ok(virsh(["list", "--all", "--uuid"])?.split_whitespace().map(String::from).collect())
    }

    /// The directory in which libvirt keeps the state of a guest's emulated TPM.
    pub fn tpm_dir(&self, uuid: &str) -> PathBuf {
        let base = session_dir().filter(|_| !self.uri.contains(":///system"));
        base.unwrap_or_else(|| "/var/lib/libvirt".into()).join("swtpm").join(uuid)
    }

    /// The logs that libvirt keeps of a guest, also after its end.
    pub fn log_files(&self, name: &str) -> Vec<PathBuf> {
        if self.uri.contains(":///system") {
            return vec![
                format!("/var/log/libvirt/qemu/{name}.log").into(),
                format!("/var/log/swtpm/libvirt/qemu/{name}-swtpm.log").into(),
            ];
        }
        let cache = std::env::var_os("XDG_CACHE_HOME")
            .map(PathBuf::from)
            .or_else(|| Some(crate::os::home_dir()?.join(".cache")));
        let logs = |cache: PathBuf| {
            [".log", "-swtpm.log"].map(|suffix| cache.join(format!("libvirt/qemu/log/{name}{suffix}")))
        };
        cache.into_iter().flat_map(logs).collect()
    }

    /// The account that QEMU runs as, given the output of `virsh capabilities`. `None` means this one.
    pub fn qemu_user(&self, capabilities: &str) -> Option<u32> {
        let document = roxmltree::Document::parse(capabilities).ok()?;
        let mut labels = document.descendants().filter(|node| node.has_tag_name("baselabel"));
        let of_system = labels.find_map(|label| label.text()?.strip_prefix('+')?.split(':').next()?.parse().ok());
        // A session's daemon runs QEMU as itself.
        of_system.or_else(|| {
            let socket = self.uri.split(['?', '&']).find_map(|parameter| parameter.strip_prefix("socket="))?;
            Some(Path::new(socket).metadata().ok()?.uid())
        })
    }
}
