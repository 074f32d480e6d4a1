//! The two processes of `enroll --web` on Windows.
//!
//! Invariant: only an administrator can enroll the machine, because a token decides who gets every user's files.
//! Windows asks for that consent when the user's process starts an elevated one, which serves the page. The user's
//! process gets the link through a pipe and opens it, so that the browser never runs elevated.

use std::{fs::File, io, io::Write as _, os::windows::fs::OpenOptionsExt as _, time::Duration};

use env::{Clock as _, Rng};
use node_host::{OsRandom, SystemClock, os};
use node_session::{command, error::CliError, terminal::output::CommandOutput};
use node_sys::windows::desktop::{self, Elevated};
use node_web::EnrollServer;
use tokio::{
    io::AsyncReadExt as _,
    net::windows::named_pipe::{NamedPipeServer, ServerOptions},
    task::block_in_place,
};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const LINK_BYTES_MAX: u64 = 200;
const ERROR_CANCELLED: i32 = 1223;
/// With this level of impersonation, the pipe's server learns nothing of its caller and gets none of its rights.
const SECURITY_ANONYMOUS: u32 = 0;

fn pipe_name(id: u128) -> String {
    format!(r"\\.\pipe\nuthatch-link-{id}")
}

fn failed(what: &'static str) -> impl Fn(io::Error) -> CliError {
    move |error| {
        CliError::internal(format!("cannot {what}: {error}")).hint(format!(
            "Run {} in a terminal opened with \"Run as administrator\".",
            command!("nuthatch enroll").as_written()
        ))
    }
}

/// The user's process: opens the page in the browser, and afterwards the page with the state of the backups.
pub async fn open(output: CommandOutput) -> Result<(), CliError> {
    let rng: &dyn Rng = &OsRandom;
    let id = u128::from_le_bytes(rng.array());
    let pipe = ServerOptions::new().first_pipe_instance(true).create(pipe_name(id));
    let pipe = pipe.map_err(failed("create a pipe"))?;
    let program = std::env::current_exe().map_err(failed("find this program"))?;
    let started = block_in_place(|| Elevated::start(&program, &format!("enroll --web --link-pipe {id}")));
    let server = started.map_err(|error| match error.raw_os_error() {
        Some(ERROR_CANCELLED) => CliError::cancelled("only an administrator can enroll this machine"),
        _ => failed("get the rights of an administrator")(error),
    })?;

    let link = tokio::select! {
        link = receive_link(pipe) => link,
        code = exit_code(&server) => Err(io::Error::other(format!("its process has ended with the code {code}"))),
    };
    let link = link.map_err(failed("start the page"))?;
    block_in_place(|| desktop::open_url(&link)).map_err(failed("open the browser"))?;
    output.status("Continue in the browser.");
    if exit_code(&server).await != 0 {
        return Err(CliError::cancelled("the page was left before its last step"));
    }
    os::start_detached(&["web", "--open"])
        .map_err(|error| CliError::internal(format!("cannot open My backups: {error}")))
}

async fn receive_link(pipe: NamedPipeServer) -> io::Result<String> {
    pipe.connect().await?;
    let mut link = String::new();
    pipe.take(LINK_BYTES_MAX).read_to_string(&mut link).await?;
    // The shell would also open programs.
    if link.starts_with("http://127.0.0.1:") { Ok(link) } else { Err(io::Error::other("it has sent no link")) }
}

async fn exit_code(process: &Elevated) -> u32 {
    loop {
        if let Some(code) = process.exit_code() {
            return code;
        }
        SystemClock::new().sleep(POLL_INTERVAL).await;
    }
}

/// The elevated process: serves the page for the machine's data directory, whatever the user's variables say.
pub async fn serve(pipe_id: u128) -> Result<(), CliError> {
    // Where User Account Control is off, Windows starts the process with the user's own rights and does not ask.
    if !os::is_elevated() {
        return Err(CliError::denied("only an administrator can enroll this machine")
            .hint("Sign in as an administrator, and open Nuthatch setup in the Start menu."));
    }
    let server = EnrollServer::start(os::system_data_dir()).await?;
    let pipe = File::options().write(true).security_qos_flags(SECURITY_ANONYMOUS).open(pipe_name(pipe_id));
    pipe.and_then(|mut pipe| pipe.write_all(server.link().as_bytes())).map_err(failed("send the link"))?;
    server.run().await
}
