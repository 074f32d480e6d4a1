//! Job objects, which end a process together with all processes that it has started.

use std::{
    io,
    os::windows::io::{AsRawHandle as _, FromRawHandle as _, OwnedHandle},
    ptr,
};

use windows_sys::Win32::{
    Foundation::{HANDLE, NTSTATUS},
    System::{
        JobObjects::{
            AssignProcessToJobObject, CreateJobObjectW, JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE,
            JOBOBJECT_EXTENDED_LIMIT_INFORMATION, JobObjectExtendedLimitInformation, SetInformationJobObject,
        },
        Threading::{
            CREATE_NO_WINDOW, CREATE_SUSPENDED, OpenProcess, PROCESS_SET_QUOTA, PROCESS_SUSPEND_RESUME,
            PROCESS_TERMINATE,
        },
    },
};

// The standard library does not expose the thread handle that `ResumeThread` would need.
#[link(name = "ntdll")]
unsafe extern "system" {
    fn NtResumeProcess(process: HANDLE) -> NTSTATUS;
}

/// A job whose processes are killed when it is dropped, or when this process dies.
#[derive(Debug)]
pub struct Job(OwnedHandle);

impl Job {
    /// The creation flags for `adopt`. The process starts suspended, so that it cannot start another outside the job,
    /// and it does not receive this console's Ctrl-C.
    pub const CREATION_FLAGS: u32 = CREATE_SUSPENDED | CREATE_NO_WINDOW;

    /// Puts a suspended child process into a new job, and resumes it.
    pub fn adopt(process_id: u32) -> io::Result<Self> {
        const RIGHTS: u32 = PROCESS_SET_QUOTA | PROCESS_TERMINATE | PROCESS_SUSPEND_RESUME;
        // SAFETY: Both arguments are optional, and the result is null or a new handle.
        let job = Self(unsafe { owned(CreateJobObjectW(ptr::null(), ptr::null())) }?);
        job.set_limits(JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE)?;
        // SAFETY: The call takes no pointers, and the result is null or a new handle.
        let process = unsafe { owned(OpenProcess(RIGHTS, 0, process_id)) }?;
        // SAFETY: Both handles are open.
        if unsafe { AssignProcessToJobObject(job.0.as_raw_handle(), process.as_raw_handle()) } == 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: The handle is open.
        match unsafe { NtResumeProcess(process.as_raw_handle()) } {
            0.. => Ok(job),
            status => Err(io::Error::other(format!("cannot resume the process: status {status:#x}"))),
        }
    }

    /// Closes the job, and leaves its processes running.
    pub fn release(self) -> io::Result<()> {
        self.set_limits(0)
    }

    fn set_limits(&self, flags: u32) -> io::Result<()> {
        let mut limits = JOBOBJECT_EXTENDED_LIMIT_INFORMATION::default();
        limits.BasicLimitInformation.LimitFlags = flags;
        let class = JobObjectExtendedLimitInformation;
        let len = size_of_val(&limits) as u32;
        // SAFETY: The handle is open, and `limits` is the structure of this class, with `len` bytes.
        match unsafe { SetInformationJobObject(self.0.as_raw_handle(), class, (&raw const limits).cast(), len) } {
            0 => Err(io::Error::last_os_error()),
            _ => Ok(()),
        }
    }
}

/// # Safety
///
/// `handle` must be null, or an open handle that nothing else owns.
unsafe fn owned(handle: HANDLE) -> io::Result<OwnedHandle> {
    if handle.is_null() {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: The caller passes the ownership of an open handle.
    Ok(unsafe { OwnedHandle::from_raw_handle(handle) })
}
