//! OpenSSH's SFTP server on loopback. It starts `sshd` for each connection, so it needs root and leaves no daemon.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    net::{SocketAddr, TcpStream},
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    process::Command,
};

use crate::proxy;

const SSHD: &str = "/usr/sbin/sshd";
/// The empty directory to which `sshd` confines itself before a login.
const PRIVILEGE_SEPARATION: &str = "/run/sshd";

/// A server that offers only SFTP, to root with an authorized key.
pub struct SftpServer {
    /// The address that it listens on.
    pub address: SocketAddr,
    /// The key that its owner logs in with.
    pub owner_key: PathBuf,
    keys: PathBuf,
}

impl SftpServer {
    /// Keeps its keys and its log in the new directory `keys`. Relative paths start at `home`.
    pub fn start(keys: &Path, home: &Path) -> io::Result<Self> {
        if !Path::new(SSHD).exists() {
            return Err(io::Error::other(format!("there is no {SSHD}: install openssh-server")));
        }
        [keys, home, Path::new(PRIVILEGE_SEPARATION)].into_iter().try_for_each(fs::create_dir_all)?;
        // The server cannot parse a quoted path, and would fall back to root's real home directory.
        let is_plain = |home: &&str| home.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c));
        let home =
            home.to_str().filter(is_plain).ok_or_else(|| io::Error::other(format!("sshd cannot start in {home:?}")))?;
        let config = keys.join("sshd_config");
        // The default key exchange costs the client 0.4 s of processor time for each connection.
        let text = format!(
            "HostKey {:?}\nAuthorizedKeysFile {:?}\nAuthenticationMethods publickey\nStrictModes no\n\
             DisableForwarding yes\nKexAlgorithms curve25519-sha256\n\
             Subsystem sftp internal-sftp\nForceCommand internal-sftp -d {home}\n",
            keys.join("host"),
            keys.join("authorized"),
        );
        fs::write(&config, text)?;
        let log = keys.join("sshd.log");
        let address = proxy::serve(move |client| _ = serve(client, &config, &log))?;

        let server = Self { address, owner_key: keys.join("owner"), keys: keys.into() };
        server.replace_host_key()?;
        generate_key(&server.owner_key)?;
        server.authorize(&fs::read_to_string(server.owner_key.with_extension("pub"))?)?;
        Ok(server)
    }

    /// Gives the server a new key for all later connections.
    pub fn replace_host_key(&self) -> io::Result<()> {
        generate_key(&self.keys.join("host"))
    }

    /// The fingerprint of its key.
    pub fn fingerprint(&self) -> io::Result<String> {
        let listed = Command::new("ssh-keygen").arg("-lf").arg(self.keys.join("host.pub")).output()?;
        let fingerprint = String::from_utf8_lossy(&listed.stdout).split(' ').nth(1).map(str::to_owned);
        fingerprint.ok_or_else(|| io::Error::other("ssh-keygen has printed no fingerprint"))
    }

    /// Accepts the public key that is a line of `text`.
    pub fn authorize(&self, text: &str) -> io::Result<()> {
        let key = text.lines().map(str::trim).find(|line| line.starts_with("ssh-ed25519 "));
        let key = key.ok_or_else(|| io::Error::other(format!("there is no public key in {text:?}")))?;
        writeln!(File::options().create(true).append(true).open(self.keys.join("authorized"))?, "{key}")
    }

    /// Writes a program `ssh` into `programs` that has the owner's login, unless its caller names a configuration.
    /// OpenSSH ignores `HOME`, so this is the only way to leave the real `~/.ssh` alone.
    pub fn install_owner_login(&self, programs: &Path) -> io::Result<()> {
        let config = self.keys.join("owner_config");
        let options = "UserKnownHostsFile /dev/null\nStrictHostKeyChecking no\nIdentityAgent none\nBatchMode yes\n";
        fs::write(&config, format!("IdentityFile {:?}\n{options}", self.owner_key))?;
        // The last -F wins. A child writes the file, so that no concurrent fork keeps it open for writing.
        let script = format!("#!/bin/sh\nexec /usr/bin/ssh -F {config:?} \"$@\"\n");
        fs::write(self.keys.join("ssh"), script)?;
        let installed =
            Command::new("install").arg("-D").arg(self.keys.join("ssh")).arg(programs.join("ssh")).status()?;
        if installed.success() { Ok(()) } else { Err(io::Error::other("cannot install the program ssh")) }
    }
}

fn serve(client: TcpStream, config: &Path, log: &Path) -> io::Result<()> {
    client.set_nodelay(true)?;
    let mut sshd = Command::new(SSHD);
    sshd.arg("-i").arg("-f").arg(config).arg("-E").arg(log);
    sshd.stdin(OwnedFd::from(client.try_clone()?)).stdout(OwnedFd::from(client)).status().map(drop)
}

fn generate_key(file: &Path) -> io::Result<()> {
    // `ssh-keygen` would ask before it replaces one.
    let _ = fs::remove_file(file);
    let status = Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(file).status()?;
    if status.success() { Ok(()) } else { Err(io::Error::other("ssh-keygen has failed")) }
}
