//! The agent's Unix socket. Every user may connect, and the kernel reports each peer's uid.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::{FileTypeExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use ::env::{
    Clock as _,
    local::{Account, LocalListener, LocalStream, UserId},
};
use nix::unistd::{Uid, User};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{UnixListener, UnixStream},
};

use crate::{
    SystemClock,
    os::{self, FileLock},
};

const CONNECT_TRIES: u32 = 1000;
const CONNECT_RETRY_DELAY: Duration = Duration::from_millis(5);

/// The socket has a directory of its own, because users cannot enter the data directory.
pub(super) fn system_address() -> PathBuf {
    if cfg!(target_os = "macos") { "/var/run/nuthatch/agent.sock" } else { "/run/nuthatch/agent.sock" }.into()
}

/// The data directory is private, so a user sees only that it exists.
pub(super) fn is_system_enrolled() -> bool {
    let profile = os::system_data_dir().join(::env::client_files::KEYS);
    profile.try_exists().unwrap_or_else(|error| error.kind() == io::ErrorKind::PermissionDenied)
}

pub(super) fn listen(address: &Path) -> io::Result<Arc<dyn LocalListener>> {
    if let Some(directory) = address.parent().filter(|directory| !directory.exists()) {
        fs::create_dir(directory)?;
        // The agent's umask would keep users out.
        fs::set_permissions(directory, Permissions::from_mode(0o755))?;
    }
    // The lock's holder owns the address, so a socket that it finds there is that of a dead process.
    let lock = os::lock_file(&address.with_added_extension("lock")).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => io::Error::new(io::ErrorKind::AddrInUse, "another agent is listening there"),
        _ => error,
    })?;
    if address.symlink_metadata().is_ok_and(|metadata| metadata.file_type().is_socket()) {
        fs::remove_file(address)?;
    }
    let socket = UnixListener::bind(address)?;
    fs::set_permissions(address, Permissions::from_mode(0o666))?;
    Ok(Arc::new(AgentSocketListener { socket, _lock: lock }))
}

pub(super) async fn dial(address: &Path) -> io::Result<Box<dyn LocalStream>> {
    let socket = connect(address).await?;
    let server_uid = socket.peer_cred()?.uid();
    let (own_uid, _) = os::user_ids();
    if server_uid != 0 && server_uid != own_uid {
        let message = format!("{} is served by the user {server_uid}, and not by root", address.display());
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, message));
    }
    Ok(Box::new(AgentSocketStream(socket)))
}

/// Connects, and tries again while the listener's queue is full.
async fn connect(address: &Path) -> io::Result<UnixStream> {
    for _ in 0..CONNECT_TRIES {
        match UnixStream::connect(address).await {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                SystemClock::new().sleep(CONNECT_RETRY_DELAY).await
            }
            connected => return connected,
        }
    }
    Err(io::Error::new(io::ErrorKind::TimedOut, "it has too many callers"))
}

struct AgentSocketListener {
    socket: UnixListener,
    _lock: FileLock,
}

#[env::boxed]
impl LocalListener for AgentSocketListener {
    async fn accept(&self) -> io::Result<Box<dyn LocalStream>> {
        let (socket, _) = self.socket.accept().await?;
        Ok(Box::new(AgentSocketStream(socket)))
    }

    fn account(&self, user: &UserId) -> io::Result<Account> {
        let uid = user.0.parse().map_err(io::Error::other)?;
        let unknown = || io::Error::new(io::ErrorKind::NotFound, format!("the user {uid} has no account"));
        let Some(entry) = User::from_uid(Uid::from_raw(uid))? else { return dynamic_account(uid).ok_or_else(unknown) };
        Ok(Account { name: entry.name, home: protocol::path::from_host(&entry.dir) })
    }
}

/// The account that systemd has made for a service with `DynamicUser`. A static program has no NSS module to ask.
fn dynamic_account(uid: u32) -> Option<Account> {
    let name = fs::read_to_string(format!("/run/systemd/dynamic-uid/{uid}")).ok()?;
    Some(Account { name: name.trim_end().to_owned(), home: "/".into() })
}

struct AgentSocketStream(UnixStream);

#[env::boxed]
impl LocalStream for AgentSocketStream {
    async fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).await
    }

    async fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes).await
    }

    fn user(&self) -> io::Result<UserId> {
        Ok(UserId(self.0.peer_cred()?.uid().to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The path of a socket has at most 107 bytes, which `TMPDIR` alone may exceed.
    fn short_directory() -> tempfile::TempDir {
        tempfile::tempdir_in("/tmp").unwrap()
    }

    #[tokio::test]
    async fn second_agent_is_refused_and_a_dead_agents_socket_is_replaced() {
        let directory = short_directory();
        let address = directory.path().join("run/agent.sock");
        let first = listen(&address).unwrap();
        assert_eq!(listen(&address).err().unwrap().kind(), io::ErrorKind::AddrInUse);
        let _caller = dial(&address).await.unwrap();
        assert_eq!(first.accept().await.unwrap().user().unwrap().0, os::user_ids().0.to_string());

        let stale = directory.path().join("stale.sock");
        drop(UnixListener::bind(&stale).unwrap());
        let _second = listen(&stale).unwrap();
        dial(&stale).await.unwrap();
    }

    #[tokio::test]
    async fn file_at_the_address_is_kept() {
        let directory = short_directory();
        let address = directory.path().join("notes");
        fs::File::create(&address).unwrap();
        assert!(listen(&address).is_err());
        assert!(address.is_file());
    }
}
