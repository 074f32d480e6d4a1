//! The execution state that keeps Windows from sleeping for idleness.

use std::{
    io,
    sync::mpsc::{SyncSender, sync_channel},
};

use windows_sys::Win32::System::Power::{ES_CONTINUOUS, ES_SYSTEM_REQUIRED, SetThreadExecutionState};

/// Prevents idle sleep until it is dropped. The display may still turn off.
#[derive(Debug)]
pub struct Awake {
    _stop: SyncSender<()>,
}

impl Awake {
    /// Sets the state on a thread of its own, because it belongs to a thread and ends with it.
    pub fn new() -> io::Result<Self> {
        let (stop, stopped) = sync_channel::<()>(0);
        std::thread::Builder::new().name("awake".into()).spawn(move || {
            // SAFETY: The call takes only flags.
            unsafe { SetThreadExecutionState(ES_CONTINUOUS | ES_SYSTEM_REQUIRED) };
            // It returns when the sender is dropped.
            let _ = stopped.recv();
            // SAFETY: The call takes only flags.
            unsafe { SetThreadExecutionState(ES_CONTINUOUS) };
        })?;
        Ok(Self { _stop: stop })
    }
}
