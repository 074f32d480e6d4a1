//! Notifications and the browser on Windows.
#![expect(clippy::disallowed_methods, reason = "this is the machine itself, and the calls of the shell block")]

use std::{ffi::OsStr, io, time::Duration};

use node_sys::windows::desktop::{self, Notification};
use tokio::task::spawn_blocking;

/// Windows withdraws a notification with its icon, so the icon stays for a while.
const SHOWN_FOR: Duration = Duration::from_secs(20);

pub(crate) async fn show(title: &str, text: &str) -> io::Result<()> {
    let title = title.to_owned();
    let text = text.to_owned();
    spawn_blocking(move || Notification::show(&title, &text).map(|_shown| std::thread::sleep(SHOWN_FOR))).await?
}

/// Opens a link in the browser.
pub async fn open_in_browser(link: &OsStr) -> io::Result<()> {
    let link = link.to_string_lossy().into_owned();
    spawn_blocking(move || desktop::open_url(&link)).await?
}
