//! The service's file `login.json`: the hash of the password, and the sessions.
//!
//! The service reads the file for each request, so a command's change takes effect at once. It holds only hashes of
//! the cookies, so a copy of it opens no session.

use std::{
    io::{self, IsTerminal as _},
    net::IpAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use env::{Clock, Disk as _};
use node_host::{
    DataDir, OsRandom,
    passphrase::{Kdf, Passphrase},
};
use node_session::{command, error::CliError, terminal::input};
use protocol::time::UnixMillis;
use serde::{Deserialize, Serialize};

pub(super) const FILE: &str = "login.json";
/// A session ends when it has not been used for this long.
const IDLE_SECS_MAX: u64 = 30 * 86_400;
/// Enough for the devices of a team. The least recently used session makes room for a new one.
const SESSIONS_MAX: usize = 100;
/// Throttling slows guessing down, but cannot protect a very short password.
const PASSWORD_CHARS_MIN: usize = 10;
/// The longest password still fits in the body of a login request.
const PASSWORD_CHARS_MAX: usize = 256;
/// Another writer holds the lock only for one small write.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(20);

/// Reads a new password from a file, or asks for it twice.
pub fn new_password(file: Option<&Path>) -> Result<Passphrase, CliError> {
    read_new_secret(file, "password", "--password-file")
}

/// Reads a secret that people will type into the page. `flag` is the option that names its file.
pub(super) fn read_new_secret(file: Option<&Path>, noun: &str, flag: &str) -> Result<Passphrase, CliError> {
    let secret = match file {
        Some(path) => Passphrase::new(&input::read_secret(path)?),
        None if io::stdin().is_terminal() => {
            let typed = input::read_stdin(&format!("New {noun} for the fleet page: "))?;
            if typed != input::read_stdin(&format!("Repeat the {noun}: "))? {
                return Err(CliError::usage(format!("the two {noun}s differ, so nothing was changed")));
            }
            Passphrase::new(&typed)
        }
        None => {
            let message = format!("the page needs a new {noun}, but there is no terminal to ask for it");
            let hint = format!("Put it in a file that only you can read, and add {flag} FILE.");
            return Err(CliError::usage(message).hint(hint));
        }
    };
    if !(PASSWORD_CHARS_MIN..=PASSWORD_CHARS_MAX).contains(&secret.as_str().chars().count()) {
        let range = format!("{PASSWORD_CHARS_MIN} to {PASSWORD_CHARS_MAX}");
        return Err(CliError::usage(format!("the {noun} of the fleet page must have {range} characters")));
    }
    Ok(secret)
}

/// Whether `hex` is the BLAKE3 hash of `secret`. The comparison takes constant time.
fn is_hash_of(hex: &str, secret: &[u8]) -> bool {
    blake3::Hash::from_hex(hex).is_ok_and(|hash| hash == blake3::hash(secret))
}

/// An Argon2id hash with its parameters.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PasswordHash {
    kdf: Kdf,
    hash: String,
}

impl PasswordHash {
    /// Whether the password is correct. This blocks for about a tenth of a second.
    pub(super) fn matches(&self, password: &Passphrase) -> Result<bool, CliError> {
        Ok(is_hash_of(&self.hash, &*self.kdf.derive(password.as_str())?))
    }
}

/// One signed-in browser, or one person whom a proxy has signed in.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct StoredSession {
    cookie_hash: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) person: Option<String>,
    pub(super) address: IpAddr,
    pub(super) browser: String,
    pub(super) created: UnixMillis,
    pub(super) used: UnixMillis,
}

impl StoredSession {
    /// The name under which people see and revoke it.
    pub(super) fn id(&self) -> &str {
        self.cookie_hash.get(..12).unwrap_or_default()
    }

    /// The browser, after the person if there is one.
    pub(super) fn label(&self) -> String {
        self.person.as_ref().map_or_else(|| self.browser.clone(), |person| format!("{person}, {}", self.browser))
    }

    pub(super) fn has_cookie(&self, cookie: &str) -> bool {
        is_hash_of(&self.cookie_hash, cookie.as_bytes())
    }
}

/// The content of the file.
#[derive(Serialize, Deserialize)]
pub(super) struct Logins {
    pub(super) password: PasswordHash,
    pub(super) sessions: Vec<StoredSession>,
}

impl Logins {
    /// The sessions that have not expired, the most recently used first.
    pub(super) fn live_sessions(&self, now: UnixMillis) -> Vec<StoredSession> {
        let mut sessions = self.sessions.clone();
        sessions.retain(|session| now < session.used.plus_secs(IDLE_SECS_MAX));
        sessions.sort_by_key(|session| std::cmp::Reverse(session.used));
        sessions
    }

    /// Adds a session. It drops the expired ones, and the least recently used one if there is no room.
    pub(super) fn add_session(
        &mut self,
        cookie: &str,
        person: Option<String>,
        address: IpAddr,
        browser: String,
        now: UnixMillis,
    ) {
        self.sessions = self.live_sessions(now);
        self.sessions.truncate(SESSIONS_MAX - 1);
        let cookie_hash = blake3::hash(cookie.as_bytes()).to_string();
        self.sessions.push(StoredSession { cookie_hash, person, address, browser, created: now, used: now });
    }
}

/// Reads and changes the file, which the service shares with commands.
pub(super) struct LoginFile {
    disk: DataDir,
    path: PathBuf,
}

impl LoginFile {
    pub(super) fn new(disk: DataDir, directory: &Path) -> Self {
        Self { disk, path: directory.join(FILE) }
    }

    pub(super) fn read(&self) -> Result<Logins, CliError> {
        let read = || -> io::Result<Logins> { Ok(serde_json::from_slice(&self.disk.read(FILE)?)?) };
        read().map_err(|error| {
            CliError::file("read", &self.path, &error)
                .hint(format!("{} replaces it.", command!("nuthatch web password").as_written()))
        })
    }

    pub(super) async fn update<T>(
        &self,
        clock: &dyn Clock,
        change: impl FnOnce(&mut Logins) -> T,
    ) -> Result<T, CliError> {
        let _lock = self.lock(clock).await?;
        let mut logins = self.read()?;
        let result = change(&mut logins);
        self.write(&logins)?;
        Ok(result)
    }

    /// Sets the password, and ends all sessions.
    pub(super) async fn set_password(&self, clock: &dyn Clock, password: &Passphrase) -> Result<(), CliError> {
        let kdf = Kdf::new(&OsRandom);
        let hash = blake3::hash(&*kdf.derive(password.as_str())?).to_string();
        let _lock = self.lock(clock).await?;
        self.write(&Logins { password: PasswordHash { kdf, hash }, sessions: Vec::new() })
    }

    fn write(&self, logins: &Logins) -> Result<(), CliError> {
        let write = || self.disk.replace(FILE, &serde_json::to_vec_pretty(logins)?);
        write().map_err(|error| CliError::file("write", &self.path, &error))
    }

    async fn lock(&self, clock: &dyn Clock) -> Result<node_host::FileLock, CliError> {
        let deadline = clock.monotonic() + LOCK_TIMEOUT;
        loop {
            match node_host::lock_file(&self.path.with_extension("lock")) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock && clock.monotonic() < deadline => {}
                locked => return locked.map_err(|error| CliError::file("lock", &self.path, &error)),
            }
            clock.sleep(LOCK_RETRY_DELAY).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sessions_are_bounded_and_expire_when_idle() {
        let password = PasswordHash { kdf: Kdf::new(&OsRandom), hash: String::new() };
        let mut logins = Logins { password, sessions: Vec::new() };
        for number in 0..=SESSIONS_MAX as u64 {
            logins.add_session(&number.to_string(), None, [127, 0, 0, 1].into(), String::new(), UnixMillis(number));
        }
        let open = |now| ["0", "1", "2"].map(|cookie| logins.live_sessions(now).iter().any(|it| it.has_cookie(cookie)));
        assert_eq!(open(UnixMillis(1000)), [false, true, true]);
        assert_eq!(open(UnixMillis(1).plus_secs(IDLE_SECS_MAX)), [false, false, true]);
    }
}
