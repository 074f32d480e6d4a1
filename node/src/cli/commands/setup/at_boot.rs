//! Has the system start an ordinary user's server and agent again after a reboot: by user units of systemd, or by cron.
//!
//! Both only take effect at the next boot, because `setup` has started the processes itself.

use std::{
    io::Write as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use node_host::text::shell_word;
use node_session::systemd::{run, write_config};

/// Arranges the start of a node for each of these configurations. Returns the sentences that say how, or `None` if
/// the system has no way.
pub async fn arrange(configs: &[PathBuf]) -> Option<String> {
    let program = std::env::current_exe().ok()?;
    let home = std::env::home_dir()?;
    let is_lingering = run("loginctl", &["enable-linger"]).await.is_ok();
    let by_cron = || {
        add_to_crontab(&program, configs, &home)
            .map(|()| "cron starts it again after a reboot. To end that, remove its lines with `crontab -e`.".into())
    };
    // Without lingering, user units start only at a login, so cron is the better choice.
    if !is_lingering && let Some(text) = by_cron() {
        return Some(text);
    }
    let Some(units) = enable_user_units(&program, configs, &home).await else { return by_cron() };
    let when = if is_lingering { "after a reboot" } else { "when you log in" };
    Some(format!("systemd starts it again {when}. To end that: systemctl --user disable --now {}", units.join(" ")))
}

async fn enable_user_units(program: &Path, configs: &[PathBuf], home: &Path) -> Option<Vec<String>> {
    // This fails if the user has no service manager.
    run("systemctl", &["--user", "daemon-reload"]).await.ok()?;
    let settings = std::env::var_os("XDG_CONFIG_HOME").map_or_else(|| home.join(".config"), PathBuf::from);
    let mut units = Vec::new();
    for config in configs {
        // One user may have several clusters.
        let unit = format!("nuthatch-{:.8}.service", blake3::hash(config.as_os_str().as_encoded_bytes()).to_hex());
        write_config(&settings.join("systemd/user").join(&unit), &unit_text(program, config)).ok()?;
        run("systemctl", &["--user", "enable", &unit]).await.ok()?;
        units.push(unit);
    }
    Some(units)
}

fn unit_text(program: &Path, config: &Path) -> String {
    let [program, config] =
        [program, config].map(|path| serde_json::Value::from(path.to_string_lossy().replace('%', "%%")).to_string());
    format!(
        "# Written by `nuthatch setup`.\n\
         [Unit]\n\
         Description=Nuthatch\n\
         # It keeps trying while its disk is missing.\n\
         StartLimitIntervalSec=0\n\n\
         [Service]\n\
         ExecStart={program} node run --config {}\n\
         Restart=on-failure\n\
         RestartSec=30s\n\n\
         [Install]\n\
         WantedBy=default.target\n",
        config.replace('$', "$$")
    )
}

fn add_to_crontab(program: &Path, configs: &[PathBuf], home: &Path) -> Option<()> {
    // The table belongs to the account, and a run with another home directory must leave it alone.
    nix::unistd::User::from_uid(nix::unistd::getuid()).ok()?.filter(|account| account.dir == home)?;
    let listed = Command::new("crontab").arg("-l").env("LC_ALL", "C").output().ok()?;
    if !listed.status.success() && !String::from_utf8_lossy(&listed.stderr).contains("no crontab") {
        return None;
    }
    let table = with_reboot_lines(&String::from_utf8(listed.stdout).ok()?, program, configs);
    let mut crontab = Command::new("crontab").arg("-").stdin(Stdio::piped()).spawn().ok()?;
    let written = crontab.stdin.take().map(|mut input| input.write_all(table.as_bytes()));
    (crontab.wait().ok()?.success() && matches!(written, Some(Ok(())))).then_some(())
}

/// Replaces or adds the line of each configuration. A node is tried again for an hour, because its disk may be
/// mounted only at a login.
fn with_reboot_lines(table: &str, program: &Path, configs: &[PathBuf]) -> String {
    let word = |path: &Path| shell_word(&path.to_string_lossy()).replace('%', "\\%");
    let mut lines: Vec<String> = table.lines().map(String::from).collect();
    for config in configs {
        let arguments = format!("node run --config {} >>{}", word(config), word(&config.with_extension("log")));
        lines.retain(|line| !line.contains(&arguments));
        lines.push(format!(
            "@reboot for _ in $(seq 120); do {} {arguments} 2>&1 && break; sleep 30; done",
            word(program)
        ));
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_setup_replaces_its_line_and_keeps_the_others() {
        let configs = [PathBuf::from("/home/a b/100%/server.toml")];
        let first = with_reboot_lines("@daily other\n", Path::new("/old/nuthatch"), &configs);
        let second = with_reboot_lines(&first, Path::new("/new/nuthatch"), &configs);
        assert_eq!(second, first.replace("/old/", "/new/"));
        assert!(second.starts_with("@daily other\n@reboot ") && second.contains(r"'/home/a b/100\%/server.toml'"));
        let unit = unit_text(Path::new("/bin/nuthatch"), &configs[0]);
        assert!(unit.contains("ExecStart=\"/bin/nuthatch\" node run --config \"/home/a b/100%%/server.toml\"\n"));
    }
}
