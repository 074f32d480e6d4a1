//! The agent's named pipe. Every user of this machine may connect, and the caller's token names the user.
//!
//! Invariant: only administrators can serve the pipe. The agent creates its first instance, always keeps one open, and
//! grants nobody else the right to add one. A caller also checks that Administrators own it.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use ::env::{
    Clock as _,
    local::{Account, LocalListener, LocalStream, UserId},
};
use node_sys::windows::{
    pipe,
    security::{self, Descriptor},
    sessions,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::windows::named_pipe::{NamedPipeClient, NamedPipeServer, ServerOptions},
    sync::Mutex,
};

use crate::{
    SystemClock, os,
    windows_formats::acl::{Acl, Sid},
};

/// An instance takes one caller, and the next must wait until the agent has created another.
const BUSY_RETRY_DELAY: Duration = Duration::from_millis(50);
const BUSY_ATTEMPTS_MAX: u32 = 100;
const ERROR_PIPE_BUSY: i32 = 231;

/// Windows lets only administrators create pipes with this prefix, so no user can take the name before the agent.
pub(super) fn system_address() -> PathBuf {
    r"\\.\pipe\ProtectedPrefix\Administrators\Nuthatch".into()
}

/// The data directory is private, so a user sees only that the keys cannot be examined.
pub(super) fn is_system_enrolled() -> bool {
    let profile = os::system_data_dir().join(::env::client_files::KEYS);
    profile.try_exists().unwrap_or_else(|error| error.kind() == io::ErrorKind::PermissionDenied)
}

pub(super) fn listen(address: &Path) -> io::Result<Arc<dyn LocalListener>> {
    let waiting = Mutex::new(create_instance(address, true)?);
    Ok(Arc::new(AgentPipeListener { address: address.into(), waiting }))
}

fn create_instance(address: &Path, is_first: bool) -> io::Result<NamedPipeServer> {
    let rights = pipe::CALLER_RIGHTS;
    let descriptor = Descriptor::from_sddl(&format!("O:BAD:P(A;;FA;;;SY)(A;;FA;;;BA)(A;;{rights:#x};;;AU)"))?;
    pipe::create(address, ServerOptions::new().first_pipe_instance(is_first).reject_remote_clients(true), &descriptor)
}

pub(super) async fn dial(address: &Path) -> io::Result<Box<dyn LocalStream>> {
    let mut attempts = 1;
    let connection = loop {
        match pipe::open(address) {
            Err(error) if error.raw_os_error() == Some(ERROR_PIPE_BUSY) && attempts < BUSY_ATTEMPTS_MAX => {}
            opened => break opened?,
        }
        attempts += 1;
        SystemClock::new().sleep(BUSY_RETRY_DELAY).await;
    };
    let owner = Acl::parse(&security::descriptor_of(&connection)?).owner;
    if !owner.is_administrative() {
        let message = format!("{} is served by the user {owner}, and not by the system", address.display());
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, message));
    }
    Ok(Box::new(CallerEnd { connection, owner }))
}

struct AgentPipeListener {
    address: PathBuf,
    /// The instance that the next caller connects to.
    waiting: Mutex<NamedPipeServer>,
}

#[env::boxed]
impl LocalListener for AgentPipeListener {
    async fn accept(&self) -> io::Result<Box<dyn LocalStream>> {
        let mut waiting = self.waiting.lock().await;
        let connected = waiting.connect().await;
        // An instance whose caller has already left is replaced too, because it would never connect again.
        let used = std::mem::replace(&mut *waiting, create_instance(&self.address, false)?);
        connected?;
        Ok(Box::new(AgentEnd(used)))
    }

    fn account(&self, user: &UserId) -> io::Result<Account> {
        let no_profile = |error: io::Error| io::Error::new(error.kind(), format!("{} has no profile: {error}", user.0));
        let profile = sessions::profile_dir(&user.0).map_err(no_profile)?;
        // The root of a drive would grant every user's files.
        if !profile.is_absolute() || profile.parent().is_none() {
            return Err(no_profile(io::ErrorKind::InvalidFilename.into()));
        }
        Ok(Account { name: user.0.clone(), home: protocol::path::from_host(&profile) })
    }
}

struct AgentEnd(NamedPipeServer);

#[env::boxed]
impl LocalStream for AgentEnd {
    async fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).await
    }

    async fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes).await
    }

    fn user(&self) -> io::Result<UserId> {
        let sid = Sid::parse(&pipe::caller_sid(&self.0)?).ok_or(io::ErrorKind::InvalidData)?;
        Ok(UserId(sid.to_string()))
    }
}

struct CallerEnd {
    connection: NamedPipeClient,
    owner: Sid,
}

#[env::boxed]
impl LocalStream for CallerEnd {
    async fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.connection.read(buffer).await
    }

    async fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.connection.write(bytes).await
    }

    fn user(&self) -> io::Result<UserId> {
        Ok(UserId(self.owner.to_string()))
    }
}
