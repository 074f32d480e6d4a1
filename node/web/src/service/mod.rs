//! The fleet pages as a service, behind a password.
//!
//! Invariant: the key that the service stores in plaintext has the viewer's or the operator's role. An admin key is
//! stored only under a passphrase, and serves only the requests in `allowed`. The directory holds no key that decrypts
//! a backup. Only a household's service shows files: those that the agent of its machine hands to it.

mod admin_key;
mod allowed;
mod certificate;
pub(super) mod commands;
mod gate;
mod household;
mod init;
mod listener;
mod login_file;
mod proxy_login;
mod sessions;
mod settings;
mod throttle;
mod unlock;
mod unlocked;

use std::{path::Path, sync::Arc};

use axum::middleware;
use node_host::DataDir;
use node_session::{
    command,
    error::CliError,
    terminal::{
        output::{self, CommandOutput},
        signals::StopSignals,
    },
};

pub use self::{
    admin_key::{AdminGrant, new_unlock_passphrase},
    household::{PAGE_ACCOUNT, check_granted_folder, grant_folders, is_household},
    init::{NewWebService, PreparedService, SYSTEM_DIRECTORY},
    login_file::new_password,
    settings::{DEFAULT_PORT, PublicUrl, WebServiceSettings},
};
use self::{gate::LoginGate, listener::ServiceListener, login_file::LoginFile};
use crate::{
    fleet::{self, FleetState},
    routes,
};

/// Opens the directory of a service that `web init` has prepared.
fn open_directory(path: &Path) -> Result<DataDir, CliError> {
    let unusable = |error: std::io::Error| CliError::file("use", path, &error).hint("If it belongs to root, use sudo.");
    if !path.join(settings::FILE).try_exists().map_err(unusable)? {
        return Err(CliError::not_found(format!("{} holds no web service", path.display())).hint(format!(
            "Create one with {}. If it exists, name its directory with --dir, or use sudo if root created it.",
            command!("nuthatch web init")
        )));
    }
    DataDir::open(path).map_err(unusable)
}

/// Serves the pages until a signal arrives.
async fn serve(path: &Path, output: CommandOutput) -> Result<(), CliError> {
    let disk = open_directory(path)?;
    let settings = WebServiceSettings::load(path)?;
    // People must be able to sign in when the disk is full, because the page is where they learn of it.
    let _ = disk.keep_reserve();
    let logins = LoginFile::new(disk, path);
    logins.read()?;
    let mut fleet = FleetState::open(path).await?;
    if path == Path::new(SYSTEM_DIRECTORY) {
        node_session::advice::advise_with_sudo();
    }
    fleet.start_service(is_household(path)).await?;
    let fleet = Arc::new(fleet);
    let listener = ServiceListener::bind(&settings, path).await?;
    let mut signals = StopSignals::listen()?;

    if output.is_json() {
        // `CommandOutput` would hold the object back until the command ends.
        output::print_line(
            &serde_json::json!({ "ok": true, "url": settings.url, "listen": listener.address }).to_string(),
        );
    } else {
        output::print_line(&format!("Serving {} on {}", settings.url, listener.address));
    }
    let env = fleet.session.env().clone();
    let gate = Arc::new(LoginGate::new(fleet.clone(), settings, logins));
    let own_pages = sessions::router(gate.clone()).merge(unlock::router(gate.clone()));
    let mut pages = routes::common_routes("").merge(fleet::router(fleet.clone())).merge(own_pages);
    if fleet.is_household {
        pages = pages.merge(unlock::locked_file_pages());
    }
    let application = pages.layer(middleware::from_fn_with_state(gate, gate::guard));
    signals.run_until_signal(Box::pin(listener.serve(application, &*env.clock))).await;
    fleet.session.disconnect().await
}
