//! The download of a release file over HTTP.
//!
//! Invariant: every download has a deadline, and a stalled one times out early.

use std::time::Duration;

use reqx::{ResponseStream, prelude::RedirectPolicy};
use tokio::{io::AsyncReadExt as _, time::timeout};

use crate::http_client;

/// The timeout while no data arrives.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Backups wait meanwhile: a slower server is given up.
const BYTES_PER_SEC_MIN: u64 = 30_000;
const REDIRECTS_MAX: usize = 5;

/// A download in progress.
pub struct ReleaseDownload<'a> {
    address: &'a str,
    response: ResponseStream,
    /// Bytes that may still come.
    bytes_left: u64,
    buffer: Vec<u8>,
}

impl<'a> ReleaseDownload<'a> {
    /// Requests a file of at most `len_max` bytes.
    pub async fn begin(address: &'a str, len_max: u64) -> Result<Self, String> {
        let origin = http_client::origin(address)?;
        let total = STALL_TIMEOUT + Duration::from_secs(len_max / BYTES_PER_SEC_MIN);
        let client = http_client::client(&origin, RedirectPolicy::limited(REDIRECTS_MAX)).await?;
        let request = client.get(address).timeout(total).total_timeout(total);
        let response =
            timeout(STALL_TIMEOUT, request.send_response_stream()).await.map_err(|_| stall_message(address))?;
        let response = response.map_err(|error| http_client::describe_failure(&origin, &error))?;
        match response.status() {
            status if status.is_success() => {
                Ok(Self { address, response, bytes_left: len_max, buffer: vec![0; 64 << 10] })
            }
            status => Err(format!("{address}: {status}")),
        }
    }

    /// The next of its bytes; None at its end.
    pub async fn next_piece(&mut self) -> Result<Option<&[u8]>, String> {
        let address = self.address;
        let read =
            timeout(STALL_TIMEOUT, self.response.read(&mut self.buffer)).await.map_err(|_| stall_message(address))?;
        let read = read.map_err(|error| format!("the download of {address} was interrupted: {error}"))?;
        self.bytes_left =
            self.bytes_left.checked_sub(read as u64).ok_or_else(|| format!("{address} is larger than expected"))?;
        Ok((read > 0).then(|| &self.buffer[..read]))
    }
}

fn stall_message(address: &str) -> String {
    format!("the download of {address} timed out: no data for {} seconds", STALL_TIMEOUT.as_secs())
}
