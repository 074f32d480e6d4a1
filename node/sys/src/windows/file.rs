//! Opens and changes files through the native API, which takes names literally and relative to a directory's handle.

use std::{
    ffi::c_void,
    fs::File,
    io,
    os::windows::io::{AsRawHandle as _, FromRawHandle as _, OwnedHandle},
    ptr::{null, null_mut},
    sync::LazyLock,
};

pub use windows_sys::Win32::Storage::FileSystem::{
    DELETE, FILE_ADD_FILE, FILE_ADD_SUBDIRECTORY, FILE_GENERIC_READ, FILE_GENERIC_WRITE, FILE_LIST_DIRECTORY,
    FILE_WRITE_ATTRIBUTES, READ_CONTROL, WRITE_DAC,
};
use windows_sys::{
    Wdk::{Foundation::OBJECT_ATTRIBUTES, Storage::FileSystem as nt},
    Win32::{
        Foundation::{self as base, HANDLE, NTSTATUS, UNICODE_STRING},
        Storage::FileSystem as fs,
        System::{
            IO::IO_STATUS_BLOCK,
            Ioctl::{FSCTL_SET_REPARSE_POINT, FSCTL_SET_SPARSE},
            LibraryLoader::{GetModuleHandleW, GetProcAddress},
        },
    },
    core::{s, w},
};

use super::{file_info::Basic, security::Descriptor};

/// The treatment of a name by [`open`]. Only `Follow` processes reparse points.
#[derive(Clone, Copy)]
pub enum Mode<'a> {
    /// Opens an existing entry itself.
    Open,
    /// Opens an existing entry through links and file system filters.
    Follow,
    /// Creates a file. Without a descriptor, it inherits its access rights.
    CreateFile(Option<&'a Descriptor>),
    /// Creates a directory likewise.
    CreateDirectory(Option<&'a Descriptor>),
    /// Opens a file, or creates it if it is missing.
    OpenOrCreate(&'a Descriptor),
}

/// Opens `name` in the directory `at`, or an absolute native path. An empty name opens `at` itself again.
///
/// The handle allows all sharing, can always read attributes, and uses the backup and restore privileges if they are
/// enabled.
pub fn open(at: Option<&File>, name: &[u16], access: u32, mode: Mode<'_>) -> io::Result<File> {
    open_with(at, name, access, mode, nt::FILE_SYNCHRONOUS_IO_NONALERT)
}

/// Opens an entry of `at` for its attributes only, with a handle on which requests may stay pending.
pub(super) fn open_overlapped(at: &File, name: &[u16]) -> io::Result<OwnedHandle> {
    open_with(Some(at), name, 0, Mode::Open, 0).map(OwnedHandle::from)
}

fn open_with(at: Option<&File>, name: &[u16], access: u32, mode: Mode<'_>, io_option: u32) -> io::Result<File> {
    const NO_FOLLOW: u32 = nt::FILE_OPEN_REPARSE_POINT;
    let (disposition, options, descriptor) = match mode {
        Mode::Open => (nt::FILE_OPEN, NO_FOLLOW, None),
        Mode::Follow => (nt::FILE_OPEN, 0, None),
        Mode::CreateFile(descriptor) => (nt::FILE_CREATE, NO_FOLLOW | nt::FILE_NON_DIRECTORY_FILE, descriptor),
        Mode::CreateDirectory(descriptor) => (nt::FILE_CREATE, NO_FOLLOW | nt::FILE_DIRECTORY_FILE, descriptor),
        Mode::OpenOrCreate(descriptor) => (nt::FILE_OPEN_IF, NO_FOLLOW | nt::FILE_NON_DIRECTORY_FILE, Some(descriptor)),
    };
    let len = u16::try_from(size_of_val(name)).map_err(|_| io::ErrorKind::InvalidFilename)?;
    // The kernel checks the address of an empty name too.
    let text: &[u16] = if name.is_empty() { &[0] } else { name };
    let name = UNICODE_STRING { Length: len, MaximumLength: len, Buffer: text.as_ptr().cast_mut() };
    let mut handle = null_mut();
    let mut attempt = |flags: u32| {
        let object = OBJECT_ATTRIBUTES {
            Length: size_of::<OBJECT_ATTRIBUTES>() as u32,
            RootDirectory: at.map_or(null_mut(), |at| at.as_raw_handle()),
            ObjectName: &name,
            Attributes: base::OBJ_CASE_INSENSITIVE | flags,
            SecurityDescriptor: descriptor.map_or(null(), |descriptor| descriptor.0.cast_const().cast()),
            SecurityQualityOfService: null(),
        };
        // SAFETY: the name, the descriptor and the directory's handle outlive the call, which only reads them.
        unsafe {
            nt::NtCreateFile(
                &mut handle,
                access | fs::FILE_READ_ATTRIBUTES | fs::SYNCHRONIZE,
                &object,
                &mut IO_STATUS_BLOCK::default(),
                null(),
                fs::FILE_ATTRIBUTE_NORMAL,
                fs::FILE_SHARE_READ | fs::FILE_SHARE_WRITE | fs::FILE_SHARE_DELETE,
                disposition,
                options | nt::FILE_OPEN_FOR_BACKUP_INTENT | io_option,
                null(),
                0,
            )
        }
    };
    // Another user can turn `at` itself into a junction while it is empty. Early releases of Windows 10 lack the flag.
    let flags = if at.is_some() && options & NO_FOLLOW != 0 { base::OBJ_DONT_REPARSE } else { 0 };
    let status = match attempt(flags) {
        base::STATUS_INVALID_PARAMETER if flags != 0 => attempt(0),
        status => status,
    };
    check(match (status, disposition) {
        // Both would be reported as a denial of access.
        (base::STATUS_DELETE_PENDING, nt::FILE_OPEN) => base::STATUS_OBJECT_NAME_NOT_FOUND,
        (base::STATUS_FILE_IS_A_DIRECTORY, nt::FILE_CREATE) => base::STATUS_OBJECT_NAME_COLLISION,
        _ => status,
    })?;
    // SAFETY: the call has succeeded, and nothing else owns the new handle.
    Ok(unsafe { File::from_raw_handle(handle) })
}

/// Opens the same file again with other access rights, whatever its name is by now.
pub fn reopen(file: &File, access: u32) -> io::Result<File> {
    open(Some(file), &[], access, Mode::Open)
}

/// Converts the status of a native call.
pub(super) fn check(status: NTSTATUS) -> io::Result<()> {
    match status {
        // Only an overlapped handle gets here. The kernel would later write to a buffer that no longer exists.
        base::STATUS_PENDING => std::process::abort(),
        0.. => Ok(()),
        // SAFETY: the function takes any number.
        _ => Err(io::Error::from_raw_os_error(unsafe { base::RtlNtStatusToDosError(status) }.cast_signed())),
    }
}

/// Whether an error means that the file system or this release of Windows lacks an operation.
pub fn is_unsupported(error: &io::Error) -> bool {
    let codes = [base::ERROR_INVALID_FUNCTION, base::ERROR_INVALID_PARAMETER, base::ERROR_NOT_SUPPORTED];
    codes.into_iter().any(|code| has_code(error, code))
}

/// Whether an error means that a cloud provider cannot supply something at present.
pub fn is_cloud_unavailable(error: &io::Error) -> bool {
    let codes = [
        base::ERROR_CLOUD_FILE_PROVIDER_NOT_RUNNING,
        base::ERROR_CLOUD_FILE_NETWORK_UNAVAILABLE,
        base::ERROR_CLOUD_FILE_ACCESS_DENIED,
        base::ERROR_CLOUD_FILE_READ_ONLY_VOLUME,
    ];
    codes.into_iter().any(|code| has_code(error, code))
}

/// Whether an error can mean that another process has the file open.
pub fn may_be_in_use(error: &io::Error) -> bool {
    has_code(error, base::ERROR_SHARING_VIOLATION) || has_code(error, base::ERROR_ACCESS_DENIED)
}

pub(super) fn has_code(error: &io::Error, code: u32) -> bool {
    error.raw_os_error() == Some(code.cast_signed())
}

/// Sets a class of information whose structure is given as words, which ensures its alignment.
fn set(file: &File, class: nt::FILE_INFORMATION_CLASS, words: &[u64]) -> io::Result<()> {
    let mut status = IO_STATUS_BLOCK::default();
    let len = size_of_val(words) as u32;
    // SAFETY: the kernel reads at most `len` bytes, and no class used here contains a pointer.
    check(unsafe { nt::NtSetInformationFile(file.as_raw_handle(), &mut status, words.as_ptr().cast(), len, class) })
}

/// Sets the creation time, the modification time and the attributes. `None` leaves a value as it is.
pub fn set_basic(file: &File, created: Option<i64>, written: Option<i64>, attributes: Option<u32>) -> io::Result<()> {
    // Zero means no change, and negative times are commands.
    let time = |ticks: Option<i64>| ticks.map_or(0, |ticks| ticks.max(1).cast_unsigned());
    let attributes = attributes.map_or(0, |attributes| attributes | fs::FILE_ATTRIBUTE_NORMAL);
    set(file, nt::FileBasicInformation, &[time(created), 0, time(written), 0, attributes.into()])
}

/// Sets the modification time and the change time back to earlier values.
pub fn restore_times(file: &File, earlier: &Basic) -> io::Result<()> {
    set(file, nt::FileBasicInformation, &[0, 0, earlier.written.cast_unsigned(), earlier.changed.cast_unsigned(), 0])
}

/// Builds a `FILE_RENAME_INFORMATION` or `FILE_LINK_INFORMATION` for a 64-bit process.
fn new_name(flags: u32, at: Option<&File>, name: &[u16]) -> Vec<u64> {
    const { assert!(std::mem::offset_of!(nt::FILE_RENAME_INFORMATION, FileName) == 20) };
    let mut tail = (size_of_val(name) as u32).to_le_bytes().to_vec();
    tail.extend(name.iter().flat_map(|unit| unit.to_le_bytes()));
    tail.extend([0; 8]);
    let mut words = vec![u64::from(flags), at.map_or(0, |at| at.as_raw_handle() as u64)];
    words.extend(tail.as_chunks().0.iter().copied().map(u64::from_le_bytes));
    words
}

/// Renames an entry of the directory `at`, which was opened with [`DELETE`].
///
/// NTFS since Windows 10 1809 also replaces a file that is open or read-only. Elsewhere that is a denial of access.
pub fn rename(file: &File, at: &File, name: &[u16], replace: bool) -> io::Result<()> {
    const POSIX: u32 =
        nt::FILE_RENAME_REPLACE_IF_EXISTS | nt::FILE_RENAME_POSIX_SEMANTICS | nt::FILE_RENAME_IGNORE_READONLY_ATTRIBUTE;
    if replace && set(file, nt::FileRenameInformationEx, &new_name(POSIX, Some(at), name)).is_ok() {
        return Ok(());
    }
    match set(file, nt::FileRenameInformation, &new_name(replace.into(), Some(at), name)) {
        // Network file systems may refuse the handle. Without it, the name is relative to the file's own directory.
        Err(error) if is_unsupported(&error) => {
            set(file, nt::FileRenameInformation, &new_name(replace.into(), None, name))
        }
        renamed => renamed,
    }
}

/// Creates a hard link to `file` in the directory `at`.
pub fn hard_link(file: &File, at: &File, name: &[u16]) -> io::Result<()> {
    set(file, nt::FileLinkInformation, &new_name(0, Some(at), name))
}

/// Deletes a file, link or empty directory that was opened with [`DELETE`].
///
/// NTFS since Windows 10 1809 frees the name when this handle closes. Elsewhere the name stays until all handles have
/// closed, and a read-only file is refused.
pub fn delete(file: &File) -> io::Result<()> {
    const POSIX: u32 = nt::FILE_DISPOSITION_DELETE
        | nt::FILE_DISPOSITION_POSIX_SEMANTICS
        | nt::FILE_DISPOSITION_IGNORE_READONLY_ATTRIBUTE;
    set(file, nt::FileDispositionInformationEx, &[POSIX.into()])
        .or_else(|_| set(file, nt::FileDispositionInformation, &[1]))
}

/// Sends a control code to the file system, and returns the length of its answer in bytes. Both buffers hold integers.
pub(super) fn control<I: Copy + Into<u64>, O: Copy + Into<u64>>(
    file: &File,
    code: u32,
    input: &[I],
    output: &mut [O],
) -> io::Result<usize> {
    let mut status = IO_STATUS_BLOCK::default();
    // SAFETY: both buffers are valid for the given lengths, and no code used here takes pointers inside them.
    check(unsafe {
        nt::NtFsControlFile(
            file.as_raw_handle(),
            null_mut(),
            None,
            null(),
            &mut status,
            code,
            if input.is_empty() { null() } else { input.as_ptr().cast() },
            size_of_val(input) as u32,
            if output.is_empty() { null_mut() } else { output.as_mut_ptr().cast() },
            size_of_val(output) as u32,
        )
    })?;
    Ok(status.Information)
}

/// Turns an empty file or directory into a reparse point.
pub fn set_reparse_data(file: &File, data: &[u8]) -> io::Result<()> {
    match control::<_, u8>(file, FSCTL_SET_REPARSE_POINT, data, &mut []) {
        Err(error) if has_code(&error, base::ERROR_PRIVILEGE_NOT_HELD) => Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            "this user may not create symbolic links: restore as an administrator",
        )),
        set => set.map(drop),
    }
}

/// Lets the unwritten ranges of a file be holes.
pub fn set_sparse(file: &File) -> io::Result<()> {
    control::<u8, u8>(file, FSCTL_SET_SPARSE, &[], &mut []).map(drop)
}

/// Takes an exclusive lock until the file is closed, or fails with `WouldBlock`.
///
/// Windows enforces locks against readers, so the locked byte lies far beyond any content.
pub fn try_lock(file: &File) -> io::Result<()> {
    const OFFSET_HIGH: u32 = 1 << 29;
    // SAFETY: the call takes an open handle and numbers.
    if unsafe { fs::LockFile(file.as_raw_handle(), 0, OFFSET_HIGH, 1, 0) } != 0 {
        return Ok(());
    }
    let error = io::Error::last_os_error();
    Err(if has_code(&error, base::ERROR_LOCK_VIOLATION) { io::ErrorKind::WouldBlock.into() } else { error })
}

/// Writes a file's cached data to its disk, if possible without waiting for the disk to empty its own cache.
pub fn write_back(file: &File) -> io::Result<()> {
    type Flush = unsafe extern "system" fn(HANDLE, u32, *const c_void, u32, *mut IO_STATUS_BLOCK) -> NTSTATUS;
    const DATA_ONLY: u32 = 1;
    // Wine lacks the function, so it cannot be imported.
    static FLUSH: LazyLock<Option<Flush>> = LazyLock::new(|| {
        // SAFETY: ntdll is never unloaded, and `Flush` is the documented type of this function.
        unsafe {
            let address = GetProcAddress(GetModuleHandleW(w!("ntdll.dll")), s!("NtFlushBuffersFileEx"))?;
            Some(std::mem::transmute::<unsafe extern "system" fn() -> isize, Flush>(address))
        }
    });
    let Some(flush) = *FLUSH else { return file.sync_data() };
    // SAFETY: the handle is open, and the status block outlives the call.
    match check(unsafe { flush(file.as_raw_handle(), DATA_ONLY, null(), 0, &mut IO_STATUS_BLOCK::default()) }) {
        Err(error) if is_unsupported(&error) => file.sync_data(),
        flushed => flushed,
    }
}

/// Flushes a directory's entries and its disk's cache, where the file system and the access rights allow that.
pub fn flush_directory(directory: &File) -> io::Result<()> {
    let writable = reopen(directory, FILE_ADD_FILE).or_else(|_| reopen(directory, FILE_ADD_SUBDIRECTORY));
    match writable.map(|writable| writable.sync_all()) {
        Ok(Err(error)) if !is_unsupported(&error) && !may_be_in_use(&error) => Err(error),
        _ => Ok(()),
    }
}
