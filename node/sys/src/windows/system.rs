//! The machine's name, drives and known folders.

use std::{
    ffi::OsString,
    fs::OpenOptions,
    os::windows::{ffi::OsStringExt as _, fs::OpenOptionsExt as _, io::AsRawHandle as _},
    path::PathBuf,
    ptr::null_mut,
};

pub use windows_sys::Win32::UI::Shell::{
    FOLDERID_ProgramData as PROGRAM_DATA, FOLDERID_ProgramFiles as PROGRAM_FILES, FOLDERID_UserProfiles as PROFILES,
};
use windows_sys::{
    Win32::{
        Storage::FileSystem::{
            BusType1394, BusTypeFileBackedVirtual, BusTypeSd, BusTypeUsb, GetDriveTypeW, QueryDosDeviceW,
        },
        System::{
            Com::CoTaskMemFree,
            IO::DeviceIoControl,
            Ioctl::{IOCTL_STORAGE_QUERY_PROPERTY, STORAGE_DEVICE_DESCRIPTOR, STORAGE_PROPERTY_QUERY},
            LibraryLoader::{GetModuleHandleW, GetProcAddress},
            SystemInformation::{ComputerNamePhysicalDnsHostname, GetComputerNameExW},
            WindowsProgramming::DRIVE_FIXED,
        },
        UI::Shell::SHGetKnownFolderPath,
    },
    core::{GUID, s, w},
};

/// Returns the host name without its domain, or an empty string.
pub fn host_name() -> String {
    let mut name = [0; 256];
    let mut len = name.len() as u32;
    // SAFETY: the call writes at most `len` units.
    match unsafe { GetComputerNameExW(ComputerNamePhysicalDnsHostname, name.as_mut_ptr(), &mut len) } {
        0 => String::new(),
        _ => String::from_utf16_lossy(&name[..len as usize]),
    }
}

/// Whether a drive letter belongs to a local disk whose medium cannot be removed.
pub fn is_fixed_drive(letter: u8) -> bool {
    let root = [letter, b':', b'\\', 0].map(u16::from);
    // SAFETY: the path ends with NUL.
    unsafe { GetDriveTypeW(root.as_ptr()) == DRIVE_FIXED }
}

/// Whether a drive letter belongs to a volume on a disk, and not to `subst` or a program such as a cloud's client.
pub fn is_disk_volume(letter: u8) -> bool {
    let drive = [letter, b':', 0].map(u16::from);
    let mut target = [0; 512];
    // SAFETY: the name ends with NUL, and the call writes at most the given number of units.
    unsafe { QueryDosDeviceW(drive.as_ptr(), target.as_mut_ptr(), target.len() as u32) };
    String::from_utf16_lossy(&target).starts_with(r"\Device\Harddisk")
}

/// Whether a drive is on USB or FireWire, a memory card or a mounted image. Windows calls most of those fixed.
pub fn is_pluggable_drive(letter: u8) -> bool {
    let Ok(volume) = OpenOptions::new().access_mode(0).open(format!(r"\\.\{}:", char::from(letter))) else {
        return false;
    };
    // The default query asks for the device's descriptor.
    let query = STORAGE_PROPERTY_QUERY::default();
    let mut device = STORAGE_DEVICE_DESCRIPTOR::default();
    let mut returned = 0;
    // SAFETY: the handle is synchronous, and each buffer has the size that is given for it.
    let has_answer = unsafe {
        DeviceIoControl(
            volume.as_raw_handle(),
            IOCTL_STORAGE_QUERY_PROPERTY,
            (&raw const query).cast(),
            size_of_val(&query) as u32,
            (&raw mut device).cast(),
            size_of::<STORAGE_DEVICE_DESCRIPTOR>() as u32,
            &mut returned,
            null_mut(),
        ) != 0
    };
    has_answer && [BusTypeUsb, BusType1394, BusTypeSd, BusTypeFileBackedVirtual].contains(&device.BusType)
}

/// Returns the location of a known folder.
pub fn known_folder(id: &GUID) -> Option<PathBuf> {
    let mut text = null_mut();
    // SAFETY: a successful call returns a string that ends with NUL. The caller frees it whatever the result.
    unsafe {
        let path = (SHGetKnownFolderPath(id, 0, null_mut(), &mut text) >= 0).then(|| {
            let units: Vec<u16> = (0..).map(|at| *text.add(at)).take_while(|unit| *unit != 0).collect();
            OsString::from_wide(&units).into()
        });
        CoTaskMemFree(text.cast());
        path
    }
}

/// Whether this process runs under Wine.
pub fn is_wine() -> bool {
    // SAFETY: both names end with NUL, and ntdll is always loaded.
    unsafe { GetProcAddress(GetModuleHandleW(w!("ntdll.dll")), s!("wine_get_version")).is_some() }
}
