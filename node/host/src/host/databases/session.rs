//! A session with PostgreSQL over its Unix socket: a login without a password, and simple queries.
//!
//! This needs no client program, which the host of a container seldom has. The server ends a backup and drops a
//! temporary slot when their session closes, so a killed backup leaves nothing behind.

use std::{
    io::{self, Write as _},
    os::unix::net::UnixStream,
    thread,
};

use rustix::process::{Uid, geteuid};
use socket2::{Domain, SockAddr, Socket, Type};

use super::{
    POLL_INTERVAL, TimeLimit,
    process::{ServerProcess, no_socket_error, path_of},
    quoted,
};

/// Version 3.0, which every supported server speaks.
const PROTOCOL_VERSION: u32 = 3 << 16;
/// The longest reply that is needed is the control file, with 16 KiB of digits.
const MESSAGE_BYTES_MAX: usize = 1 << 20;

pub struct Session {
    pub socket: UnixStream,
}

impl Session {
    /// Logs in to the database `postgres`. The server sees the connection come from its own user.
    pub fn open(server: &ServerProcess, role: &str, limit: &TimeLimit<'_>) -> io::Result<Self> {
        let mut session = Self { socket: connect_as_owner(server)? };
        let parameters = format!(
            "user\0{role}\0database\0postgres\0application_name\0nuthatch\0search_path\0pg_catalog\0statement_timeout\x000\0\0"
        );
        session.send(b"", &[&PROTOCOL_VERSION.to_be_bytes(), parameters.as_bytes()].concat())?;
        session.receive_row(limit)?;
        Ok(session)
    }

    /// Runs a query, and returns the columns of its last row as text.
    pub fn query(&mut self, sql: &str, limit: &TimeLimit<'_>) -> io::Result<Vec<String>> {
        self.send(b"Q", &[sql.as_bytes(), b"\0"].concat())?;
        self.receive_row(limit)
    }

    fn send(&mut self, tag: &[u8], body: &[u8]) -> io::Result<()> {
        self.socket.write_all(&[tag, &(body.len() as u32 + 4).to_be_bytes(), body].concat())
    }

    /// Reads messages until the server is ready for the next query.
    fn receive_row(&mut self, limit: &TimeLimit<'_>) -> io::Result<Vec<String>> {
        let mut result = Ok(Vec::new());
        loop {
            let (tag, body) = match self.receive_message(limit) {
                Ok(message) => message,
                // A server closes the connection after a fatal error, which says more.
                Err(error) => return result.and(Err(error)),
            };
            match tag {
                b'R' if body != [0; 4] => return Err(io::Error::other("it asks for a password")),
                b'D' => result = parse_row(&body).ok_or_else(malformed_reply),
                b'E' => {
                    let message = body.split(|byte| *byte == 0).find_map(|field| field.strip_prefix(b"M"));
                    result = Err(io::Error::other(quoted(message.unwrap_or_default())));
                }
                b'Z' => return result,
                _ => {}
            }
        }
    }

    fn receive_message(&mut self, limit: &TimeLimit<'_>) -> io::Result<(u8, Vec<u8>)> {
        let mut header = [0; 5];
        self.fill(&mut header, limit)?;
        let [tag, len @ ..] = header;
        let body_len = (u32::from_be_bytes(len) as usize).checked_sub(4).filter(|len| *len <= MESSAGE_BYTES_MAX);
        let mut body = vec![0; body_len.ok_or_else(malformed_reply)?];
        self.fill(&mut body, limit)?;
        Ok((tag, body))
    }

    fn fill(&mut self, mut buffer: &mut [u8], limit: &TimeLimit<'_>) -> io::Result<()> {
        while !buffer.is_empty() {
            match limit.read(&self.socket, buffer)? {
                0 => return Err(io::Error::other("it closed the connection")),
                len => buffer = &mut buffer[len..],
            }
        }
        Ok(())
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let _ = self.send(b"X", b"");
    }
}

pub fn malformed_reply() -> io::Error {
    io::Error::other("its reply is malformed")
}

/// Decodes a row, none of whose columns may be null.
fn parse_row(body: &[u8]) -> Option<Vec<String>> {
    let mut rest = body.get(2..)?;
    let mut columns = Vec::new();
    while let Some((len, after)) = rest.split_first_chunk() {
        let (column, after) = after.split_at_checked(u32::from_be_bytes(*len) as usize)?;
        columns.push(String::from_utf8_lossy(column).into_owned());
        rest = after;
    }
    Some(columns)
}

fn connect_as_owner(server: &ServerProcess) -> io::Result<UnixStream> {
    let (_, socket_file) = server.open_socket()?;
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.set_read_timeout(Some(POLL_INTERVAL))?;
    // This also limits the wait for the connection.
    socket.set_write_timeout(Some(5 * POLL_INTERVAL))?;
    let address = SockAddr::unix(path_of(&socket_file))?;
    // Linux keeps the user for each thread, and this one ends at once. Its real user stays, so that the owner can
    // neither signal nor trace it.
    let connect = || {
        if geteuid().as_raw() != server.uid {
            rustix::thread::set_thread_res_uid(None, Uid::from_raw(server.uid), None)?;
        }
        socket.connect(&address)
    };
    let outcome =
        thread::scope(|scope| thread::Builder::new().spawn_scoped(scope, connect).map(|thread| thread.join()))?;
    outcome.map_err(|_| io::Error::other("the connection failed"))??;
    if rustix::net::sockopt::socket_peercred(&socket)?.pid.as_raw_nonzero().get() != server.pid {
        return Err(no_socket_error());
    }
    Ok(std::os::fd::OwnedFd::from(socket).into())
}
