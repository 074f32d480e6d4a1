//! Starts a throwaway copy of a guest from a snapshot. Its disks are read on demand, and its writes go to overlays.
//!
//! Invariant: the copy gets only devices that reach nothing outside it, because the backup may be of an infected guest,
//! and its original may be running. libvirt destroys it when our connection closes, however this process ends.

use std::{
    io::{self, Write as _},
    os::unix::fs::{DirBuilderExt as _, PermissionsExt as _, chown},
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use ::env::{
    Clock as _,
    guests::{BootOutcome, StoredFile, StoredGuest},
};
use protocol::format::guest::TPM_DIRECTORY;
use quick_xml::escape::escape;
use roxmltree::Node;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    process::Child,
};

use super::{
    definition::{self, OWN_FILES, XmlEditor, child, devices, random_uuid, target_of, text_of},
    libvirt::{self, Connection, THROWAWAY_PREFIX, run_async},
    nbd::server::NbdServers,
};
use crate::{SystemClock, fs_snapshot::linux::programs};

/// The time in which a guest's agent must answer. The first reads of a distant storage are slow.
const BOOT_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A copy gets less memory than its original if the host is short of it, but not less than this.
const MEMORY_KIB_MIN: u64 = 2 << 20;
/// The directory for overlays. It is on a disk, unlike `/tmp` on many systems.
const WORK_PARENT: &str = "/var/tmp";
/// Keeps the connection open until standard input closes, and then removes the copy's files.
const KEEPER: &str = r#"trap '' HUP INT PIPE TERM; virsh --quiet; rm -rf -- "$@""#;
const AGENT_CHANNEL: &str = "org.qemu.guest_agent.0";
/// A screen that only a user of libvirt can see.
const SCREEN: &str = "<graphics type='vnc'><listen type='none'/></graphics>";

/// A running copy of a guest.
pub struct ThrowawayGuest {
    /// Its name in libvirt.
    pub name: String,
    /// The address of libvirt.
    pub uri: String,
    /// Whether its original has a channel for an agent.
    pub may_have_agent: bool,
    keeper: Child,
    servers: NbdServers,
    clock: SystemClock,
    started: Duration,
}

/// Starts a copy of a guest that has an agent, waits for that, and removes the copy.
pub async fn try_boot(guest: StoredGuest) -> BootOutcome {
    if !guest.definition.contains(AGENT_CHANNEL) {
        return BootOutcome::NotStarted("it has no guest agent that could report its start".into());
    }
    match ThrowawayGuest::start(guest).await {
        Ok(copy) => {
            let outcome = copy.wait_for_agent().await;
            copy.stop().await;
            outcome
        }
        Err(error) if error.kind() == io::ErrorKind::OutOfMemory => BootOutcome::NotStarted(error.to_string()),
        Err(error) => BootOutcome::Failed(error.to_string()),
    }
}

impl ThrowawayGuest {
    /// Starts a copy.
    pub async fn start(mut guest: StoredGuest) -> io::Result<Self> {
        let connection = Connection::open()?;
        let uuid = random_uuid();
        let name = format!("{THROWAWAY_PREFIX}{}", &uuid[..8]);
        let directory = Path::new(WORK_PARENT).join(&name);
        let tpm_directory = connection.tpm_dir(&uuid);
        let xml = throwaway_definition(&guest, &name, &uuid, &directory, crate::memory::unused_kib())?;

        std::fs::DirBuilder::new().mode(0o700).create(&directory)?;
        let errors = tempfile::tempfile()?;
        let mut keeper = programs::command("sh");
        keeper
            .args(["-c", KEEPER, "nuthatch-boot"])
            .arg(&directory)
            .arg(&tpm_directory)
            .args(connection.log_files(&name));
        keeper.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(errors.try_clone()?);
        let clock = SystemClock::new();
        let mut copy = Self {
            name,
            uri: connection.uri().into(),
            may_have_agent: guest.definition.contains(AGENT_CHANNEL),
            keeper: tokio::process::Command::from(keeper).spawn()?,
            servers: NbdServers::default(),
            started: clock.monotonic(),
            clock,
        };

        for (path, file) in &mut guest.files {
            let target = match path.strip_prefix(TPM_DIRECTORY) {
                Ok(below) => tpm_directory.join(below),
                Err(_) if OWN_FILES.iter().any(|name| path == Path::new(name)) => directory.join(&*path),
                Err(_) => continue,
            };
            save(&mut **file, &target).await?;
        }
        for (index, disk) in guest.disks.into_iter().enumerate() {
            let socket = directory.join(format!("{index}.nbd"));
            copy.servers.serve(&socket, disk.image)?;
            let mut create = programs::command("qemu-img");
            create.args([
                "create",
                "-q",
                "-f",
                "qcow2",
                "-F",
                &disk.format,
                "-b",
                &format!("nbd:unix:{}", socket.display()),
            ]);
            create.arg(overlay_path(&directory, index));
            run_async(create).await.map_err(|error| copy.servers.failure().map_or(error, io::Error::other))?;
        }
        if let Some(user) = connection.qemu_user(&run_async(libvirt::command(["capabilities"])).await?) {
            // The directory is last, so that its new owner cannot swap an entry.
            for path in directory.read_dir()?.flatten().map(|entry| entry.path()).chain([directory.clone()]) {
                chown(&path, Some(user), None)
                    .map_err(|error| io::Error::other(format!("only root can hand the disks to this QEMU: {error}")))?;
            }
        }

        // QEMU's user owns the directory now, so libvirt gets the definition from a file that this user cannot reach.
        let mut private_definition = tempfile::NamedTempFile::new()?;
        private_definition.write_all(xml.as_bytes())?;
        copy.run_in_keeper(&format!("create --autodestroy --file '{}'", private_definition.path().display())).await?;
        if !copy.is_running().await {
            let mut messages = Vec::new();
            io::Seek::rewind(&mut &errors)?;
            io::Read::read_to_end(&mut &errors, &mut messages)?;
            copy.stop().await;
            return Err(io::Error::other(format!("libvirt cannot start the copy: {}", libvirt::one_line(&messages))));
        }
        Ok(copy)
    }

    async fn run_in_keeper(&mut self, command: &str) -> io::Result<()> {
        let (Some(input), Some(output)) = (&mut self.keeper.stdin, &mut self.keeper.stdout) else {
            return Err(io::ErrorKind::BrokenPipe.into());
        };
        // virsh repeats each command, so the quotes keep that from looking like the answer.
        input.write_all(format!("{command}\necho 'nuthatch'-done\n").as_bytes()).await?;
        let mut printed = Vec::new();
        while !String::from_utf8_lossy(&printed).contains("nuthatch-done") && output.read_buf(&mut printed).await? > 0 {
        }
        Ok(())
    }

    async fn is_running(&self) -> bool {
        run_async(libvirt::command(["domid", &*self.name])).await.is_ok()
    }

    /// The error of the first read that the backup could not answer.
    pub fn read_failure(&self) -> Option<&str> {
        self.servers.failure()
    }

    /// Waits until the guest's agent answers.
    pub async fn wait_for_agent(&self) -> BootOutcome {
        let ping = ["qemu-agent-command", &self.name, "--timeout", "5", r#"{"execute":"guest-ping"}"#];
        loop {
            let has_answered = run_async(libvirt::command(ping)).await.is_ok();
            let elapsed = self.clock.monotonic() - self.started;
            if has_answered {
                return BootOutcome::Booted(elapsed);
            } else if let Some(failure) = self.read_failure() {
                return BootOutcome::Failed(format!("its backup cannot be read: {failure}"));
            } else if !self.is_running().await {
                return BootOutcome::Failed("it stopped before its agent answered".into());
            } else if elapsed > BOOT_TIMEOUT {
                let limit = control::units::duration_text(BOOT_TIMEOUT);
                return BootOutcome::Failed(format!("its agent did not answer within {limit}"));
            }
            self.clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the guest has shut down.
    pub async fn until_stopped(&self) {
        while self.is_running().await {
            self.clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// Destroys the copy, and removes its files.
    pub async fn stop(mut self) {
        let _ = run_async(libvirt::command(["destroy", &*self.name])).await;
        drop(self.keeper.stdin.take());
        let _ = self.keeper.wait().await;
    }
}

fn overlay_path(directory: &Path, index: usize) -> PathBuf {
    directory.join(format!("{index}.qcow2"))
}

/// Writes a new private file.
async fn save(file: &mut dyn StoredFile, path: &Path) -> io::Result<()> {
    std::fs::DirBuilder::new().recursive(true).mode(0o711).create(path.parent().unwrap_or(path))?;
    let mut target = std::fs::File::create_new(path)?;
    target.set_permissions(std::fs::Permissions::from_mode(0o600))?;
    for offset in (0..file.size()).step_by(1 << 20) {
        target.write_all(&file.read_at(offset, 1 << 20).await?)?;
    }
    Ok(())
}

/// A console and the agent's channel. The path that libvirt would choose can be too long for a socket.
fn added_devices(directory: &Path) -> String {
    format!(
        "<serial type='pty'/><memballoon model='none'/><channel type='unix'><source mode='bind' path='{}/agent'/>\
         <target type='virtio' name='{AGENT_CHANNEL}'/></channel>",
        directory.display()
    )
}

/// The definition of a copy whose files are in `directory`. It takes at most half of the available memory.
fn throwaway_definition(
    guest: &StoredGuest,
    name: &str,
    uuid: &str,
    directory: &Path,
    available_kib: u64,
) -> io::Result<String> {
    let document = definition::parse(&guest.definition)?;
    let domain = document.root_element();
    // libvirt prints every amount of memory in KiB.
    let original_kib: u64 = text_of(domain, "memory").parse().unwrap_or(MEMORY_KIB_MIN);
    let memory_kib = original_kib.min(available_kib / 2);
    if memory_kib < original_kib.min(MEMORY_KIB_MIN) {
        let message = "this host has too little free memory to start a copy without harm to its guests";
        return Err(io::Error::new(io::ErrorKind::OutOfMemory, message));
    }

    let mut editor = XmlEditor::new(&guest.definition);
    editor.set_own_files(domain, directory);
    for element in domain.children().filter(Node::is_element) {
        match element.tag_name().name() {
            _ if element.tag_name().namespace().is_some() => editor.remove(element),
            "name" => {
                let title = escape(&guest.name);
                editor
                    .replace(element, format!("<name>{name}</name><uuid>{uuid}</uuid><title>Copy of {title}</title>"));
            }
            "memory" => editor.replace(element, format!("<memory unit='KiB'>{memory_kib}</memory>")),
            "os" | "cpu" => {
                let is_of_host = |part: &Node<'_, '_>| ["smbios", "numa", "acpi"].contains(&part.tag_name().name());
                for part in element.children().filter(is_of_host) {
                    editor.remove(part);
                }
            }
            "vcpu" => editor.replace(element, format!("<vcpu>{}</vcpu>", escape(element.text().unwrap_or("1")))),
            "features" | "clock" | "iothreads" | "devices" => {}
            _ => editor.remove(element),
        }
    }
    for (position, device) in devices(domain).enumerate() {
        if position == 0 {
            editor.append(device, added_devices(directory));
        }
        let has_type =
            |element: Node<'_, '_>, types: &[&str]| element.attribute("type").is_some_and(|kind| types.contains(&kind));
        let disk_index = guest.disks.iter().position(|disk| Some(&*disk.target) == target_of(device));
        match (device.tag_name().name(), disk_index) {
            ("disk", Some(index)) => editor.set_image(device, &overlay_path(directory, index), "qcow2"),
            ("controller", _) => {}
            ("input", _) if has_type(device, &["keyboard", "mouse", "tablet"]) => {}
            ("tpm", _) if child(device, "backend").is_some_and(|backend| has_type(backend, &["emulator"])) => {
                for source in device.descendants().filter(|node| node.has_tag_name("source")) {
                    editor.remove(source);
                }
            }
            ("video", _) if !device.prev_siblings().skip(1).any(|earlier| earlier.has_tag_name("video")) => {
                editor.replace(device, format!("<video/>{SCREEN}"));
            }
            _ => editor.remove(device),
        }
    }
    Ok(editor.finish())
}

#[cfg(test)]
#[path = "boot_tests.rs"]
mod tests;
