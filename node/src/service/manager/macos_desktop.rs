//! The desktop entries of a Mac: the application "My Backups", and the LaunchAgent that warns about late backups.
//!
//! The application's executable is a copy of this program. macOS asks the user for access to Documents and Desktop
//! only on behalf of a real executable, and denies it to a script.

use std::{
    ffi::OsString,
    fs::{self, File, Permissions},
    io::{self, Write as _},
    os::unix::fs::PermissionsExt as _,
    path::Path,
};

pub(super) const APPLICATION: &str = "Applications/My Backups.app";
const EXECUTABLE: &str = "Contents/MacOS/my-backups";
const LAUNCH_AGENT: &str = "Library/LaunchAgents/nuthatch-notify.plist";

const APPLICATION_KEYS: &str = "\
  <key>CFBundleName</key><string>My Backups</string>
  <key>CFBundleIdentifier</key><string>nuthatch.my-backups</string>
  <key>CFBundlePackageType</key><string>APPL</string>
  <key>CFBundleExecutable</key><string>my-backups</string>
  <key>LSArchitecturePriority</key><array><string>arm64</string></array>
  <key>NSDesktopFolderUsageDescription</key><string>My Backups restores your files.</string>
  <key>NSDocumentsFolderUsageDescription</key><string>My Backups restores your files.</string>
  <key>NSDownloadsFolderUsageDescription</key><string>My Backups restores your files.</string>
  <key>LSUIElement</key><true/>";

/// If this process was started as the application, starts the page and returns the exit code.
///
/// The application ends at once, because macOS does not start it again while it runs.
#[cfg(target_os = "macos")]
pub fn run_as_application() -> Option<std::process::ExitCode> {
    use std::{
        os::unix::process::CommandExt as _,
        process::{Command, ExitCode, Stdio},
    };

    if !is_application(&std::env::args_os().collect::<Vec<_>>()) {
        return None;
    }
    let started = std::env::current_exe().and_then(|program| {
        let mut command = Command::new(program);
        command.args(["web", "--open"]).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        // launchd ends the process group of an application that has exited.
        command.process_group(0).spawn()
    });
    Some(if started.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Whether these are the arguments with which macOS starts the application. It may add a process serial number.
fn is_application(args: &[OsString]) -> bool {
    let Some((program, rest)) = args.split_first() else { return false };
    Path::new(program).ends_with(EXECUTABLE) && rest.iter().all(|arg| arg.as_encoded_bytes().starts_with(b"-psn_"))
}

/// Installs both below `root`. launchd loads the LaunchAgent at each user's next login.
pub(super) fn install(root: &Path, program: &str) -> io::Result<()> {
    remove(root)?;
    let application = root.join(APPLICATION);
    for directory in [application.clone(), application.join("Contents"), application.join("Contents/MacOS")] {
        fs::create_dir(&directory)?;
        fs::set_permissions(&directory, Permissions::from_mode(0o755))?;
    }
    create(&application.join("Contents/Info.plist"), 0o644, &plist(APPLICATION_KEYS))?;
    // A link would not do, because the application gets a signature of its own.
    let executable = application.join(EXECUTABLE);
    fs::copy(program, &executable)?;
    fs::set_permissions(&executable, Permissions::from_mode(0o755))?;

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
    fn only_the_bundled_program_without_a_command_is_the_application() {
        let bundled = format!("/{APPLICATION}/{EXECUTABLE}");
        let judge = |args: &[&str]| is_application(&args.iter().map(OsString::from).collect::<Vec<_>>());
        assert!(judge(&[&bundled]) && judge(&[&bundled, "-psn_0_1"]));
        assert!(!judge(&[&bundled, "web", "--open"]) && !judge(&["/usr/local/bin/nuthatch"]) && !judge(&[]));
    }

    #[test]
    fn installation_can_be_repeated_and_removed() {
        let root = tempfile::tempdir().unwrap();
        let directories = ["Applications", "Library/LaunchAgents"].map(|name| root.path().join(name));
        for directory in &directories {
            fs::create_dir_all(directory).unwrap();
        }
        let program = root.path().join("nuthatch").to_str().unwrap().to_owned();
        for version in ["old", "new"] {
            File::create(&program).unwrap().write_all(version.as_bytes()).unwrap();
            install(root.path(), &program).unwrap();
        }

        let executable = root.path().join(APPLICATION).join(EXECUTABLE);
        assert_eq!(executable.symlink_metadata().unwrap().permissions().mode() & 0o777, 0o755);
        assert_eq!(fs::read_to_string(executable).unwrap(), "new");
        assert!(fs::read_to_string(root.path().join(LAUNCH_AGENT)).unwrap().contains(&program));

        remove(root.path()).unwrap();
        remove(root.path()).unwrap();
        assert!(directories.iter().all(|directory| directory.read_dir().unwrap().next().is_none()));
    }
}
