//! The registration of the Windows service, whose process is `supervisor`.

use std::{path::PathBuf, time::Duration};

use env::Clock as _;
use node_host::{SystemClock, os};
use node_session::error::CliError;
use windows_service::{
    Error,
    service::{
        Service, ServiceAccess, ServiceAction, ServiceActionType, ServiceErrorControl, ServiceFailureActions,
        ServiceFailureResetPeriod, ServiceInfo, ServiceStartType, ServiceState, ServiceType,
    },
    service_manager::{ServiceManager, ServiceManagerAccess},
};

use super::{NAME, install_program};
use crate::service::supervisor::{RESTART_DELAY, STOP_TIMEOUT};

pub async fn start() -> Result<(), CliError> {
    let program = program();
    let data = os::system_data_dir();
    os::check_service_owns(&data).map_err(|error| CliError::file("run a service from", &data, &error))?;
    install_program(&program)?;
    let service = register(program).map_err(failed("install"))?;
    stop(&service).await?;
    service.start::<&str>(&[]).map_err(failed("start"))
}

/// Stops the service and removes it, if it is installed.
pub async fn remove() -> Result<(), CliError> {
    if let Some(service) = manager().and_then(|manager| find(&manager)).map_err(failed("open"))? {
        stop(&service).await?;
        service.delete().map_err(failed("remove"))?;
    }
    node_host::remove_retired(&program());
    Ok(())
}

/// The path of the installed program, which the MSI uses too.
fn program() -> PathBuf {
    os::program_files().join(r"Nuthatch\nuthatch.exe")
}

fn manager() -> Result<ServiceManager, Error> {
    ServiceManager::local_computer(None::<&str>, ServiceManagerAccess::CONNECT | ServiceManagerAccess::CREATE_SERVICE)
}

fn find(manager: &ServiceManager) -> Result<Option<Service>, Error> {
    const ERROR_SERVICE_DOES_NOT_EXIST: i32 = 1060;
    match manager.open_service(NAME, ServiceAccess::ALL_ACCESS) {
        Err(Error::Winapi(error)) if error.raw_os_error() == Some(ERROR_SERVICE_DOES_NOT_EXIST) => Ok(None),
        opened => opened.map(Some),
    }
}

fn register(program: PathBuf) -> Result<Service, Error> {
    let info = ServiceInfo {
        name: NAME.into(),
        display_name: "Nuthatch client".into(),
        service_type: ServiceType::OWN_PROCESS,
        start_type: ServiceStartType::AutoStart,
        error_control: ServiceErrorControl::Normal,
        executable_path: program,
        launch_arguments: vec!["node".into(), "service".into(), "run".into()],
        dependencies: Vec::new(),
        // A new service runs as LocalSystem, and an existing one keeps its account.
        account_name: None,
        account_password: None,
    };
    let manager = manager()?;
    let service = match find(&manager)? {
        Some(service) => service.change_config(&info).map(|()| service)?,
        None => manager.create_service(&info, ServiceAccess::ALL_ACCESS)?,
    };
    service.set_description("Backs up this machine according to its policy.")?;
    service.set_preshutdown_timeout(2 * STOP_TIMEOUT)?;
    service.update_failure_actions(ServiceFailureActions {
        reset_period: ServiceFailureResetPeriod::Never,
        reboot_msg: None,
        command: None,
        // Windows repeats the last action for every further failure.
        actions: Some(vec![ServiceAction { action_type: ServiceActionType::Restart, delay: RESTART_DELAY }]),
    })?;
    // This only adds restarts after an error that the supervisor reports itself, and Wine lacks it.
    let _ = service.set_failure_actions_on_non_crash_failures(true);
    Ok(service)
}

async fn stop(service: &Service) -> Result<(), CliError> {
    for _ in 0..2 * STOP_TIMEOUT.as_secs() {
        if service.query_status().map_err(failed("query"))?.current_state == ServiceState::Stopped {
            return Ok(());
        }
        // It fails while the service is starting or stopping.
        let _ = service.stop();
        SystemClock::new().sleep(Duration::from_secs(1)).await;
    }
    Err(CliError::retry(format!("the service {NAME} does not stop")).hint("Restart the machine, and try again."))
}

fn failed(verb: &'static str) -> impl Fn(Error) -> CliError {
    move |error| {
        let reason = match error {
            Error::Winapi(cause) => cause.to_string(),
            other => other.to_string(),
        };
        CliError::internal(format!("cannot {verb} the service {NAME}: {reason}"))
    }
}
