//! The protocol between the agent and the users of its machine, over a Unix socket or a named pipe.
//!
//! A frame is a length of four bytes, big-endian, and that many bytes of postcard. The caller sends a [`Request`], and
//! the agent answers each in turn with a `Result<T, Failure>`.
//!
//! Invariant: no request names its user. The agent learns that from the operating system.

pub mod files;
mod rights;
mod status;

use serde::{Deserialize, Serialize};

pub use self::{
    rights::{LocalRight, Rights},
    status::Status,
};
use crate::{codec, failure::Failure};

/// The size of a frame's length.
pub const HEADER_LEN: usize = 4;

/// A request to the agent. Variants may only be appended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Asks whether the agent answers. The answer is `()`.
    Hello,
    /// Asks for the [`Status`].
    Status,
    /// Starts the policy's backup. The answer is `()`.
    BackUp,
    /// Pauses scheduled runs. The answer is the `UnixMillis` at which the pause ends.
    Pause {
        /// The length of the pause.
        secs: u64,
    },
    /// Ends a user's pause. The answer is the end of an admin's pause that remains, as an `Option<UnixMillis>`.
    Resume,
    /// Reads the caller's own files.
    Files(files::FileRequest),
}

impl Request {
    /// Decodes the body of a frame.
    pub fn decode(body: &[u8]) -> Result<Self, Failure> {
        codec::decode("request", body).map_err(|_| {
            Failure::invalid("the agent does not understand this request; if nuthatch was upgraded, restart the agent")
        })
    }

    /// The right that the policy must grant for this request.
    pub fn right(&self) -> Option<LocalRight> {
        match self {
            Self::Hello => None,
            Self::Status => Some(LocalRight::Status),
            Self::Files(_) => Some(LocalRight::Restore),
            Self::BackUp => Some(LocalRight::Backup),
            Self::Pause { .. } | Self::Resume => Some(LocalRight::Pause),
        }
    }
}

/// Encodes a value as a frame.
pub fn frame<T: Serialize>(value: &T) -> Vec<u8> {
    let mut bytes = vec![0; HEADER_LEN];
    codec::append(value, &mut bytes);
    // A longer body exceeds every limit, so the receiver refuses it.
    let len = u32::try_from(bytes.len() - HEADER_LEN).unwrap_or(u32::MAX);
    bytes[..HEADER_LEN].copy_from_slice(&len.to_be_bytes());
    bytes
}

/// The length of the body that follows a header. Fails if it exceeds `max`.
pub fn body_len(header: [u8; HEADER_LEN], max: usize) -> Result<usize, Failure> {
    let len = u32::from_be_bytes(header) as usize;
    if len > max {
        return Err(Failure::invalid(format!(
            "a message of {len} bytes exceeds the limit of {max} on the local socket"
        )));
    }
    Ok(len)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        replicated::{Cause, Run},
        time::UnixMillis,
    };

    #[test]
    fn requests_have_fixed_bytes() {
        let requests: [(Request, &[u8]); 5] = [
            (Request::Hello, &[0, 0, 0, 1, 0]),
            (Request::Status, &[0, 0, 0, 1, 1]),
            (Request::BackUp, &[0, 0, 0, 1, 2]),
            (Request::Pause { secs: 3600 }, &[0, 0, 0, 3, 3, 0x90, 0x1c]),
            (Request::Resume, &[0, 0, 0, 1, 4]),
        ];
        for (request, bytes) in requests {
            assert_eq!(frame(&request), bytes);
            assert_eq!(Request::decode(&bytes[HEADER_LEN..]), Ok(request));
        }
    }

    #[test]
    fn status_has_fixed_bytes() {
        let status = Status {
            rights: [LocalRight::Status, LocalRight::Pause].into_iter().collect(),
            is_scheduled: true,
            is_connected: false,
            folders: vec!["/a".into()],
            last_complete: Some(UnixMillis(5)),
            late_from: Some(UnixMillis(6)),
            backup: Some(Run { at: UnixMillis(7), failed: None, files: 8, problems: 9, missed: 0 }),
            running: None,
            is_requested: false,
            next_run: Some(UnixMillis(10)),
            waits: Some(Cause::PAUSED),
            paused_by_admin: None,
            paused_by_user: Some(UnixMillis(11)),
            ..Default::default()
        };
        let bytes = [9, 1, 0, 1, 2, b'/', b'a', 1, 5, 1, 6, 1, 7, 0, 8, 9, 0, 0, 0, 1, 10, 1, 11, 0, 1, 11, 0];
        assert_eq!(codec::encode(&status), bytes);
    }

    #[test]
    fn unknown_requests_and_long_frames_are_refused() {
        for body in [&[][..], &[99], &[1, 0], &[3]] {
            assert!(Request::decode(body).is_err(), "{body:?}");
        }
        assert_eq!(body_len([0, 0, 1, 0], 256), Ok(256));
        assert!(body_len([0, 0, 1, 1], 256).is_err());
    }
}
