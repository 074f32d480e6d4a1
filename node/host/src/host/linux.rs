//! Battery power and priority on Linux.

use std::{fs, path::Path};

use rustix::process::{Pid, setpriority_process};

const POWER_SUPPLIES: &str = "/sys/class/power_supply";

pub async fn battery() -> Option<u8> {
    battery_charge(POWER_SUPPLIES.as_ref())
}

pub fn set_nice(nice: u8) {
    // The nice value, which also determines I/O priority, is per thread.
    for thread in fs::read_dir("/proc/self/task").into_iter().flatten().flatten() {
        let id = thread.file_name().to_str().and_then(|id| Pid::from_raw(id.parse().ok()?));
        if let Some(id) = id {
            // Only root may become less nice.
            let _ = setpriority_process(Some(id), nice.into());
        }
    }
}

/// The charge of the fullest battery, if the machine runs on batteries. Peripherals' batteries are ignored.
fn battery_charge(supplies: &Path) -> Option<u8> {
    let mut is_plugged_in = false;
    let mut is_discharging = false;
    let mut fullest = None;
    for supply in fs::read_dir(supplies).ok()?.flatten() {
        let attribute = |name: &str| fs::read_to_string(supply.path().join(name)).unwrap_or_default().trim().to_owned();
        if attribute("scope") == "Device" {
            continue;
        }
        if attribute("type") == "Battery" {
            is_discharging |= attribute("status") == "Discharging";
            fullest = fullest.max(attribute("capacity").parse::<u8>().ok());
        } else {
            is_plugged_in |= attribute("online") == "1";
        }
    }
    if is_discharging && !is_plugged_in { fullest } else { None }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn a_machine_runs_on_its_battery_if_that_drains_and_nothing_is_plugged_in() {
        let dir = tempfile::tempdir().unwrap();
        let say = |supply: &str, all: &[(&str, &str)]| {
            fs::create_dir_all(dir.path().join(supply)).unwrap();
            for (what, value) in all {
                writeln!(fs::File::create(dir.path().join(supply).join(what)).unwrap(), "{value}").unwrap();
            }
            battery_charge(dir.path())
        };
        let draining = |capacity| [("type", "Battery"), ("status", "Discharging"), ("capacity", capacity)];
        assert_eq!(say("mouse", &[&draining("90")[..], &[("scope", "Device")]].concat()), None);
        assert_eq!(say("BAT0", &draining("17")), Some(17));
        assert_eq!(say("AC", &[("type", "Mains"), ("online", "0")]), Some(17));
        assert_eq!(say("AC", &[("online", "1")]), None);
    }
}
