//! The address of a directory on an SFTP server or on a remote of rclone, in the forms that restic uses.

use std::{fmt, net::Ipv6Addr};

use crate::error::CliError;

const SFTP_SCHEME: &str = "sftp:";
pub(super) const RCLONE_SCHEME: &str = "rclone:";
/// The address is part of the storage's record, which is bounded.
const ADDRESS_BYTES_MAX: usize = 512;
const FORMS_HINT: &str = "Write sftp://USER@HOST[:PORT]/DIRECTORY, or rclone:REMOTE:DIRECTORY.";

/// A validated address. Its text is the canonical form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoteAddress {
    pub(super) account: RemoteAccount,
    /// Without a leading slash, it starts at the account's own directory.
    path: String,
}

/// The part of an address that needs a login.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RemoteAccount {
    /// `host` has brackets if it is an IPv6 address. It keeps its case, which matters in an alias of ssh.
    Sftp {
        user: Option<String>,
        host: String,
        port: Option<u16>,
    },
    Rclone {
        name: String,
    },
}

impl RemoteAddress {
    /// Whether a text starts with `sftp:` or `rclone:`. It need not be a valid address.
    pub fn has_remote_scheme(text: &str) -> bool {
        [SFTP_SCHEME, RCLONE_SCHEME].iter().any(|scheme| text.trim().starts_with(scheme))
    }

    /// Parses an address. The error does not repeat it, because it may hold a password.
    pub fn parse(text: &str) -> Result<Self, CliError> {
        parse(text.trim()).map_err(|why| CliError::usage(format!("the remote's address {why}")).hint(FORMS_HINT))
    }

    /// Whether rclone reaches it.
    pub fn is_rclone(&self) -> bool {
        matches!(self.account, RemoteAccount::Rclone { .. })
    }
}

#[cfg(target_os = "linux")]
impl RemoteAddress {
    /// The directories that the address may mean. OpenSSH and restic start the path of a URL at the home directory, and
    /// most other programs at the root.
    pub fn interpretations(&self) -> Vec<Self> {
        let mut readings = vec![self.clone()];
        if !self.is_rclone() && !self.path.is_empty() && !self.path.starts_with('/') {
            readings.push(Self { path: format!("/{}", self.path), ..self.clone() });
        }
        readings
    }

    /// Splits the address into that of the parent directory and the last name. Returns `None` if the path has no name.
    pub(super) fn split_last(&self) -> Option<(Self, &str)> {
        let (above, name) = self.path.split_at(self.path.rfind('/').map_or(0, |slash| slash + 1));
        (!name.is_empty()).then(|| (Self { path: normalize_path(above), ..self.clone() }, name))
    }

    /// The argument for sshfs or rclone.
    pub(super) fn program_argument(&self) -> String {
        match &self.account {
            RemoteAccount::Sftp { user: Some(user), host, .. } => format!("{user}@{host}:{}", self.path),
            RemoteAccount::Sftp { host: name, .. } | RemoteAccount::Rclone { name } => format!("{name}:{}", self.path),
        }
    }

    /// A file name that is unique to this address.
    pub fn file_name(&self) -> String {
        short_hash(&self.to_string())
    }

    /// The name of its login's directory. The directories of one SFTP account share a key, so that correcting a path
    /// needs no new one. The names of rclone's remotes are unique only within one configuration.
    pub fn login_name(&self) -> String {
        if self.is_rclone() { self.file_name() } else { short_hash(&self.account.to_string()) }
    }
}

#[cfg(target_os = "linux")]
fn short_hash(text: &str) -> String {
    blake3::hash(text.as_bytes()).to_hex()[..16].to_owned()
}

impl fmt::Display for RemoteAccount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sftp { user, host, port } => {
                let user = user.as_ref().map(|user| format!("{user}@")).unwrap_or_default();
                let port = port.map(|port| format!(":{port}")).unwrap_or_default();
                write!(f, "{SFTP_SCHEME}//{user}{}{port}", host.to_ascii_lowercase())
            }
            Self::Rclone { name } => write!(f, "{RCLONE_SCHEME}{name}"),
        }
    }
}

impl fmt::Display for RemoteAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.is_rclone() { ':' } else { '/' };
        write!(f, "{}{separator}{}", self.account, self.path)
    }
}

/// Parses `rclone:REMOTE:PATH`, `sftp://HOST/PATH` or `sftp:HOST:PATH`. The error is the end of a sentence that begins
/// with "the remote's address".
fn parse(text: &str) -> Result<RemoteAddress, &'static str> {
    if text.len() > ADDRESS_BYTES_MAX {
        return Err("is too long");
    }
    // sshfs copies the address into a list of options, in which a backslash is an escape.
    if text.contains(|c: char| c.is_control() || c == '\\') {
        return Err("has a backslash or a control character");
    }
    let (account, path) = if let Some(rest) = text.strip_prefix(RCLONE_SCHEME) {
        let (name, path) = rest.split_once(':').ok_or("has no colon after the name of rclone's remote")?;
        if !is_name(name, "._-+@ ") {
            return Err("does not name a remote of rclone's configuration");
        }
        (RemoteAccount::Rclone { name: name.into() }, path)
    } else if let Some(rest) = text.strip_prefix("sftp://") {
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        (sftp_account(authority)?, path)
    } else if let Some(rest) = text.strip_prefix(SFTP_SCHEME) {
        let host_end = rest.find("]:").map(|bracket| bracket + 1).or_else(|| rest.find(':'));
        let (authority, path) = rest.split_at(host_end.ok_or("has no directory")?);
        (sftp_account(authority)?, &path[1..])
    } else {
        return Err("is of an unknown kind");
    };
    if path.split('/').any(|name| name == "..") {
        return Err("has `..` in its path");
    }
    Ok(RemoteAddress { account, path: normalize_path(path.strip_prefix("~/").unwrap_or(path)) })
}

/// Parses `[USER@]HOST[:PORT]`.
fn sftp_account(authority: &str) -> Result<RemoteAccount, &'static str> {
    let (user, socket) = match authority.rsplit_once('@') {
        Some((user, socket)) => (Some(user), socket),
        None => (None, authority),
    };
    if let Some(user) = user {
        if user.contains(':') {
            return Err("must not hold a password");
        }
        if !is_name(user, "._-+@") {
            return Err("has an invalid user name");
        }
    }

    let (host, port) = split_port(socket)?;
    if !is_host(host) {
        return Err("has an invalid host name");
    }
    Ok(RemoteAccount::Sftp { user: user.map(str::to_owned), host: host.to_owned(), port })
}

/// Splits `HOST` or `HOST:PORT`.
fn split_port(socket: &str) -> Result<(&str, Option<u16>), &'static str> {
    // The colons in `[::1]` belong to the host.
    if socket.ends_with(']') {
        return Ok((socket, None));
    }
    let Some((host, port)) = socket.rsplit_once(':') else { return Ok((socket, None)) };
    match port.parse() {
        Ok(0) | Err(_) => Err("has an invalid port"),
        Ok(port) => Ok((host, Some(port))),
    }
}

/// Whether this is a name, an IPv4 address, or an IPv6 address in brackets.
fn is_host(host: &str) -> bool {
    match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => is_name(host, "._-"),
    }
}

/// Whether a text has only letters, digits and `punctuation`, and cannot be taken for an option.
fn is_name(text: &str, punctuation: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || punctuation.contains(c);
    !text.is_empty() && !text.starts_with(['-', ' ']) && text.chars().all(is_allowed)
}

/// Removes empty and `.` components, so that one directory has one address.
fn normalize_path(path: &str) -> String {
    let names: Vec<&str> = path.split('/').filter(|name| !["", "."].contains(name)).collect();
    let root = if path.starts_with('/') { "/" } else { "" };
    format!("{root}{}", names.join("/"))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn each_spelling_has_one_canonical_form_and_one_argument() {
        for (text, canonical, argument) in [
            (
                "sftp://u1@Box.example.org:23/backups/",
                "sftp://u1@box.example.org:23/backups",
                "u1@Box.example.org:backups",
            ),
            ("sftp://nas//srv/./a b,c", "sftp://nas//srv/a b,c", "nas:/srv/a b,c"),
            ("sftp://ada@nas/~/-x", "sftp://ada@nas/-x", "ada@nas:-x"),
            ("sftp://ada@corp@[::1]:2222", "sftp://ada@corp@[::1]:2222/", "ada@corp@[::1]:"),
            ("sftp:ada@nas:/srv", "sftp://ada@nas//srv", "ada@nas:/srv"),
            ("sftp:[::1]:backups", "sftp://[::1]/backups", "[::1]:backups"),
            (" rclone:next cloud:a:b/ ", "rclone:next cloud:a:b", "next cloud:a:b"),
        ] {
            let address = RemoteAddress::parse(text).unwrap();
            assert_eq!([address.to_string(), address.program_argument()], [canonical, argument]);
            assert_eq!(RemoteAddress::parse(canonical).unwrap().to_string(), canonical);
        }
    }

    #[test]
    fn options_and_passwords_are_refused() {
        for (text, word) in [
            ("sftp://-oProxyCommand=id/x", "host name"),
            ("sftp://[-oProxyCommand=id]/x", "host name"),
            ("sftp://-l@nas/x", "user name"),
            ("sftp://a$(id)@nas/x", "user name"),
            ("sftp://ada:secret@nas/x", "password"),
            ("sftp://nas:0/x", "port"),
            ("sftp://nas/a\\,ssh_command=id", "backslash"),
            ("sftp://nas/a\nb", "control"),
            ("sftp://nas/../x", "`..`"),
            ("sftp:///x", "host name"),
            ("rclone:--config=x:y", "does not name"),
            ("rclone::webdav,pass=secret:x", "does not name"),
            ("rclone:cloud", "colon"),
            ("https://cloud.example.org/dav", "unknown kind"),
        ] {
            let message = RemoteAddress::parse(text).unwrap_err().message;
            assert!(message.contains(word) && !message.contains("secret"), "{text}: {message}");
        }
    }

    #[test]
    fn relative_path_is_tried_at_home_and_then_at_the_root() {
        let readings = RemoteAddress::parse("sftp://nas/new").unwrap().interpretations();
        let above: Vec<String> = readings.iter().map(|it| it.split_last().unwrap().0.program_argument()).collect();
        assert_eq!(above, ["nas:", "nas:/"]);
        assert_eq!(readings[0].login_name(), readings[1].login_name());
        assert_eq!(RemoteAddress::parse("sftp://nas//new").unwrap().interpretations().len(), 1);
    }

    #[test]
    fn only_the_directories_of_one_sftp_account_share_a_login() {
        let login = |text: &str| RemoteAddress::parse(text).unwrap().login_name();
        assert_eq!(login("sftp://ada@nas/a"), login("sftp://ada@NAS/b"));
        for other in ["sftp://bob@nas/a", "sftp://nas/a", "sftp://ada@box/a", "sftp://ada@nas:23/a"] {
            assert_ne!(login("sftp://ada@nas/a"), login(other), "{other}");
        }
        assert_ne!(login("rclone:cloud:a"), login("rclone:cloud:b"));
    }
}
