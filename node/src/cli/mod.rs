//! The command line: what can be asked, what is done then, and how it went.

pub(crate) mod alert;
pub(crate) mod args;
pub(crate) mod backup;
mod choose;
mod clients;
pub mod commands;
pub(crate) mod diff;
mod dispatch;
pub(crate) mod domain;
pub(crate) mod enroll;
pub(crate) mod escrow;
pub(crate) mod generate;
pub(crate) mod key;
mod new_cluster;
pub(crate) mod order;
mod patterns;
pub(crate) mod policy;
mod protection;
mod reader;
pub(crate) mod reconnect;
pub(crate) mod recover;
pub(crate) mod release;
pub(crate) mod restore;
pub(crate) mod retention;
pub(crate) mod root;
pub(crate) mod schedule;
mod selectors;
pub(crate) mod separate;
pub(crate) mod session;
pub(crate) mod share;
mod since;
pub(crate) mod snapshot;
mod sources;
pub(crate) mod storage;
mod stream;
pub(crate) mod tokens;
pub(crate) mod trash;
mod value_parsers;
pub(crate) mod verify;

use std::{ffi::OsString, process::ExitCode};

use clap::Parser as _;

pub use self::{
    args::{Cli, Demo, DemoStorage, NodeRun, NodeVouch},
    dispatch::run,
    new_cluster::NewCluster,
    session::{ClientSession, OperatorSession, client_cache, client_env},
    storage::NewStorage,
    tokens::NewToken,
};
use crate::{
    error::{CliError, Exit},
    terminal::output::{self, Output, say},
};

/// Reads the command line. None if that was all: it was wrong, or asked for help.
pub fn parse(args: impl IntoIterator<Item = OsString>) -> Result<Cli, ExitCode> {
    let args: Vec<OsString> = args.into_iter().collect();
    Cli::try_parse_from(&args).map_err(|error| {
        let wrong = error.use_stderr();
        let output = Output::new(args.iter().any(|arg| arg == "--json"));
        if wrong && output.is_json() {
            let text = error.to_string();
            // Its first paragraph: what follows is about usage in general.
            let lines: Vec<&str> = text.lines().map(str::trim).take_while(|line| !line.is_empty()).collect();
            let message = lines.join(" ");
            let message = message.trim_start_matches("error: ");
            output.error(&CliError::usage(message));
        } else if wrong {
            say(&error.to_string());
        } else {
            output::record_write(error.print());
        }
        output.finish(if wrong { Exit::Usage } else { Exit::Success }).into()
    })
}
