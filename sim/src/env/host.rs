//! The simulated host that policies query: on mains power, without hooks, and without alert delivery. Scenarios that
//! test these supply their own.

use std::{io, path::PathBuf};

use env::{
    Host, Notifier,
    host::Hook,
    notifier::{Notice, SendError},
};
use jiff::tz::TimeZone;
use protocol::record::Target;

/// The default `Host` and `Notifier`.
#[derive(Debug)]
pub struct Plain;

#[env::boxed]
impl Host for Plain {
    fn name(&self) -> String {
        "client".into()
    }
    fn time_zone(&self) -> TimeZone {
        TimeZone::UTC
    }
    async fn battery(&self) -> Option<u8> {
        None
    }
    async fn is_metered(&self) -> bool {
        false
    }
    fn set_nice(&self, _: u8) {}
    async fn run(&self, action: Hook<'_>) -> Result<(), String> {
        Err(format!("there is no action {}", action.name))
    }
    fn scratch(&self) -> io::Result<PathBuf> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

#[env::boxed]
impl Notifier for Plain {
    async fn send(&self, _: &Target, _: &Notice) -> Result<(), SendError> {
        Err("nobody listens".into())
    }
}
