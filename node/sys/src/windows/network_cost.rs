//! Whether Windows considers the machine's connection metered, from the COM interface `INetworkCostManager`.

use std::{
    ffi::c_void,
    ptr::{null, null_mut},
};

use windows_sys::{
    Win32::System::Com::{CLSCTX_ALL, COINIT_MULTITHREADED, CoCreateInstance, CoInitializeEx, CoUninitialize},
    core::{GUID, HRESULT},
};

const NETWORK_LIST_MANAGER: GUID = GUID::from_u128(0xdcb00c01_570f_4a9b_8d69_199fdba5723b);
const COST_MANAGER: GUID = GUID::from_u128(0xdcb00008_570f_4a9b_8d69_199fdba5723b);

/// The flags of `NLM_CONNECTION_COST` for a data limit, a price per byte, an exceeded limit and roaming.
const METERED: u32 = 0x2 | 0x4 | 0x1_0000 | 0x4_0000;

/// The start of the interface's table of methods, which `windows-sys` does not declare.
#[repr(C)]
struct Methods {
    _query_interface: *const c_void,
    _add_ref: *const c_void,
    release: unsafe extern "system" fn(this: *mut c_void) -> u32,
    get_cost: unsafe extern "system" fn(this: *mut c_void, cost: *mut u32, destination: *const c_void) -> HRESULT,
}

/// Whether the connection to the internet is known to be metered. The call waits for a system service.
pub fn is_metered() -> bool {
    // SAFETY: The reserved argument is null, as required.
    if unsafe { CoInitializeEx(null(), COINIT_MULTITHREADED.cast_unsigned()) } < 0 {
        return false;
    }
    let cost = cost();
    // SAFETY: COM was initialized on this thread, and its only object has been released.
    unsafe { CoUninitialize() };
    cost.is_some_and(|flags| flags & METERED != 0)
}

fn cost() -> Option<u32> {
    let mut manager = null_mut();
    // SAFETY: The output pointer is valid, and the object is not aggregated.
    if unsafe { CoCreateInstance(&NETWORK_LIST_MANAGER, null_mut(), CLSCTX_ALL, &COST_MANAGER, &mut manager) } < 0 {
        return None;
    }
    let mut flags = 0;
    // SAFETY: A COM object begins with the address of its methods. The destination is optional, and the object is not
    // used after its release.
    let result = unsafe {
        let methods = &**manager.cast::<*const Methods>();
        let result = (methods.get_cost)(manager, &mut flags, null());
        (methods.release)(manager);
        result
    };
    (result >= 0).then_some(flags)
}
