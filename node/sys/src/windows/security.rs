//! Security descriptors, and the identity and privileges of this process.

use std::{
    fs::File,
    io,
    os::windows::io::{AsRawHandle, FromRawHandle as _, OwnedHandle},
    ptr::{null, null_mut},
};

use windows_sys::{
    Wdk::Storage::FileSystem::NtQuerySecurityObject,
    Win32::{
        Foundation::{ERROR_SUCCESS, GetLastError, LUID, LocalFree, STATUS_BUFFER_TOO_SMALL},
        Security::{self as api, Authorization as authorization},
        System::Threading::{GetCurrentProcess, OpenProcessToken},
    },
    core::BOOL,
};

use super::file::check;

/// An access control list has at most 64 KiB, and the owner is short.
const DESCRIPTOR_BYTES_MAX: usize = 65 << 10;

/// The SID S-1-5-32-544.
const ADMINISTRATORS: [u32; 4] = [u32::from_le_bytes([1, 2, 0, 0]), u32::from_le_bytes([0, 0, 0, 5]), 32, 544];
/// The SID S-1-5-18.
const SYSTEM: [u32; 3] = [u32::from_le_bytes([1, 1, 0, 0]), u32::from_le_bytes([0, 0, 0, 5]), 18];

/// A security descriptor to give to a file.
#[derive(Debug)]
pub struct Descriptor(pub(super) api::PSECURITY_DESCRIPTOR);

impl Descriptor {
    /// Parses the Security Descriptor Definition Language.
    pub fn from_sddl(text: &str) -> io::Result<Self> {
        let text = terminated(text);
        let mut descriptor = null_mut();
        // SAFETY: the text ends with NUL, and the size is optional.
        succeeded(unsafe {
            authorization::ConvertStringSecurityDescriptorToSecurityDescriptorW(
                text.as_ptr(),
                authorization::SDDL_REVISION_1,
                &mut descriptor,
                null_mut(),
            )
        })?;
        Ok(Self(descriptor))
    }

    /// Replaces the DACL of a directory, which stops inheriting. Entries below it inherit the new rights.
    pub fn protect(&self, directory: &File) -> io::Result<()> {
        let mut is_present = 0;
        let mut list = null_mut();
        let mut is_default = 0;
        // SAFETY: the descriptor is valid until `self` is dropped.
        succeeded(unsafe { api::GetSecurityDescriptorDacl(self.0, &mut is_present, &mut list, &mut is_default) })?;
        let parts = api::DACL_SECURITY_INFORMATION | api::PROTECTED_DACL_SECURITY_INFORMATION;
        let handle = directory.as_raw_handle();
        let kind = authorization::SE_FILE_OBJECT;
        // SAFETY: `list` points into the descriptor, and the parts that are not set may be null.
        match unsafe { authorization::SetSecurityInfo(handle, kind, parts, null_mut(), null_mut(), list, null()) } {
            ERROR_SUCCESS => Ok(()),
            code => Err(io::Error::from_raw_os_error(code.cast_signed())),
        }
    }
}

impl Drop for Descriptor {
    fn drop(&mut self) {
        // SAFETY: the conversion allocated it with `LocalAlloc`, and it is freed once.
        unsafe { LocalFree(self.0) };
    }
}

/// Returns the owner and DACL of a file that was opened with `READ_CONTROL`, as a self-relative descriptor.
pub fn descriptor_of(file: &impl AsRawHandle) -> io::Result<Vec<u8>> {
    let query = |len: usize| {
        let mut words = vec![0_u32; len / 4];
        let mut needed = 0;
        let parts = api::OWNER_SECURITY_INFORMATION | api::DACL_SECURITY_INFORMATION;
        // SAFETY: the kernel writes at most `len` bytes, and both lengths below are multiples of 4.
        let status = unsafe {
            NtQuerySecurityObject(file.as_raw_handle(), parts, words.as_mut_ptr().cast(), len as u32, &mut needed)
        };
        (status, words)
    };
    let (status, words) = match query(512) {
        (STATUS_BUFFER_TOO_SMALL, _) => query(DESCRIPTOR_BYTES_MAX),
        answer => answer,
    };
    check(status)?;
    Ok(words.into_iter().flat_map(u32::to_le_bytes).collect())
}

/// Returns the binary SID of the user that this process runs as.
pub fn user_sid() -> io::Result<Vec<u8>> {
    user_of(&token(api::TOKEN_QUERY)?)
}

/// Returns the binary SID of a token's user.
pub(super) fn user_of(token: &OwnedHandle) -> io::Result<Vec<u8>> {
    // A `TOKEN_USER` and the longest SID take 84 bytes.
    let mut words = [0_u64; 16];
    let mut needed = 0;
    let len = size_of_val(&words) as u32;
    let buffer = words.as_mut_ptr();
    // SAFETY: the call fills the aligned buffer with a `TOKEN_USER`, which points to a valid SID in the same buffer.
    unsafe {
        succeeded(api::GetTokenInformation(token.as_raw_handle(), api::TokenUser, buffer.cast(), len, &mut needed))?;
        let sid = (*buffer.cast::<api::TOKEN_USER>()).User.Sid;
        Ok(std::slice::from_raw_parts(sid.cast::<u8>(), api::GetLengthSid(sid) as usize).to_vec())
    }
}

/// Whether the Administrators group is enabled in this process, as it is for SYSTEM and after elevation.
pub fn is_administrator() -> bool {
    let mut sid = ADMINISTRATORS;
    let mut is_member = 0;
    // SAFETY: the SID is well formed, and a null token means that of the caller.
    unsafe { api::CheckTokenMembership(null_mut(), sid.as_mut_ptr().cast(), &mut is_member) != 0 && is_member != 0 }
}

/// Makes the Administrators group the owner of all that this process creates. It fails without elevation.
pub fn create_as_administrators() -> io::Result<()> {
    let token = token(api::TOKEN_ADJUST_DEFAULT)?;
    let mut sid = ADMINISTRATORS;
    let owner = api::TOKEN_OWNER { Owner: sid.as_mut_ptr().cast() };
    let len = size_of_val(&owner) as u32;
    // SAFETY: `owner` is the structure of this class, and its SID is well formed.
    succeeded(unsafe {
        api::SetTokenInformation(token.as_raw_handle(), api::TokenOwner, (&raw const owner).cast(), len)
    })
}

/// Runs `work` on this thread without privileges, and without the rights of SYSTEM and Administrators.
pub fn as_ordinary_user<T>(work: impl FnOnce() -> T) -> io::Result<T> {
    let own = token(api::TOKEN_DUPLICATE | api::TOKEN_QUERY | api::TOKEN_IMPERSONATE)?;
    let mut administrators = ADMINISTRATORS;
    let mut system = SYSTEM;
    let disabled = [administrators.as_mut_ptr(), system.as_mut_ptr()]
        .map(|sid| api::SID_AND_ATTRIBUTES { Sid: sid.cast(), Attributes: 0 });
    let mut handle = null_mut();
    // SAFETY: the list has two well-formed SIDs, the other lists are empty, and nothing else owns the new handle.
    let restricted = unsafe {
        let flags = api::DISABLE_MAX_PRIVILEGE;
        let own = own.as_raw_handle();
        succeeded(api::CreateRestrictedToken(own, flags, 2, disabled.as_ptr(), 0, null(), 0, null(), &mut handle))?;
        OwnedHandle::from_raw_handle(handle)
    };
    // SAFETY: the handle is open.
    succeeded(unsafe { api::ImpersonateLoggedOnUser(restricted.as_raw_handle()) })?;
    let _impersonation = Impersonation;
    Ok(work())
}

/// Gives a thread its own identity back when it is dropped.
pub(super) struct Impersonation;

impl Drop for Impersonation {
    fn drop(&mut self) {
        // SAFETY: the call has no arguments.
        if unsafe { api::RevertToSelf() } == 0 {
            // The thread would go on to do other work under the wrong identity.
            std::process::abort();
        }
    }
}

/// Enables a privilege such as `SeBackupPrivilege`, and returns false if this process does not hold it.
pub fn enable_privilege(name: &str) -> bool {
    let Ok(token) = token(api::TOKEN_ADJUST_PRIVILEGES) else { return false };
    let name = terminated(name);
    let mut id = LUID::default();
    // SAFETY: the name ends with NUL.
    if unsafe { api::LookupPrivilegeValueW(null(), name.as_ptr(), &mut id) } == 0 {
        return false;
    }
    let privilege = api::LUID_AND_ATTRIBUTES { Luid: id, Attributes: api::SE_PRIVILEGE_ENABLED };
    let wanted = api::TOKEN_PRIVILEGES { PrivilegeCount: 1, Privileges: [privilege] };
    // SAFETY: the list has the one entry that it declares, and the previous state is optional.
    unsafe {
        api::AdjustTokenPrivileges(token.as_raw_handle(), 0, &wanted, 0, null_mut(), null_mut()) != 0
            && GetLastError() == ERROR_SUCCESS
    }
}

fn token(access: u32) -> io::Result<OwnedHandle> {
    let mut handle = null_mut();
    // SAFETY: after a successful call, nothing else owns the new handle.
    unsafe {
        succeeded(OpenProcessToken(GetCurrentProcess(), access, &mut handle))?;
        Ok(OwnedHandle::from_raw_handle(handle))
    }
}

pub(super) fn succeeded(result: BOOL) -> io::Result<()> {
    if result == 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

pub(super) fn terminated(text: &str) -> Vec<u16> {
    text.encode_utf16().chain([0]).collect()
}
