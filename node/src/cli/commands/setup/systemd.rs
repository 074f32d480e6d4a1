//! Configures and starts the units that the package installs.

use std::path::{Path, PathBuf};

use node_session::{
    error::CliError,
    session::ORCHESTRATOR_DATA,
    systemd::{STORAGE_CONFIG, STORAGE_UNIT, has_units, mount_unit, run, storage_user},
};

use super::{
    answers::foreign_setup_error,
    server::{CONFIG_HEADING, configured_orchestrator, storage_section, toml_string, write_config},
    state::{SetupStage, SetupState},
};

pub const ORCHESTRATOR_CONFIG: &str = "/etc/nuthatch/orchestrator.toml";
const ORCHESTRATOR_UNIT: &str = "nuthatch-orchestrator";
const PAGE_UNIT: &str = "nuthatch-web";
const STORAGE_DATA: &str = "/var/lib/nuthatch-storage";
/// The data directories of both units, for a message.
pub const DATA_DIRECTORIES: &str = "/var/lib/nuthatch-orchestrator, /var/lib/nuthatch-storage";
const STORAGE_DROP_IN: &str = "/etc/systemd/system/nuthatch-storage.service.d/setup.conf";

/// Whether this is root on a machine that runs systemd and has the units.
pub async fn is_installed() -> bool {
    has_units(&[ORCHESTRATOR_UNIT, STORAGE_UNIT]).await
}

/// The orchestrator's data directory, and its port if a configuration exists. An edited file is never changed.
pub fn orchestrator_dir_and_port(wanted_port: Option<u16>) -> Result<(PathBuf, Option<u16>), CliError> {
    configured_orchestrator(Path::new(ORCHESTRATOR_CONFIG), ORCHESTRATOR_DATA.into(), wanted_port)
}

/// Refuses to replace a storage that somebody has configured.
pub fn check_no_storage() -> Result<(), CliError> {
    if Path::new(STORAGE_CONFIG).exists() {
        return Err(foreign_setup_error(format!("{STORAGE_CONFIG} configures a storage")));
    }
    Ok(())
}

/// Writes what is missing, and has the services run now and at every boot.
pub async fn start(state: &SetupState) -> Result<(), CliError> {
    if !Path::new(ORCHESTRATOR_CONFIG).exists() {
        let data_dir = toml_string(&state.data_dir);
        let listen = state.listen_address(state.port);
        let text =
            format!("{CONFIG_HEADING}data_dir = {data_dir}\nroles = [\"orchestrator\"]\nlisten = \"{listen}\"\n");
        write_config(state, Path::new(ORCHESTRATOR_CONFIG), &(text + &super::tcp::config_lines(state)))?;
    }
    super::tcp::add_to_packaged(state, Path::new(ORCHESTRATOR_CONFIG))?;
    let mut units = vec![ORCHESTRATOR_UNIT];
    if let Some(directory) = &state.directory {
        if state.stage == SetupStage::Begun {
            let text = format!(
                "{CONFIG_HEADING}data_dir = \"{STORAGE_DATA}\"\nroles = [\"storage\"]\n{}",
                storage_section(state)
            );
            write_config(state, Path::new(STORAGE_CONFIG), &text)?;
            write_config(
                state,
                Path::new(STORAGE_DROP_IN),
                &storage_drop_in(directory, storage_user(directory).await),
            )?;
        }
        units.push(STORAGE_UNIT);
    }
    run("systemctl", &["daemon-reload"]).await?;
    run("systemctl", &[&["enable"], &units[..]].concat()).await?;
    // An earlier attempt may have started them with another address.
    let verb = if state.stage == SetupStage::Begun { "restart" } else { "start" };
    run("systemctl", &[&[verb], &units[..]].concat()).await
}

/// Stops the services, so that `start` gives them a changed configuration.
pub async fn stop(state: &SetupState) -> Result<(), CliError> {
    let storage = state.directory.as_ref().map(|_| STORAGE_UNIT);
    let args: Vec<&str> = ["stop", ORCHESTRATOR_UNIT].into_iter().chain(storage).collect();
    run("systemctl", &args).await
}

/// Stops the fleet page, if it runs.
pub async fn stop_page() -> Result<(), CliError> {
    if run("systemctl", &["is-active", "--quiet", PAGE_UNIT]).await.is_err() {
        return Ok(());
    }
    run("systemctl", &["stop", PAGE_UNIT]).await
}

/// Starts the fleet page, unless its admin has disabled it.
pub async fn start_page() -> Result<(), CliError> {
    if run("systemctl", &["is-enabled", "--quiet", PAGE_UNIT]).await.is_err() {
        return Ok(());
    }
    run("systemctl", &["start", PAGE_UNIT]).await
}

/// The settings that let the sandboxed unit use a directory of its own choosing. The sandbox keeps the mount that it has
/// started with, so `nuthatch-disk@` watches the disk. `deploy/debian/postinst` adds that unit to earlier drop-ins.
fn storage_drop_in(directory: &Path, (uid, gid): (u32, u32)) -> String {
    let path = directory.to_string_lossy().replace('%', "%%");
    // systemd never retries a start whose requirement has failed, and `WantsMountsFor=` needs version 256.
    let mounts = directory.ancestors().filter_map(mount_unit).collect::<Vec<_>>().join(" ");
    let own_mount = mount_unit(directory);
    let instance = own_mount.as_deref().and_then(|unit| unit.strip_suffix(".mount"));
    let watcher = instance.map(|instance| format!("Wants=nuthatch-disk@{instance}.service\n")).unwrap_or_default();
    format!(
        "# Written by `nuthatch setup`.\n\
         [Unit]\n\
         Wants={mounts}\n\
         After={mounts}\n\
         {watcher}\
         # It keeps trying while its disk is missing.\n\
         StartLimitIntervalSec=0\n\n\
         [Service]\n\
         RestartSec=10s\n\
         # It makes its own credential.\n\
         LoadCredential=\n\
         DynamicUser=no\n\
         User={uid}\n\
         Group={gid}\n\
         ProtectHome=tmpfs\n\
         BindPaths=\"{path}\"\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_storage_follows_its_mount_without_requiring_it() {
        let text = storage_drop_in(Path::new("/mnt/usb-1 %.d"), (1, 1));
        let mounts = r"mnt-usb\x2d1\x20\x25.d.mount mnt.mount";
        assert!(text.contains(&format!("\nWants={mounts}\nAfter={mounts}\n")) && !text.contains("Requires"), "{text}");
        assert!(text.lines().any(|line| line == r"Wants=nuthatch-disk@mnt-usb\x2d1\x20\x25.d.service"), "{text}");
    }
}
