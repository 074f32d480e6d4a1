//! Named pipes with a chosen security descriptor, and the identity of a pipe's caller.

use std::{
    fs::File,
    io,
    os::windows::{
        fs::OpenOptionsExt as _,
        io::{AsRawHandle as _, FromRawHandle as _, IntoRawHandle as _, OwnedHandle},
    },
    path::Path,
    ptr::null_mut,
};

use tokio::net::windows::named_pipe::{NamedPipeClient, NamedPipeServer, ServerOptions};
use windows_sys::Win32::{
    Security::{SECURITY_ATTRIBUTES, TOKEN_QUERY},
    Storage::FileSystem::{
        FILE_FLAG_OVERLAPPED, FILE_READ_ATTRIBUTES, FILE_READ_DATA, FILE_WRITE_DATA, READ_CONTROL,
        SECURITY_IDENTIFICATION, SYNCHRONIZE,
    },
    System::{
        Pipes::ImpersonateNamedPipeClient,
        Threading::{GetCurrentThread, OpenThreadToken},
    },
};

use super::security::{Descriptor, Impersonation, succeeded, user_of};

/// The rights that a caller needs. `GENERIC_WRITE` would include the right to create instances of the pipe.
pub const CALLER_RIGHTS: u32 = FILE_READ_DATA | FILE_WRITE_DATA | FILE_READ_ATTRIBUTES | READ_CONTROL | SYNCHRONIZE;

/// Creates an instance of a pipe. The descriptor of the first instance applies to all.
pub fn create(name: &Path, options: &ServerOptions, descriptor: &Descriptor) -> io::Result<NamedPipeServer> {
    let mut attributes = SECURITY_ATTRIBUTES {
        nLength: size_of::<SECURITY_ATTRIBUTES>() as u32,
        lpSecurityDescriptor: descriptor.0,
        bInheritHandle: 0,
    };
    // SAFETY: The attributes and their descriptor are valid during the call.
    unsafe { options.create_with_security_attributes_raw(name, (&raw mut attributes).cast()) }
}

/// Connects to a pipe. Its server can identify the caller, but cannot act with the caller's rights.
pub fn open(name: &Path) -> io::Result<NamedPipeClient> {
    let mut options = File::options();
    options.access_mode(CALLER_RIGHTS).custom_flags(FILE_FLAG_OVERLAPPED).security_qos_flags(SECURITY_IDENTIFICATION);
    let handle = options.open(name)?.into_raw_handle();
    // SAFETY: The handle is open for overlapped I/O, and nothing else owns it.
    unsafe { NamedPipeClient::from_raw_handle(handle) }
}

/// Returns the binary SID of the user who has connected. It fails until something has been read from the pipe.
pub fn caller_sid(pipe: &NamedPipeServer) -> io::Result<Vec<u8>> {
    // SAFETY: The handle is open.
    succeeded(unsafe { ImpersonateNamedPipeClient(pipe.as_raw_handle()) })?;
    let impersonation = Impersonation;
    let mut handle = null_mut();
    // SAFETY: The handle of the current thread is always valid, and nothing else owns the new handle.
    let token = unsafe {
        // The token is opened with the rights of the process, because the caller's own may not be used.
        succeeded(OpenThreadToken(GetCurrentThread(), TOKEN_QUERY, 1, &mut handle))?;
        OwnedHandle::from_raw_handle(handle)
    };
    drop(impersonation);
    user_of(&token)
}
