//! The desktop entries of a Mac: the application "My Backups", and the LaunchAgent that warns about late backups.

use std::{
    fs::{self, File, Permissions},
    io::{self, Write as _},
    os::unix::fs::PermissionsExt as _,
    path::Path,
};

const APPLICATION: &str = "Applications/My Backups.app";
const LAUNCH_AGENT: &str = "Library/LaunchAgents/nuthatch-notify.plist";

const APPLICATION_KEYS: &str = "\
  <key>CFBundleName</key><string>My Backups</string>
  <key>CFBundleIdentifier</key><string>nuthatch.my-backups</string>
  <key>CFBundlePackageType</key><string>APPL</string>
  <key>CFBundleExecutable</key><string>my-backups</string>
  <key>LSArchitecturePriority</key><array><string>arm64</string></array>
  <key>LSUIElement</key><true/>";

/// Installs both below `root`. launchd loads the LaunchAgent at each user's next login.
pub(super) fn install(root: &Path, program: &str) -> io::Result<()> {
    remove(root)?;
    let application = root.join(APPLICATION);
    for directory in [application.clone(), application.join("Contents"), application.join("Contents/MacOS")] {
        fs::create_dir(&directory)?;
        fs::set_permissions(&directory, Permissions::from_mode(0o755))?;
    }
    create(&application.join("Contents/Info.plist"), 0o644, &plist(APPLICATION_KEYS))?;
    // The script ends at once, because macOS does not start an application again while it runs.
    let script = format!("#!/bin/sh\nnohup {program} web --open >/dev/null 2>&1 &\n");
    create(&application.join("Contents/MacOS/my-backups"), 0o755, &script)?;

    let keys = format!(
        "<key>Label</key><string>nuthatch-notify</string>
  <key>ProgramArguments</key>
  <array><string>{program}</string><string>status</string><string>--notify</string></array>
  <key>StartInterval</key><integer>3600</integer>"
    );
    create(&root.join(LAUNCH_AGENT), 0o644, &plist(&keys))
}

/// Removes both, if they are installed.
pub(super) fn remove(root: &Path) -> io::Result<()> {
    let results = [fs::remove_dir_all(root.join(APPLICATION)), fs::remove_file(root.join(LAUNCH_AGENT))];
    let mut errors = results.into_iter().filter_map(Result::err);
    errors.find(|error| error.kind() != io::ErrorKind::NotFound).map_or(Ok(()), Err)
}

fn create(path: &Path, mode: u32, text: &str) -> io::Result<()> {
    let mut file = File::create_new(path)?;
    file.set_permissions(Permissions::from_mode(mode))?;
    file.write_all(text.as_bytes())
}

fn plist(keys: &str) -> String {
    format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<plist version=\"1.0\">\n<dict>\n  {keys}\n</dict>\n</plist>\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn installation_can_be_repeated_and_removed() {
        let root = tempfile::tempdir().unwrap();
        let directories = ["Applications", "Library/LaunchAgents"].map(|name| root.path().join(name));
        directories.iter().for_each(|directory| fs::create_dir_all(directory).unwrap());
        install(root.path(), "/old/nuthatch").unwrap();
        install(root.path(), "/new/nuthatch").unwrap();

        let script = root.path().join(APPLICATION).join("Contents/MacOS/my-backups");
        assert_eq!(script.metadata().unwrap().permissions().mode() & 0o777, 0o755);
        for path in [script, root.path().join(LAUNCH_AGENT)] {
            assert!(fs::read_to_string(path).unwrap().contains("/new/nuthatch"));
        }

        remove(root.path()).unwrap();
        remove(root.path()).unwrap();
        assert!(directories.iter().all(|directory| directory.read_dir().unwrap().next().is_none()));
    }
}
