//! Security descriptors, and the identity and privileges of this process.

use std::{
    fs::File,
    io,
    os::windows::io::{AsRawHandle as _, FromRawHandle as _, OwnedHandle},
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
pub fn descriptor_of(file: &File) -> io::Result<Vec<u8>> {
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
    // A `TOKEN_USER` and the longest SID take 84 bytes.
    let token = token(api::TOKEN_QUERY)?;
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
    // This is S-1-5-32-544.
    let mut sid = [u32::from_le_bytes([1, 2, 0, 0]), u32::from_le_bytes([0, 0, 0, 5]), 32, 544];
    let mut is_member = 0;
    // SAFETY: the SID is well formed, and a null token means that of the caller.
    unsafe { api::CheckTokenMembership(null_mut(), sid.as_mut_ptr().cast(), &mut is_member) != 0 && is_member != 0 }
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

fn succeeded(result: BOOL) -> io::Result<()> {
    if result == 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

fn terminated(text: &str) -> Vec<u16> {
    text.encode_utf16().chain([0]).collect()
}
