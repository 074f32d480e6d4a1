//! The user's desktop: shows a notification and opens the browser, through the system's own programs.

#[cfg(unix)]
use std::{ffi::OsStr, process::Stdio};
use std::{io, time::Duration};

#[cfg(unix)]
use tokio::process::Command;

#[cfg(windows)]
pub use crate::os::desktop::open_in_browser;
#[cfg(windows)]
use crate::os::desktop::show;

/// A notification program answers at once, unless the session's bus hangs.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(30);

/// Shows a notification.
#[env::boxed]
pub async fn notify(title: &str, text: &str) -> io::Result<()> {
    let shown = tokio::time::timeout(NOTIFY_TIMEOUT, show(title, text)).await;
    shown.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "the desktop does not answer"))?
}

#[cfg(target_os = "linux")]
async fn show(title: &str, text: &str) -> io::Result<()> {
    const SERVICE: &str = "org.freedesktop.Notifications";
    const OBJECT: &str = "/org/freedesktop/Notifications";
    match run("notify-send", &["--app-name=Nuthatch", "--icon=nuthatch", "--", title, text]).await {
        // Not every desktop installs `notify-send`, but systemd, which runs the timer, comes with `busctl`.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let call = ["--user", "--", "call", SERVICE, OBJECT, SERVICE, "Notify", "susssasa{sv}i"];
            let arguments = ["Nuthatch", "0", "nuthatch", title, text, "0", "0", "-1"];
            run("busctl", &[call, arguments].concat()).await
        }
        shown => shown,
    }
}

#[cfg(target_os = "macos")]
async fn show(title: &str, text: &str) -> io::Result<()> {
    // The texts are arguments of the script, so that they are never read as code.
    let script = "on run argv\ndisplay notification (item 2 of argv) with title (item 1 of argv)\nend run";
    run("/usr/bin/osascript", &["-e", script, title, text]).await
}

#[cfg(unix)]
async fn run(program: &str, args: &[&str]) -> io::Result<()> {
    let output = Command::new(program).args(args).stdin(Stdio::null()).kill_on_drop(true).output().await;
    let output = output.map_err(|error| cannot_run(program, &error))?;
    if output.status.success() {
        return Ok(());
    }
    Err(io::Error::other(format!("{program} failed: {}", String::from_utf8_lossy(&output.stderr).trim())))
}

/// Opens an HTML file in the browser. This may complete at once, or only when the browser exits.
#[cfg(unix)]
#[env::boxed]
pub async fn open_in_browser(page: &OsStr) -> io::Result<()> {
    let program = if cfg!(target_os = "macos") { "/usr/bin/open" } else { "xdg-open" };
    let mut command = Command::new(program);
    command.arg(page);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    // A Ctrl-C that stops this process must not close the browser.
    command.process_group(0);
    let status = command.status().await.map_err(|error| cannot_run(program, &error))?;
    if status.success() { Ok(()) } else { Err(io::Error::other(format!("{program} failed with {status}"))) }
}

#[cfg(unix)]
fn cannot_run(program: &str, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("cannot run {program}: {error}"))
}
