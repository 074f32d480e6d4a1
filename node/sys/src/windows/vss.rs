//! A requester of the Volume Shadow Copy Service (VSS), through COM.
//!
//! Any call may block without limit, and COM security can be set only once, so a requester needs its own process.
//! The copies have the context `VSS_CTX_BACKUP`: Windows deletes them when the requester is dropped or its process ends.

use std::{
    io,
    ptr::{NonNull, null_mut},
};

use winapi::{
    shared::{
        guiddef::GUID,
        rpcdce::{RPC_C_AUTHN_LEVEL_PKT_PRIVACY, RPC_C_IMP_LEVEL_IDENTIFY},
        winerror::{E_ACCESSDENIED, E_NOTIMPL, HRESULT},
    },
    um::{
        combaseapi::{CoInitializeEx, CoInitializeSecurity},
        objbase::COINIT_MULTITHREADED,
        vsbackup::{CreateVssBackupComponents, IVssBackupComponents, VssFreeSnapshotProperties},
        vss::{IVssAsync, VSS_BT_COPY, VSS_CTX_BACKUP, VSS_SNAPSHOT_PROP},
        vsserror::{
            VSS_E_FLUSH_WRITES_TIMEOUT, VSS_E_HOLD_WRITES_TIMEOUT, VSS_E_INSUFFICIENT_STORAGE,
            VSS_E_MAXIMUM_NUMBER_OF_SNAPSHOTS_REACHED, VSS_E_SNAPSHOT_SET_IN_PROGRESS, VSS_E_VOLUME_NOT_SUPPORTED,
            VSS_S_ASYNC_FINISHED,
        },
    },
};

/// The null id. As a provider, it lets Windows choose.
const NO_ID: GUID = GUID { Data1: 0, Data2: 0, Data3: 0, Data4: [0; 8] };
const INFINITE: u32 = u32::MAX;

/// Prepares COM on this thread, and allows the writers of applications to call back into this process.
pub fn initialize() -> io::Result<()> {
    // SAFETY: The reserved argument is null, as required.
    check("CoInitializeEx", unsafe { CoInitializeEx(null_mut(), COINIT_MULTITHREADED) })?;
    let authentication = RPC_C_AUTHN_LEVEL_PKT_PRIVACY;
    let impersonation = RPC_C_IMP_LEVEL_IDENTIFY;
    // SAFETY: All pointers are optional or reserved. The count -1 means that no list of services is passed.
    check("CoInitializeSecurity", unsafe {
        CoInitializeSecurity(
            null_mut(),
            -1,
            null_mut(),
            null_mut(),
            authentication,
            impersonation,
            null_mut(),
            0,
            null_mut(),
        )
    })
}

/// The id of one copy in a set.
#[derive(Clone, Copy)]
pub struct CopyId(GUID);

/// A set of shadow copies that show the same moment. After an error of the kind `ResourceBusy`, a new set may succeed.
pub struct CopySet {
    components: NonNull<IVssBackupComponents>,
    /// Whether the writers expect to hear how the backup has ended.
    is_started: bool,
}

impl CopySet {
    /// Starts an empty set. It is a copy backup, so databases keep their logs and other backup programs are unaffected.
    pub fn start() -> io::Result<Self> {
        let mut created = null_mut();
        // SAFETY: The output pointer is valid.
        check("CreateVssBackupComponents", unsafe { CreateVssBackupComponents(&mut created) })?;
        let components = NonNull::new(created).ok_or_else(|| io::Error::other("VSS returned no requester"))?;
        let mut set = Self { components, is_started: false };
        let components = set.components();
        let mut id = NO_ID;
        // SAFETY: The document is optional, the output pointers are valid, and `wait` is given a method of VSS.
        unsafe {
            check("InitializeForBackup", components.InitializeForBackup(null_mut()))?;
            check("SetContext", components.SetContext(VSS_CTX_BACKUP.cast_signed()))?;
            check("SetBackupState", components.SetBackupState(false, false, VSS_BT_COPY, false))?;
            wait("GatherWriterMetadata", |operation| components.GatherWriterMetadata(operation))?;
            check("StartSnapshotSet", components.StartSnapshotSet(&mut id))?;
        }
        set.is_started = true;
        Ok(set)
    }

    fn components(&self) -> &IVssBackupComponents {
        // SAFETY: This value owns a reference to the object until it is dropped.
        unsafe { self.components.as_ref() }
    }

    /// Adds a drive. The error is `Unsupported` if no provider can copy it.
    pub fn add(&self, drive: char) -> io::Result<CopyId> {
        let mut root: Vec<u16> = format!("{drive}:\\\0").encode_utf16().collect();
        let components = self.components();
        let mut is_supported = 0;
        let mut id = NO_ID;
        // SAFETY: The name ends with NUL and outlives the calls, and the output pointers are valid.
        unsafe {
            check("IsVolumeSupported", components.IsVolumeSupported(NO_ID, root.as_mut_ptr(), &mut is_supported))?;
            if is_supported == 0 {
                return Err(failure("IsVolumeSupported", VSS_E_VOLUME_NOT_SUPPORTED));
            }
            check("AddToSnapshotSet", components.AddToSnapshotSet(root.as_mut_ptr(), NO_ID, &mut id))?;
        }
        Ok(CopyId(id))
    }

    /// Has the writers flush their data, and creates the copies.
    pub fn create(&self) -> io::Result<()> {
        // SAFETY: `wait` is given methods of VSS, and passes them a valid output pointer.
        unsafe {
            wait("PrepareForBackup", |operation| self.components().PrepareForBackup(operation))?;
            wait("DoSnapshotSet", |operation| self.components().DoSnapshotSet(operation))
        }
    }

    /// The path of a created copy, such as `\\?\GLOBALROOT\Device\HarddiskVolumeShadowCopy3`.
    pub fn device_path(&self, id: CopyId) -> io::Result<String> {
        // SAFETY: The structure holds only integers and raw pointers, for which zero is valid.
        let mut properties: VSS_SNAPSHOT_PROP = unsafe { std::mem::zeroed() };
        // SAFETY: The output pointer is valid.
        check("GetSnapshotProperties", unsafe { self.components().GetSnapshotProperties(id.0, &mut properties) })?;
        let start = properties.m_pwszSnapshotDeviceObject;
        let mut path = Vec::new();
        // SAFETY: The string is null or ends with NUL. It is freed once, after it has been copied.
        unsafe {
            while !start.is_null() && *start.add(path.len()) != 0 {
                path.push(*start.add(path.len()));
            }
            VssFreeSnapshotProperties(&mut properties);
        }
        Ok(String::from_utf16_lossy(&path))
    }

    /// Notifies the writers that the backup is over, and releases the copies.
    pub fn complete(mut self) -> io::Result<()> {
        // SAFETY: `wait` is given a method of VSS, and passes it a valid output pointer.
        unsafe { wait("BackupComplete", |operation| self.components().BackupComplete(operation)) }?;
        self.is_started = false;
        Ok(())
    }
}

impl Drop for CopySet {
    fn drop(&mut self) {
        // SAFETY: The object is alive, and is not used after its only reference is released.
        unsafe {
            if self.is_started {
                self.components().AbortBackup();
            }
            self.components().Release();
        }
    }
}

/// Starts an asynchronous operation and waits for its result.
///
/// # Safety
///
/// If `start` succeeds, it must have stored null or an owned reference in its argument.
unsafe fn wait(call: &str, start: impl FnOnce(*mut *mut IVssAsync) -> HRESULT) -> io::Result<()> {
    let mut operation = null_mut();
    let mut status = 0;
    check(call, start(&raw mut operation))?;
    // SAFETY: The caller guarantees the reference, which is released after its last use.
    unsafe {
        let operation = operation.as_ref().ok_or_else(|| io::Error::other(format!("{call} returned no operation")))?;
        let waited = check(call, operation.Wait(INFINITE));
        let queried = check(call, operation.QueryStatus(&mut status, null_mut()));
        operation.Release();
        waited.and(queried)?;
    }
    if status == VSS_S_ASYNC_FINISHED { Ok(()) } else { Err(failure(call, status)) }
}

fn check(call: &str, result: HRESULT) -> io::Result<()> {
    if result < 0 { Err(failure(call, result)) } else { Ok(()) }
}

fn failure(call: &str, result: HRESULT) -> io::Error {
    use io::ErrorKind::{Other, PermissionDenied, ResourceBusy, StorageFull, Unsupported};
    let (kind, reason) = match result {
        E_NOTIMPL => return io::Error::new(Unsupported, "this system has no Volume Shadow Copy Service"),
        VSS_E_VOLUME_NOT_SUPPORTED => return io::Error::new(Unsupported, "its drive does not support shadow copies"),
        E_ACCESSDENIED => (PermissionDenied, "only an administrator can make shadow copies"),
        VSS_E_SNAPSHOT_SET_IN_PROGRESS => (ResourceBusy, "another program is making a shadow copy"),
        VSS_E_FLUSH_WRITES_TIMEOUT | VSS_E_HOLD_WRITES_TIMEOUT => (ResourceBusy, "the drive is too busy"),
        VSS_E_INSUFFICIENT_STORAGE | VSS_E_MAXIMUM_NUMBER_OF_SNAPSHOTS_REACHED => {
            (StorageFull, "there is no space for a shadow copy; see `vssadmin list shadowstorage`")
        }
        _ => (Other, "the Volume Shadow Copy Service failed; see the Application event log"),
    };
    io::Error::new(kind, format!("{reason} ({call} returned {result:#010x})"))
}
