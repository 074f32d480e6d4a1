//! The record that `nuthatch self-test` has passed on this machine.
//!
//! Ordered restores run unattended and with full rights, so they rely on the guards against other local users. On
//! Windows and macOS, they stay off until the self-test has shown that those guards work there. So does
//! `restore --delete`.

use env::Disk;
use protocol::{failure::Failure, system::System};

use crate::state;

/// Records the result of a self-test. A failure revokes an earlier pass.
pub fn record(disk: &dyn Disk, host_name: &str, has_passed: bool) -> Result<(), Failure> {
    state::SELF_TEST.write(disk, &has_passed.then(|| host_name.to_owned()))
}

/// Whether this machine has yet to pass the self-test. An unreadable record counts as none.
pub fn is_required(disk: &dyn Disk, host_name: &str, system: System) -> bool {
    let passed_on = || state::SELF_TEST.load(disk).flatten();
    system != System::Linux && passed_on().as_deref() != Some(host_name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_pass_on_this_machine_allows_ordered_restores() {
        let disk = testkit::MemoryDisk::default();
        let required = |host| [System::Linux, System::Windows, System::MacOs].map(|it| is_required(&disk, host, it));
        assert_eq!(required("ada"), [false, true, true]);
        record(&disk, "ada", true).unwrap();
        assert_eq!((required("ada"), required("copy")), ([false; 3], [false, true, true]));
        record(&disk, "ada", false).unwrap();
        assert_eq!(required("ada"), [false, true, true]);
        disk.replace(state::SELF_TEST.name, b"ada").unwrap();
        assert_eq!(required("ada"), [false, true, true]);
    }
}
