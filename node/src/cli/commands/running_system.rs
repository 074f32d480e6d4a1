//! Warns before a restore to `/` replaces the configuration of the system that is running.

use node_session::{restore::target::OverwriteMode, terminal::output::CommandOutput};
use protocol::path::Path;

/// The default sources include this file, and a new installation has other UUIDs than the old one.
const FSTAB: &str = "/etc/fstab";

/// Whether a restore with these options may overwrite the running system's table of file systems.
pub(super) fn is_at_risk(target: &Path, overwrite: Option<OverwriteMode>, exclude: &[String]) -> bool {
    let overwrites = !matches!(overwrite, None | Some(OverwriteMode::Never));
    target == Path::new("/") && overwrites && !exclude.iter().any(|pattern| names_fstab(pattern))
}

/// Warns if such a restore includes that file.
pub(super) fn warn(is_restored: impl Fn(&Path) -> bool, output: CommandOutput) {
    if is_restored(Path::new(FSTAB)) {
        output.note(
            "Warning: this replaces files in /etc of the running system. If the system was installed anew, it may not \
             boot with the old /etc/fstab, so check that file before you reboot. To keep the system's configuration \
             and package database, add --exclude /etc --exclude /var, and restore those into another directory.",
        );
    }
}

/// Whether a pattern is a usual way to exclude that file. Any other merely causes a needless warning.
fn names_fstab(pattern: &str) -> bool {
    matches!(pattern.trim_matches(['/', '*']), "etc" | "etc/fstab" | "fstab")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_overwriting_the_root_directory_is_a_risk() {
        let overwrite = Some(OverwriteMode::IfChanged);
        assert!(is_at_risk(Path::new("/"), overwrite, &[]));
        assert!(!is_at_risk(Path::new("/mnt"), overwrite, &[]));
        assert!(!is_at_risk(Path::new("/"), None, &[]));
        assert!(!is_at_risk(Path::new("/"), overwrite, &["/etc".into()]));
    }

    #[test]
    fn only_an_exclusion_of_fstab_silences_the_warning() {
        assert_eq!(["/etc", "/etc/", "/etc/**", "/etc/fstab", "fstab"].map(names_fstab), [true; 5]);
        assert_eq!(["/etc/{passwd,group}", "/etc/ssh", "!/etc", "/var"].map(names_fstab), [false; 4]);
    }
}
