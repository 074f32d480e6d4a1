//! Keeps the remote of a copy mounted, for the node that serves it or as the service `nuthatch-remote@PORT`.

use std::{
    io,
    os::{
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixDatagram},
    },
};

use node_session::{
    error::{CliError, ErrorCode},
    remote::{MountSupervisor, RemoteLogin, RemoteMount, adopt_command},
    settings::NodeSettings,
    systemd,
    terminal::signals::StopSignals,
};

/// Mounts the storage's remote. Returns None if it has none, or if another process has mounted it.
async fn mount(settings: &NodeSettings, supervisor: MountSupervisor) -> Result<Option<RemoteMount>, CliError> {
    let Some(role) = &settings.storage else { return Ok(None) };
    let (Some(remote), Some(point)) = (&role.remote, role.dir.parent()) else { return Ok(None) };
    let mounted = RemoteMount::of_copy(remote, point, supervisor).await;
    if mounted.as_ref().is_err_and(|error| error.code == ErrorCode::Retry) {
        RemoteLogin(remote).check(&adopt_command("NAME", &remote.address.to_string())).await?;
    }
    mounted
}

/// Runs `work` with the remote mounted. It fails if the mount ends first, so that the node's supervisor starts both again.
pub async fn while_mounted<T>(
    settings: &NodeSettings,
    work: impl Future<Output = Result<T, CliError>>,
) -> Result<T, CliError> {
    let Some(mut mount) = Box::pin(mount(settings, MountSupervisor::Node)).await? else { return work.await };
    tokio::select! {
        done = work => done,
        error = mount.wait_until_lost() => Err(error),
    }
}

/// Only mounts, until a signal arrives. The storage runs in a sandbox of its own, which has no access to the login.
pub async fn mount_only(settings: &NodeSettings, signals: &mut StopSignals) -> Result<(), CliError> {
    let (_, group) = systemd::service_user().await.unwrap_or_default();
    let Some(mounted) = signals.run_until_signal(mount(settings, MountSupervisor::Service { group })).await else {
        return Ok(());
    };
    let mut mount =
        mounted?.ok_or_else(|| CliError::usage("--mount-only needs storage.remote in the configuration"))?;
    report_ready().map_err(|error| CliError::internal(format!("cannot notify systemd: {error}")))?;
    signals.run_until_signal(mount.wait_until_lost()).await.map_or(Ok(()), Err)
}

fn report_ready() -> io::Result<()> {
    let Ok(socket) = std::env::var("NOTIFY_SOCKET") else { return Ok(()) };
    let address = match socket.strip_prefix('@') {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(&socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(b"READY=1", &address).map(drop)
}
