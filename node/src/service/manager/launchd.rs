//! The agent's LaunchDaemon on macOS.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::Path,
    process::Stdio,
    time::Duration,
};

use env::Clock as _;
use node_host::{SystemClock, os};
use node_session::error::CliError;
use tokio::process::Command;

use super::{CONFIG, LOG, NAME, install_program, macos_desktop};

/// The daemon runs a copy of the program here, because `/usr/local/bin` often belongs to an ordinary user.
const PROGRAM: &str = "/Library/PrivilegedHelperTools/nuthatch";
const PLIST: &str = "/Library/LaunchDaemons/nuthatch-client.plist";
/// The time that the agent has to run its remaining hooks.
const STOP_SECS: u32 = 30;

pub async fn start() -> Result<(), CliError> {
    install_program(Path::new(PROGRAM))?;
    let write = || {
        let mut file = File::create(PLIST)?;
        os::make_readable(&file)?;
        file.write_all(plist().as_bytes())?;
        file.sync_all()
    };
    write().map_err(|error| CliError::file("write", Path::new(PLIST), &error))?;
    unload().await?;
    launchctl(&["enable", &format!("system/{NAME}")]).await?;
    launchctl(&["bootstrap", "system", PLIST]).await?;
    // Backups do not need these, so they come last.
    macos_desktop::install(Path::new("/"), PROGRAM).map_err(|error| {
        CliError::internal(format!("the agent is running, but My Backups cannot be installed: {error}"))
    })?;

    // macOS remembers a user's consent by the signature, which must cover the whole bundle.
    let application = format!("/{}", macos_desktop::APPLICATION);
    if let Err(error) = run("/usr/bin/codesign", &["--force", "--sign", "-", &application]).await {
        tracing::warn!(%error, "My Backups is not signed, so macOS may keep it from restoring into Documents");
    }
    Ok(())
}

/// Stops the daemon and removes it, if it is installed.
pub async fn remove() -> Result<(), CliError> {
    unload().await?;
    macos_desktop::remove(Path::new("/"))
        .map_err(|error| CliError::internal(format!("cannot remove My Backups: {error}")))?;
    for path in [PLIST, PROGRAM] {
        if let Err(error) = fs::remove_file(path)
            && error.kind() != io::ErrorKind::NotFound
        {
            return Err(CliError::file("remove", Path::new(path), &error));
        }
    }
    Ok(())
}

async fn unload() -> Result<(), CliError> {
    let target = format!("system/{NAME}");
    // It fails if the daemon is not loaded, and may return before the daemon has stopped.
    let unloaded = launchctl(&["bootout", &target]).await;
    for _ in 0..2 * STOP_SECS {
        if launchctl(&["print", &target]).await.is_err() {
            return Ok(());
        }
        SystemClock::new().sleep(Duration::from_secs(1)).await;
    }
    unloaded.and(Err(CliError::retry(format!("the service {NAME} is still stopping"))))
}

async fn launchctl(args: &[&str]) -> Result<(), CliError> {
    run("/bin/launchctl", args).await
}

async fn run(program: &str, args: &[&str]) -> Result<(), CliError> {
    let output = Command::new(program).args(args).stdin(Stdio::null()).output().await;
    let output = output.map_err(|error| CliError::file("run", Path::new(program), &error))?;
    if output.status.success() {
        return Ok(());
    }
    let reason = String::from_utf8_lossy(&output.stderr);
    Err(CliError::internal(format!("`{program} {}` failed: {}", args.join(" "), reason.trim())))
}

fn plist() -> String {
    let data = os::system_data_dir();
    let data = data.display();
    format!(
        r#"<?xml version="1.0" encoding="UTF-8"?>
<plist version="1.0">
<dict>
  <key>Label</key><string>{NAME}</string>
  <key>ProgramArguments</key>
  <array>
    <string>{PROGRAM}</string><string>node</string><string>run</string>
    <string>--config</string><string>{data}/{CONFIG}</string>
  </array>
  <key>KeepAlive</key><true/>
  <key>ExitTimeOut</key><integer>{STOP_SECS}</integer>
  <key>StandardErrorPath</key><string>{data}/{LOG}</string>
</dict>
</plist>
"#
    )
}
