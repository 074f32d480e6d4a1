//! Serves the disks of a snapshot to QEMU, read-only, each on a socket of its own.

use std::{
    io,
    path::Path,
    sync::{Arc, OnceLock},
};

use ::env::guests::StoredFile;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, BufStream},
    net::{UnixListener, UnixStream},
    sync::Mutex,
    task::JoinSet,
};

use super::{
    COMMAND_READ, GREETING, MESSAGE_BYTES_MAX, OPTION_GO, OPTION_MAGIC, OPTION_REPLY_MAGIC, REPLY_ACK, REPLY_ERROR,
    REPLY_INFO, REQUEST_MAGIC,
};

const SIMPLE_REPLY_MAGIC: u32 = 0x6744_6698;
const REPLY_UNSUPPORTED: u32 = REPLY_ERROR | 1;
const READ_ONLY_FLAGS: u16 = 1 | 2;
const ERROR_IO: u32 = 5;

/// The servers of some disks. They stop when this is dropped.
#[derive(Default)]
pub struct NbdServers {
    listeners: JoinSet<()>,
    first_failure: Arc<OnceLock<String>>,
}

struct Export {
    image: Mutex<Box<dyn StoredFile>>,
    first_failure: Arc<OnceLock<String>>,
}

impl NbdServers {
    /// Serves an image on a new socket. The rights of its directory must keep other users out.
    pub fn serve(&mut self, socket: &Path, image: Box<dyn StoredFile>) -> io::Result<()> {
        let listener = UnixListener::bind(socket)?;
        let export = Arc::new(Export { image: Mutex::new(image), first_failure: self.first_failure.clone() });
        self.listeners.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                while connections.try_join_next().is_some() {}
                connections.spawn(export.clone().answer(BufStream::new(stream)));
            }
        });
        Ok(())
    }

    /// The error of the first read that the backup could not answer.
    pub fn failure(&self) -> Option<&str> {
        self.first_failure.get().map(String::as_str)
    }
}

impl Export {
    /// Answers until the client leaves, or asks for anything but a read.
    async fn answer(self: Arc<Self>, mut stream: BufStream<UnixStream>) -> io::Result<()> {
        let size = self.image.lock().await.size();
        negotiate(&mut stream, size).await?;
        while stream.read_u32().await? == REQUEST_MAGIC {
            let _flags = stream.read_u16().await?;
            let command = stream.read_u16().await?;
            let cookie = stream.read_u64().await?;
            let offset = stream.read_u64().await?;
            let len = stream.read_u32().await?;
            if command != COMMAND_READ || len > MESSAGE_BYTES_MAX {
                break;
            }

            let read = self.image.lock().await.read_at(offset, len as usize).await;
            let read = read.inspect_err(|error| _ = self.first_failure.set(error.to_string()));
            let bytes = read.ok().filter(|bytes| bytes.len() == len as usize);
            stream.write_u32(SIMPLE_REPLY_MAGIC).await?;
            stream.write_u32(if bytes.is_some() { 0 } else { ERROR_IO }).await?;
            stream.write_u64(cookie).await?;
            stream.write_all(&bytes.unwrap_or_default()).await?;
            stream.flush().await?;
        }
        Ok(())
    }
}

/// Declines every option but the one that starts the transmission.
async fn negotiate(stream: &mut BufStream<UnixStream>, size: u64) -> io::Result<()> {
    stream.write_all(GREETING).await?;
    stream.flush().await?;
    let _client_flags = stream.read_u32().await?;
    while stream.read_u64().await? == OPTION_MAGIC {
        let option = stream.read_u32().await?;
        let len = stream.read_u32().await?;
        tokio::io::copy(&mut (&mut *stream).take(len.into()), &mut tokio::io::sink()).await?;

        let info = [&[0, 0][..], &size.to_be_bytes(), &READ_ONLY_FLAGS.to_be_bytes()].concat();
        let replies: &[(u32, &[u8])] =
            if option == OPTION_GO { &[(REPLY_INFO, &info), (REPLY_ACK, &[])] } else { &[(REPLY_UNSUPPORTED, &[])] };
        for (kind, payload) in replies {
            stream.write_u64(OPTION_REPLY_MAGIC).await?;
            stream.write_u32(option).await?;
            stream.write_u32(*kind).await?;
            stream.write_u32(payload.len() as u32).await?;
            stream.write_all(payload).await?;
        }
        stream.flush().await?;
        if option == OPTION_GO {
            return Ok(());
        }
    }
    Err(io::ErrorKind::InvalidData.into())
}
