//! `setup --address` for a server that listens only on loopback: opens it to other machines.
//!
//! Invariant: `setup.json` marks the server as opening until the cluster knows the new address, so the command can be
//! repeated, also with a corrected address.

use std::{
    fs,
    os::unix::{ffi::OsStrExt as _, fs::MetadataExt as _},
    path::Path,
    time::Duration,
};

use control::network::addresses::is_loopback;
use env::Clock as _;
use node_host::{SystemClock, text_file};
use node_session::{
    command,
    error::{CliError, ErrorCode},
    session::OperatorSession,
    storage::{NewStorage, storages},
    systemd::{STORAGE_CONFIG, write_config},
    terminal::{input::read_file, output::CommandOutput},
};
use rustix::process::{Pid, Signal, kill_process};

use super::{
    SetupArgs,
    answers::check_address,
    cluster,
    state::{SetupStage, SetupState},
    systemd, web,
};

/// The time that the running server may take to stop, and the delay between two checks.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The command line of a node has little more than two paths.
const COMMAND_LINE_BYTES_MAX: u64 = 16 << 10;

/// Marks the state as opening if `--address` gives a new address to a finished server that listens only on loopback, or
/// whose opening was interrupted. It writes nothing.
pub fn plan(args: &SetupArgs, state: &mut SetupState) -> Result<(), CliError> {
    let Some(address) = args.address.as_deref().map(check_address).transpose()? else { return Ok(()) };
    // An open server must keep its address, or the machines that use it would lose it.
    let is_closed = state.is_on_loopback() || state.is_opening;
    if state.stage == SetupStage::Done && is_closed && address != state.address {
        state.address = address;
        state.is_opening = true;
        state.is_alone = false;
    }
    Ok(())
}

/// Changes the configuration, and stops the server so that it starts with that.
pub async fn begin(state: &mut SetupState, home: &Path, output: CommandOutput) -> Result<(), CliError> {
    if !state.is_opening {
        return Ok(());
    }
    output.status(&format!("Opening the server at {}.", state.address));
    state.save(home)?;
    let config = state.config_path(home);
    write_config(&config, &with_announced_address(&with_new_listeners(&read_file(&config)?, state), state))?;
    if state.is_service && state.directory.is_some() {
        let config = Path::new(STORAGE_CONFIG);
        write_config(config, &with_new_listeners(&read_file(config)?, state))?;
    }
    stop_running_server(state, home).await
}

/// Stops the server, whether systemd runs it or not.
pub async fn stop_running_server(state: &mut SetupState, home: &Path) -> Result<(), CliError> {
    if state.is_service {
        systemd::stop(state).await?;
    } else if let Some(server) = process_of(&state.config_path(home)) {
        stop_server(server).await?;
        state.was_running = true;
    }
    Ok(())
}

/// Tells the operator's directory and the cluster the new address, once the server runs again.
pub async fn finish(
    args: &SetupArgs,
    state: &mut SetupState,
    home: &Path,
    output: CommandOutput,
) -> Result<(), CliError> {
    if !state.is_opening {
        return Ok(());
    }
    let address = state.host_port(state.port);
    Box::pin(announce_once_started(args, state)).await.map_err(|error| {
        error.hint(format!(
            "Check that the address leads to this machine, and run {} again.",
            command!("nuthatch setup --address HOST")
        ))
    })?;

    state.is_opening = false;
    state.save(home)?;
    output.note("Note: Printed recovery sheets and kits have the former address. Their keys stay valid.");
    if let Some(port) = web::loopback_port(state, home)
        && !state.is_on_loopback()
    {
        let url = format!("https://{}", state.host_port(port));
        output.note(&format!(
            "Note: The fleet page is still only on this machine. To open it, run {}.",
            command!("nuthatch web init {}", url)
        ));
    }
    if state.is_on_loopback() {
        output
            .note(&format!("Note: Each client on this machine needs {}.", command!("nuthatch reconnect {}", address)));
    }
    Ok(())
}

/// systemd does not wait until a service listens, which takes seconds on a small machine.
async fn announce_once_started(args: &SetupArgs, state: &SetupState) -> Result<(), CliError> {
    let clock = SystemClock::new();
    let deadline = clock.monotonic() + cluster::START_TIMEOUT;
    loop {
        let attempt = OperatorSession::with(&args.home, async |session| announce_address(session, state).await);
        let announced = Box::pin(attempt).await;
        let is_unanswered = announced.as_ref().is_err_and(|error| error.code == ErrorCode::Retry);
        if !is_unanswered || !state.is_service || clock.monotonic() >= deadline {
            return announced;
        }
        clock.sleep(cluster::START_POLL_INTERVAL).await;
    }
}

async fn announce_address(session: &OperatorSession, state: &SetupState) -> Result<(), CliError> {
    session.operator.reconnect(&[state.host_port(state.port)]).await?;
    let Some(directory) = &state.directory else { return Ok(()) };
    let (mut storage, credential) = cluster::built_in_storage(state, directory).await?;
    let registered = cluster::own_storage(state, storages(session).await?)?;
    // After a promotion, the primary is no longer on this server's disk.
    if registered.ca_certificates == storage.ca_certificates {
        storage.name = registered.name;
        Box::pin(NewStorage { adopt: true, ..NewStorage::new(storage, credential) }.add(session)).await?;
    }
    Ok(())
}

/// A configuration that listens at the new address, and has a certificate for it. All other lines stay as they are.
fn with_new_listeners(text: &str, state: &SetupState) -> String {
    let edit = |line: &str| -> Option<String> {
        let table: toml::Table = line.parse().ok()?;
        let (key, value) = table.iter().next()?;
        match key.as_str() {
            "listen" | "tcp_listen" | "tcp_storage" => {
                let value = value.as_str()?;
                let port = value.rsplit_once(':')?.1.parse().ok()?;
                let is_from_setup = is_loopback(value) || value.starts_with("[::]:");
                is_from_setup.then(|| format!("{key} = \"{}\"", state.listen_address(port)))
            }
            "names" => {
                let name = toml::Value::from(state.address.as_str());
                let others = value.as_array()?.iter().filter(|other| **other != name).cloned();
                let names: Vec<toml::Value> = [name.clone()].into_iter().chain(others).collect();
                Some(format!("names = {}", toml::Value::from(names)))
            }
            _ => None,
        }
    };
    text.lines().map(|line| edit(line).unwrap_or_else(|| line.to_owned()) + "\n").collect()
}

/// An orchestrator's configuration with the address that it announces, which new tokens then carry.
fn with_announced_address(text: &str, state: &SetupState) -> String {
    let mut lines: Vec<&str> = text.lines().collect();
    let setting = format!("address = {}", toml::Value::from(state.host_port(state.port)));
    let mut top_level = lines.iter().take_while(|line| !line.starts_with('['));
    match top_level.position(|line| line.split('=').next().map(str::trim) == Some("address")) {
        Some(index) => lines[index] = &setting,
        None => lines.insert(lines.iter().take_while(|line| line.starts_with('#')).count(), &setting),
    }
    lines.join("\n") + "\n"
}

/// The process that runs this configuration. Nothing records the id of a server in the background.
fn process_of(config: &Path) -> Option<Pid> {
    let config = file_id(config)?;
    fs::read_dir("/proc").ok()?.flatten().find_map(|entry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        (config_of(&entry.path())? == config).then_some(pid)
    })
}

/// The configuration of a process that is a node. An ended process has no command line.
fn config_of(process: &Path) -> Option<(u64, u64)> {
    let line = text_file::read_bytes(&process.join("cmdline"), COMMAND_LINE_BYTES_MAX).ok()?;
    let words: Vec<&std::ffi::OsStr> = line.split(|byte| *byte == 0).map(std::ffi::OsStr::from_bytes).collect();
    match words[..] {
        [_, node, run, option, config, ..] if node == "node" && run == "run" && option == "--config" => {
            // A node in a container or a chroot may have another file at the same path.
            match Path::new(config).strip_prefix("/") {
                Ok(below_root) => file_id(&process.join("root").join(below_root)),
                Err(_) => file_id(&process.join("cwd").join(config)),
            }
        }
        _ => None,
    }
}

/// The device and the inode of a file.
fn file_id(path: &Path) -> Option<(u64, u64)> {
    fs::metadata(path).ok().map(|metadata| (metadata.dev(), metadata.ino()))
}

async fn stop_server(server: Pid) -> Result<(), CliError> {
    let id = server.as_raw_nonzero();
    let failed = |why: String| {
        CliError::retry(format!("the server (process {id}) {why}")).hint("Stop it, and run this command again.")
    };
    kill_process(server, Signal::TERM).map_err(|error| failed(format!("cannot be stopped: {error}")))?;
    let clock = SystemClock::new();
    let deadline = clock.monotonic() + STOP_TIMEOUT;
    // A process holds its locks and ports until its last thread has ended.
    let threads = format!("/proc/{id}/task");
    let is_alive = || {
        let count = fs::read_dir(&threads).map_or(0, Iterator::count);
        count > 1 || config_of(Path::new(&format!("/proc/{id}"))).is_some()
    };
    while is_alive() {
        if clock.monotonic() >= deadline {
            return Err(failed("has not stopped".into()));
        }
        clock.sleep(STOP_POLL_INTERVAL).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_addresses_of_a_configuration_change_and_only_once() {
        let state = SetupState { address: "nas.lan".into(), port: 7300, ..SetupState::default() };
        let open = |text: &str| with_announced_address(&with_new_listeners(text, &state), &state);
        let before = "# Mine.\nlisten = \"127.0.0.1:7300\"\nmetrics_listen = \"127.0.0.1:9730\"\n\n\
                      [storage]\nlisten = \"127.0.0.1:9300\"\nnames = [\"127.0.0.1\"]\n";
        let after = "# Mine.\naddress = \"nas.lan:7300\"\nlisten = \"[::]:7300\"\nmetrics_listen = \"127.0.0.1:9730\"\n\n\
                     [storage]\nlisten = \"[::]:9300\"\nnames = [\"nas.lan\", \"127.0.0.1\"]\n";
        assert_eq!(open(before), after);
        assert_eq!(open(after), after);
    }
}
