//! The machine's users: their profiles, and the sessions in which they are signed in.

use std::{
    ffi::OsString,
    io,
    os::windows::{
        ffi::{OsStrExt as _, OsStringExt as _},
        io::{AsRawHandle as _, FromRawHandle as _, OwnedHandle},
    },
    path::{Path, PathBuf},
    ptr::{null, null_mut},
};

use windows_sys::{
    Win32::{
        Foundation::{CloseHandle, ERROR_SUCCESS},
        System::{
            Environment::{CreateEnvironmentBlock, DestroyEnvironmentBlock},
            Registry::{HKEY_LOCAL_MACHINE, RRF_RT_REG_SZ, RegGetValueW},
            RemoteDesktop::{WTSActive, WTSEnumerateSessionsW, WTSFreeMemory, WTSQueryUserToken},
            Threading::{
                CREATE_NO_WINDOW, CREATE_UNICODE_ENVIRONMENT, CreateProcessAsUserW, PROCESS_INFORMATION,
                STARTF_FORCEOFFFEEDBACK, STARTUPINFOW,
            },
        },
    },
    core::w,
};

use super::security::{succeeded, terminated};

/// Returns the profile directory of a SID in text form. Only administrators can change this part of the registry.
pub fn profile_dir(sid: &str) -> io::Result<PathBuf> {
    let key = terminated(&format!(r"SOFTWARE\Microsoft\Windows NT\CurrentVersion\ProfileList\{sid}"));
    let mut path = [0_u16; 1024];
    let mut len = size_of_val(&path) as u32;
    let buffer = path.as_mut_ptr().cast();
    let name = w!("ProfileImagePath");
    // SAFETY: Both names end with NUL, and the call writes at most `len` bytes. It expands variables in the value.
    match unsafe { RegGetValueW(HKEY_LOCAL_MACHINE, key.as_ptr(), name, RRF_RT_REG_SZ, null_mut(), buffer, &mut len) } {
        ERROR_SUCCESS => Ok(OsString::from_wide(path.split(|unit| *unit == 0).next().unwrap_or_default()).into()),
        code => Err(io::Error::from_raw_os_error(code.cast_signed())),
    }
}

/// The sessions at which a user is working.
pub fn active() -> io::Result<Vec<u32>> {
    let mut list = null_mut();
    let mut count = 0;
    // SAFETY: A null server means this machine. A successful call returns `count` entries, which are freed once.
    unsafe {
        succeeded(WTSEnumerateSessionsW(null_mut(), 0, 1, &mut list, &mut count))?;
        let sessions = (0..count as usize).map(|index| &*list.add(index));
        let active = sessions.filter(|session| session.State == WTSActive).map(|session| session.SessionId).collect();
        WTSFreeMemory(list.cast());
        Ok(active)
    }
}

/// Starts a program without a window, as the user of a session and on that user's desktop. Only SYSTEM may do this.
pub fn start_in(session: u32, program: &Path, arguments: &str) -> io::Result<()> {
    let mut handle = null_mut();
    // SAFETY: After a successful call, nothing else owns the new handle.
    let token = unsafe {
        succeeded(WTSQueryUserToken(session, &mut handle))?;
        OwnedHandle::from_raw_handle(handle)
    };
    let program: Vec<u16> = program.as_os_str().encode_wide().chain([0]).collect();
    let mut line = terminated(&format!("nuthatch {arguments}"));
    let mut desktop = terminated(r"winsta0\default");
    let startup = STARTUPINFOW {
        cb: size_of::<STARTUPINFOW>() as u32,
        lpDesktop: desktop.as_mut_ptr(),
        dwFlags: STARTF_FORCEOFFFEEDBACK,
        ..STARTUPINFOW::default()
    };
    let mut started = PROCESS_INFORMATION::default();
    let mut environment = null_mut();
    // SAFETY: All texts end with NUL. The environment and the two new handles are released once, after their last use.
    unsafe {
        // The process inherits neither variables nor handles, because those of the service may lead to its keys.
        succeeded(CreateEnvironmentBlock(&mut environment, token.as_raw_handle(), 0))?;
        let result = succeeded(CreateProcessAsUserW(
            token.as_raw_handle(),
            program.as_ptr(),
            line.as_mut_ptr(),
            null(),
            null(),
            0,
            CREATE_NO_WINDOW | CREATE_UNICODE_ENVIRONMENT,
            environment,
            null(),
            &startup,
            &mut started,
        ));
        DestroyEnvironmentBlock(environment);
        result?;
        CloseHandle(started.hThread);
        CloseHandle(started.hProcess);
    }
    Ok(())
}
