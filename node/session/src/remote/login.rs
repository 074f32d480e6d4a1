//! The server's login to a remote: an SSH key with the host's confirmed key, or a configuration of rclone.
//!
//! Invariant: it stays in a private directory of this machine, which `repo::data_dirs` keeps out of backups. ssh reads
//! no other configuration, key or agent, so a command and the service reach the same host in the same way.

use std::{
    fs,
    path::{Path, PathBuf},
};

use env::Disk as _;
use node_host::{DataDir, host_name, text::shell_word, text_file};
use tokio::process::Command;
use zeroize::Zeroizing;

use super::{
    LoginOptions, MountSupervisor, RemoteAddress, RemoteMount, RemoteWithLogin, address::RemoteAccount, programs,
};
use crate::{
    error::CliError,
    terminal::{input, output::CommandOutput},
};

const ACCOUNT_FILE: &str = "remote-account";
const SSH_CONFIG: &str = "ssh_config";
const SSH_KEY: &str = "ssh_key";
const KNOWN_HOSTS: &str = "known_hosts";
const RCLONE_CONFIG: &str = "rclone.conf";
const MOUNT_LOG: &str = "mount.log";
/// The line that precedes the contents of an encrypted configuration of rclone.
const RCLONE_ENCRYPTED: &str = "RCLONE_ENCRYPT_V0:";
/// The longest path of a socket, less the suffix that ssh adds while it creates one.
const SOCKET_PATH_BYTES_MAX: usize = 90;
const FILE_BYTES_MAX: u64 = 1 << 20;
/// The exit code of rclone for a directory that does not exist.
const RCLONE_NO_DIRECTORY: i32 = 3;

/// Three unanswered keep-alives end a connection, so a hung server fails its requests within a minute. AES-GCM takes a
/// fraction of the processor time of the default cipher.
const SSH_OPTIONS: &str = "\
BatchMode yes
IdentitiesOnly yes
IdentityAgent none
StrictHostKeyChecking yes
GlobalKnownHostsFile /dev/null
CheckHostIP no
UpdateHostKeys no
ConnectTimeout 15
ServerAliveInterval 15
ServerAliveCountMax 3
Ciphers ^aes128-gcm@openssh.com
LogLevel ERROR
";

/// The login of a remote.
#[derive(Clone, Copy)]
pub struct RemoteLogin<'a>(pub &'a RemoteWithLogin);

/// The configuration of rclone that a copy had before a command replaced it.
pub struct SavedLogin {
    remote: RemoteWithLogin,
    config: Zeroizing<Vec<u8>>,
}

impl SavedLogin {
    /// Returns None for an SFTP login, whose key is never replaced.
    pub fn of(remote: &RemoteWithLogin) -> Option<Self> {
        let config = read_login_file(&RemoteLogin(remote).file(RCLONE_CONFIG)).ok()?;
        Some(Self { remote: remote.clone(), config })
    }

    /// Puts it back, unless the login has been removed.
    pub fn restore(self) -> Result<(), CliError> {
        if self.remote.login_dir.exists() {
            RemoteLogin(&self.remote).write(RCLONE_CONFIG, &self.config)
        } else {
            Ok(())
        }
    }
}

/// The reason why a login has failed.
enum LoginFailure {
    HostKeyChanged,
    KeyNotAccepted,
    Other(String),
}

/// The key that an SFTP server presents.
struct HostKey {
    /// Its line for `known_hosts`.
    known_hosts_line: Zeroizing<Vec<u8>>,
    fingerprint: String,
    /// The algorithm, in parentheses.
    algorithm: String,
}

impl LoginOptions {
    /// Fails unless the options fit the address, and this machine has the programs for it.
    pub fn check(&self, address: &RemoteAddress) -> Result<(), CliError> {
        if address.is_rclone() && self.rclone_config.is_none() {
            return Err(CliError::usage(format!("{address} needs rclone's configuration"))
                .hint("Give it with --rclone-config. `rclone config file` prints its path."));
        }
        if !address.is_rclone() && self.rclone_config.is_some() {
            return Err(CliError::usage("--rclone-config does not apply to an sftp: address"));
        }
        programs::require_installed(address)
    }
}

impl RemoteLogin<'_> {
    /// Creates or renews a login below `logins`, and finds or creates the remote's directory.
    #[env::boxed]
    pub async fn set_up(
        address: &RemoteAddress,
        logins: &Path,
        options: &LoginOptions,
        output: CommandOutput,
    ) -> Result<RemoteWithLogin, CliError> {
        let remote = RemoteWithLogin { address: address.clone(), login_dir: logins.join(address.login_name()) };
        let login = RemoteLogin(&remote);
        if let Some(config) = &options.rclone_config {
            login.set_up_rclone(config).await?;
            return Ok(remote);
        }
        login.set_up_ssh(options.host_key.as_deref(), output).await?;
        let address = login.locate_directory().await?;
        Ok(RemoteWithLogin { address, ..remote })
    }

    /// Tries the login, and fails with advice if it does not work. `adopt_command` is the command that renews the
    /// login.
    pub async fn check(self, adopt_command: &str) -> Result<(), CliError> {
        // Another user cannot try the login, and must not be told that it fails.
        if !self.file(ACCOUNT_FILE).exists() {
            return Ok(());
        }
        let account = &self.0.address.account;
        Err(match self.try_login(&[]).await {
            Ok(()) => return Ok(()),
            Err(LoginFailure::HostKeyChanged) => {
                CliError::denied(format!("the host key of {account} has changed")).hint(format!(
                    "Somebody may be impersonating that server. If its owner has replaced the key, run {adopt_command}, which \
                     shows the new fingerprint."
                ))
            }
            Err(LoginFailure::KeyNotAccepted) => self.key_not_accepted()?,
            Err(LoginFailure::Other(why)) => CliError::retry(format!("cannot reach {account}: {why}")).hint(format!(
                "Run this command again when it is back. If its address or login has changed, use {adopt_command}."
            )),
        })
    }

    /// The configuration for ssh or rclone.
    pub(super) fn config_path(self) -> PathBuf {
        self.file(if self.0.address.is_rclone() { RCLONE_CONFIG } else { SSH_CONFIG })
    }

    /// The errors of the last mount that a command has made.
    pub(super) fn mount_log(self) -> PathBuf {
        self.file(MOUNT_LOG)
    }

    /// The last error that a command's mount has had from the remote. The file system reports each as an I/O error.
    pub fn mount_error(self) -> Option<String> {
        programs::last_mount_error(&String::from_utf8_lossy(&read_login_file(&self.mount_log()).ok()?))
    }

    /// The option with which SSH sessions share one connection, because `ufw limit` refuses the sixth in 30 seconds. A
    /// service does not depend on a command's connection. Returns `None` if ssh or sshfs cannot take the socket's path.
    pub(super) fn control_path_option(self, supervisor: MountSupervisor) -> Option<String> {
        let socket = self.file(if supervisor == MountSupervisor::Command { "command.sock" } else { "service.sock" });
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-".contains(c);
        let path = socket.to_str().filter(|path| path.len() <= SOCKET_PATH_BYTES_MAX && path.chars().all(is_plain))?;
        Some(format!("-oControlPath={path}"))
    }

    fn file(self, name: &str) -> PathBuf {
        self.0.login_dir.join(name)
    }

    fn write(self, name: &str, bytes: &[u8]) -> Result<(), CliError> {
        let written = DataDir::open(&self.0.login_dir).and_then(|directory| directory.replace(name, bytes));
        written.map_err(|error| CliError::file("write", &self.file(name), &error))
    }

    /// Tries the login once. For ssh, the error output distinguishes a changed host key from a rejected key.
    async fn try_login(self, ssh_options: &[&str]) -> Result<(), LoginFailure> {
        let address = &self.0.address;
        if address.is_rclone() {
            return exists_on_rclone(address, Some(&self.config_path())).await.map(drop).map_err(LoginFailure::Other);
        }
        let answer = programs::sftp_errors(&mut ssh_command(address, &self.config_path(), ssh_options)).await;
        let Some(stderr) = answer.map_err(LoginFailure::Other)? else { return Ok(()) };
        let errors = String::from_utf8_lossy(&stderr);
        if errors.contains("Host key verification failed") {
            Err(LoginFailure::HostKeyChanged)
        } else if errors.contains("Permission denied (") {
            Err(LoginFailure::KeyNotAccepted)
        } else {
            Err(LoginFailure::Other(programs::failure_reason(&stderr)))
        }
    }

    /// Tests the user's rclone configuration, creates the remote directory if it is missing, and stores a copy of the
    /// configuration as the login.
    async fn set_up_rclone(self, config: &Path) -> Result<(), CliError> {
        let address = &self.0.address;
        // rclone goes on without a configuration that it cannot find.
        let is_encrypted = read_login_file(config)?
            .split(|byte| *byte == b'\n')
            .any(|line| line.starts_with(RCLONE_ENCRYPTED.as_bytes()));
        if is_encrypted {
            let message = format!("{} is encrypted, and nobody can type its password for a round", config.display());
            return Err(CliError::invalid(message).hint(
                "Save the output of `rclone config show` to a private file, and give that with --rclone-config.",
            ));
        }
        let exists = exists_on_rclone(address, Some(config)).await.map_err(|why| unreachable_remote(address, &why))?;
        if !exists {
            let created = programs::output_of(&mut rclone_command("mkdir", address, Some(config))).await;
            created.map_err(|why| unreachable_remote(address, &why))?;
        }
        // It is read again, because rclone may have renewed a token in it.
        let text = read_login_file(config)?;
        self.write(ACCOUNT_FILE, format!("{address}\n").as_bytes())?;
        self.write(MOUNT_LOG, b"")?;
        self.write(RCLONE_CONFIG, &text)
    }

    /// Creates an SSH key if there is none, pins the host key, and tests the login. `expected_fingerprint` is the
    /// fingerprint from `--host-key`. On a terminal, it retries while the user adds the key to the account.
    async fn set_up_ssh(self, expected_fingerprint: Option<&str>, output: CommandOutput) -> Result<(), CliError> {
        let address = &self.0.address;
        let host_key = HostKey::fetch(address).await?;
        self.write(ACCOUNT_FILE, format!("{}\n", address.account).as_bytes())?;
        self.write(SSH_CONFIG, ssh_config(&self.0.login_dir)?.as_bytes())?;
        if !self.file(SSH_KEY).exists() {
            let mut keygen = Command::new("ssh-keygen");
            keygen.args(["-q", "-t", "ed25519", "-N", "", "-C", &format!("nuthatch@{}", host_name()), "-f"]);
            let created = programs::output_of(keygen.arg(self.file(SSH_KEY))).await;
            created.map_err(|why| CliError::internal(format!("cannot create an SSH key: {why}")))?;
        }

        let is_pinned =
            read_login_file(&self.file(KNOWN_HOSTS)).is_ok_and(|pinned| *pinned == *host_key.known_hosts_line);
        if !is_pinned || expected_fingerprint.is_some() {
            self.confirm_host_key(&host_key, expected_fingerprint, output)?;
            self.write(KNOWN_HOSTS, &host_key.known_hosts_line)?;
        }
        // This is always a new connection. It stays open for the mounts that follow.
        let socket = self.control_path_option(MountSupervisor::Command);
        let options = socket
            .as_deref()
            .map_or(Vec::new(), |control_path| vec![control_path, "-oControlMaster=yes", "-oControlPersist=10"]);
        let mut has_asked = false;
        loop {
            match self.try_login(&options).await {
                Ok(()) => return Ok(()),
                Err(LoginFailure::KeyNotAccepted) if input::can_ask(output) => {
                    output.note_verbatim(&self.authorized_keys_advice()?);
                    if has_asked {
                        output.note_verbatim(&self.other_key_format_advice());
                    }
                    has_asked = true;
                    if !input::ask_yes_no("Have you added it?") {
                        return Err(CliError::cancelled("the SSH key was not added. Nothing was changed"));
                    }
                }
                Err(LoginFailure::KeyNotAccepted) => return Err(self.key_not_accepted()?),
                Err(LoginFailure::HostKeyChanged) => {
                    return Err(unreachable_remote(address, "its host key keeps changing"));
                }
                Err(LoginFailure::Other(why)) => return Err(unreachable_remote(address, &why)),
            }
        }
    }

    /// Fails unless the user vouches for the host's key.
    fn confirm_host_key(
        self,
        key: &HostKey,
        expected_fingerprint: Option<&str>,
        output: CommandOutput,
    ) -> Result<(), CliError> {
        let HostKey { fingerprint, algorithm: kind, .. } = key;
        let presented = format!("{} has the host key {fingerprint} {kind}", self.0.address.account);
        let compare = "Compare it with the fingerprint that the server's owner gives you.";
        match expected_fingerprint.map(|typed| typed.trim().trim_end_matches('=')) {
            Some(typed) if [typed.to_owned(), format!("SHA256:{typed}")].contains(fingerprint) => Ok(()),
            Some(_) => Err(CliError::denied(format!("{presented}, and --host-key names another"))
                .hint("Give the fingerprint for that algorithm. If it differs too, this is not the server you mean.")),
            None if input::can_ask(output) => {
                output.note(&format!("{presented}. {compare}"));
                if input::ask_yes_no("Is it the same?") {
                    Ok(())
                } else {
                    Err(CliError::cancelled("the host key was not confirmed"))
                }
            }
            None => Err(CliError::denied(format!("{presented}, which you have not confirmed")).hint(format!(
                "{compare} If it is the same, repeat this command with --host-key {fingerprint}\n{}",
                self.authorized_keys_advice()?
            ))),
        }
    }

    fn authorized_keys_advice(self) -> Result<String, CliError> {
        let key = input::read_file(&self.file(SSH_KEY).with_extension("pub"))?;
        Ok(format!("This line must be in .ssh/authorized_keys of that account:\n{}", key.trim()))
    }

    fn other_key_format_advice(self) -> String {
        let file = self.file(SSH_KEY).with_extension("pub");
        format!(
            "ProFTPD, and a Storage Box on port 22, need the output of `ssh-keygen -e -f {}` instead.",
            shell_word(&file.to_string_lossy())
        )
    }

    fn key_not_accepted(self) -> Result<CliError, CliError> {
        let message = format!("{} does not accept this machine's SSH key", self.0.address.account);
        Ok(CliError::denied(message).hint(format!(
            "Check the user name, add the key, and run this command again. {}\n{}",
            self.authorized_keys_advice()?,
            self.other_key_format_advice()
        )))
    }

    /// Finds the directory that an SFTP address means. Only its last component is created, so that a mistyped path fails.
    async fn locate_directory(self) -> Result<RemoteAddress, CliError> {
        let candidates = self.0.address.interpretations();
        if let Some((existing, _)) = RemoteMount::of_first_existing(candidates.clone(), Some(self)).await? {
            return Ok(existing);
        }
        for candidate in &candidates {
            let Some((parent, name)) = candidate.split_last() else { continue };
            let Some((_, mount)) = RemoteMount::of_first_existing(vec![parent], Some(self)).await? else { continue };
            fs::create_dir(mount.point().join(name)).map_err(|error| {
                CliError::denied(format!("cannot create {candidate}: {error}"))
                    .hint("Choose a directory in which that account may write.")
            })?;
            return Ok(candidate.clone());
        }
        Err(CliError::not_found(format!("neither {} nor the directory above it exists", self.0.address))
            .hint("Check the path, or create the directory on the server. Nothing was added."))
    }
}

impl HostKey {
    /// Fetches the host key by connecting with a temporary `known_hosts` file, without logging in.
    async fn fetch(address: &RemoteAddress) -> Result<Self, CliError> {
        let unwritable = |error| CliError::file("write to", &std::env::temp_dir(), &error);
        let scratch = tempfile::tempdir().map_err(unwritable)?;
        let remote = RemoteWithLogin { address: address.clone(), login_dir: scratch.path().into() };
        let login = RemoteLogin(&remote);
        login.write(SSH_CONFIG, ssh_config(scratch.path())?.as_bytes())?;

        let options = ["-oStrictHostKeyChecking=accept-new", "-oPreferredAuthentications=none"];
        let answer = programs::run(&mut ssh_command(address, &login.config_path(), &options)).await;
        let answer = answer.map_err(|why| unreachable_remote(address, &why))?;
        let file = login.file(KNOWN_HOSTS);
        let line = read_login_file(&file)
            .map_err(|_| unreachable_remote(address, &programs::failure_reason(&answer.stderr)))?;

        let listed =
            programs::output_of(Command::new("ssh-keygen").args(["-l", "-E", "sha256", "-f"]).arg(&file)).await;
        let listed = listed.map_err(|why| unreachable_remote(address, &why))?;
        match listed.split_whitespace().collect::<Vec<_>>()[..] {
            [_, fingerprint, .., kind] => {
                Ok(Self { known_hosts_line: line, fingerprint: fingerprint.into(), algorithm: kind.into() })
            }
            _ => Err(unreachable_remote(address, "its host key has no fingerprint")),
        }
    }
}

fn read_login_file(file: &Path) -> Result<Zeroizing<Vec<u8>>, CliError> {
    text_file::read_bytes(file, FILE_BYTES_MAX).map_err(|error| CliError::file("read", file, &error))
}

pub(super) fn unreachable_remote(address: &RemoteAddress, why: &str) -> CliError {
    CliError::retry(format!("cannot reach {address}: {why}"))
        .hint("Check the address and the login. Nothing was changed.")
}

/// Returns the ssh configuration that uses the key and `known_hosts` in `directory`. Fails if ssh cannot quote the
/// path.
fn ssh_config(directory: &Path) -> Result<String, CliError> {
    let is_unquotable = |c: char| c.is_control() || "\"\\$".contains(c);
    let Some(path) = directory.to_str().filter(|path| !path.contains(is_unquotable)) else {
        return Err(CliError::usage(format!("ssh cannot use the directory {directory:?}"))
            .hint("Choose one without quotes, backslashes and dollar signs."));
    };
    let path = path.replace('%', "%%");
    Ok(format!("IdentityFile \"{path}/{SSH_KEY}\"\nUserKnownHostsFile \"{path}/{KNOWN_HOSTS}\"\n{SSH_OPTIONS}"))
}

/// A command that starts the SFTP subsystem.
fn ssh_command(address: &RemoteAddress, config: &Path, options: &[&str]) -> Command {
    let mut command = Command::new("ssh");
    command.arg("-F").arg(config).args(options);
    if let RemoteAccount::Sftp { user, host, port } = &address.account {
        command.args(user.as_ref().map(|user| format!("-l{user}")));
        command.args(port.map(|port| format!("-p{port}")));
        command.args(["-s", "--", host.trim_matches(['[', ']']), "sftp"]);
    }
    command
}

fn rclone_command(verb: &str, address: &RemoteAddress, config: Option<&Path>) -> Command {
    let mut command = Command::new("rclone");
    command.args([verb, "--retries=1", "--low-level-retries=2", "--contimeout=15s"]);
    if let Some(config) = config {
        command.arg("--ask-password=false").arg("--config").arg(config);
    }
    command.arg("--").arg(address.program_argument());
    command
}

/// Returns whether the directory exists. This check is needed because rclone also mounts a remote that it cannot read.
pub(super) async fn exists_on_rclone(address: &RemoteAddress, config: Option<&Path>) -> Result<bool, String> {
    let answer = programs::run(&mut rclone_command("lsf", address, config)).await?;
    match answer.status.code() {
        Some(0) => Ok(true),
        Some(RCLONE_NO_DIRECTORY) => Ok(false),
        _ => Err(programs::failure_reason(&answer.stderr)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn remote(address: &str, login_dir: PathBuf) -> RemoteWithLogin {
        RemoteWithLogin { address: RemoteAddress::parse(address).unwrap(), login_dir }
    }

    #[test]
    fn only_the_whole_fingerprint_confirms_a_host_key() {
        let remote = remote("sftp://nas/copy", PathBuf::new());
        let key = HostKey {
            known_hosts_line: Zeroizing::new(Vec::new()),
            fingerprint: "SHA256:abCD".into(),
            algorithm: "(ED25519)".into(),
        };
        for (typed, is_confirmed) in [
            ("SHA256:abCD", true),
            (" abCD= ", true),
            ("abcd", false),
            ("SHA256:ab", false),
            ("CD", false),
            ("", false),
        ] {
            let result = RemoteLogin(&remote).confirm_host_key(&key, Some(typed), CommandOutput::new(true));
            assert_eq!(result.is_ok(), is_confirmed, "{typed:?}");
        }
    }

    #[test]
    fn a_saved_login_is_put_back_unless_it_has_been_removed() {
        let logins = tempfile::tempdir().unwrap();
        let remote = remote("rclone:cloud:copy", logins.path().join("login"));
        let login = RemoteLogin(&remote);
        login.write(RCLONE_CONFIG, b"working").unwrap();
        let first = SavedLogin::of(&remote).unwrap();
        let second = SavedLogin::of(&remote).unwrap();
        login.write(RCLONE_CONFIG, b"broken").unwrap();
        first.restore().unwrap();
        assert_eq!(*read_login_file(&login.config_path()).unwrap(), b"working");

        fs::remove_dir_all(&remote.login_dir).unwrap();
        second.restore().unwrap();
        assert!(!remote.login_dir.exists());
    }
}
