//! `nuthatch demo --web`: a small fleet on this machine, and its web page.
//!
//! The fleet is made with the commands that an operator and the machines' owners would run, so the page shows real
//! state. Only the earlier days of the charts are invented, because a month of real backups would take minutes.
//! Every policy names sources in the demo's directory, and none of this machine's own files are read.

mod machines;

use std::{
    fs, io,
    path::{Path, PathBuf},
    process::Stdio,
};

use node_session::{
    create::tokens::TokenSettings,
    error::CliError,
    terminal::{output::CommandOutput, signals::StopSignals},
};
use node_web::{SampleHistory, WebServer, WebServerOptions, serve};
use tokio::{io::AsyncWriteExt as _, process::Command};

use self::machines::{BROWSED_MACHINE, DemoFileChange, DemoMachine, LATE_MACHINE, MACHINES};
use super::{
    play::{DOMAIN, TOKEN_LIFETIME, set_up_cluster},
    stage::DemoCluster,
};

/// The age of the late machine's only snapshot.
const LATE_BY: &str = "7d";
/// The tags, each with the settings of its policy.
const TAGS: [(&str, [&str; 2]); 2] =
    [("laptop", ["schedule=every 4h", "overdue=5d"]), ("server", ["schedule=02:00", "overdue=30h"])];

/// Starts the fleet, and serves its page until a signal arrives.
pub async fn run(
    stage: &mut DemoCluster,
    port: u16,
    signals: &mut StopSignals,
    output: CommandOutput,
) -> Result<(), CliError> {
    let started = signals.run_until_signal(Box::pin(start_fleet(stage, output))).await;
    started.unwrap_or_else(|| Err(CliError::cancelled("the demo was interrupted and has cleaned up")))?;
    let sample = SampleHistory(MACHINES.iter().map(|machine| (machine.name, machine.month)).collect());
    let options = WebServerOptions {
        home: Some(stage.path("home")),
        data_dir: Some(data_dir(stage, BROWSED_MACHINE)),
        port,
        sample,
    };
    let server = WebServer::start(options).await?;
    output.status(&format!(
        "\nThe fleet is running. {LATE_MACHINE} is switched off and late, and the Restore page shows {BROWSED_MACHINE}.\n\
         In the charts, the days before today are sample data.\n\
         The machines' files are in {}. Stopping the demo removes everything.",
        stage.path("files").display()
    ));
    serve(server, output, signals.next()).await
}

/// Sets up one machine at a time. All at once, they could starve the orchestrators on a busy computer.
async fn start_fleet(stage: &mut DemoCluster, output: CommandOutput) -> Result<(), CliError> {
    output.status("[1/3] starting three orchestrators and a storage");
    let tokens = set_up_cluster(stage, output, async |session| {
        let mut tokens = Vec::new();
        for (tag, _) in TAGS {
            let uses = MACHINES.iter().filter(|machine| machine.tag == tag).count() as u32;
            let name = format!("{tag}s");
            let tags = [tag.to_owned()];
            let new = TokenSettings { domain: DOMAIN, uses, lifetime: TOKEN_LIFETIME, tags: &tags, name: &name };
            tokens.push((tag, new.create(session).await?.0.to_text()));
        }
        Ok(tokens)
    })
    .await?;

    output.status(&format!("[2/3] enrolling {} machines and setting their policies", MACHINES.len()));
    for (tag, token) in &tokens {
        for machine in MACHINES.iter().filter(|machine| machine.tag == *tag) {
            enroll(stage, machine, token).await?;
        }
    }
    set_policies(stage).await?;

    output.status("[3/3] making the first backups and starting the agents");
    for machine in &MACHINES {
        back_up(stage, machine).await?;
        if machine.name != LATE_MACHINE {
            let data_dir = data_dir(stage, machine.name);
            stage.start_agent(machine.name, &data_dir).await?;
        }
    }
    // The storage page shows the last measurement.
    run_nuthatch(&["storage", "usage"], ("--home", stage.path("home").as_path()), b"").await.map(drop)
}

fn data_dir(stage: &DemoCluster, machine: &str) -> PathBuf {
    stage.path("clients").join(machine)
}

fn source_dir(stage: &DemoCluster, machine: &str) -> PathBuf {
    stage.path("files").join(machine)
}

/// Enrolls a machine and confirms its recovery kit.
async fn enroll(stage: &DemoCluster, machine: &DemoMachine, token: &str) -> Result<(), CliError> {
    let directory = data_dir(stage, machine.name);
    let location = ("--data-dir", directory.as_path());
    run_nuthatch(&["enroll", "--no-start", "--name", machine.name], location, token.as_bytes()).await?;
    let kit = run_nuthatch(&["key", "export"], location, b"").await?;
    run_nuthatch(&["key", "check"], location, &kit).await.map(drop)
}

/// Changes the policies one at a time, because concurrent changes conflict.
async fn set_policies(stage: &DemoCluster) -> Result<(), CliError> {
    let home = stage.path("home");
    let set = async |layer: &str, message: &str, settings: &[&str]| {
        let arguments = [&["policy", "set", layer, "--message", message][..], settings].concat();
        run_nuthatch(&arguments, ("--home", home.as_path()), b"").await.map(drop)
    };
    let all_files = format!("sources={}", stage.path("files").display());
    set("cluster", "Defaults for all machines", &["--preset", "retention", &all_files, "on_battery=run"]).await?;
    for (tag, settings) in TAGS {
        set(&format!("tag:{tag}"), &format!("Schedule for {tag}s"), &settings).await?;
    }
    for DemoMachine { name, .. } in &MACHINES {
        let sources = format!("sources={}", source_dir(stage, name).display());
        set(&format!("client:{name}"), &format!("Sources of {name}"), &[sources.as_str()]).await?;
    }
    Ok(())
}

/// Makes all backups of a machine.
async fn back_up(stage: &DemoCluster, machine: &DemoMachine) -> Result<(), CliError> {
    let source = source_dir(stage, machine.name);
    let directory = data_dir(stage, machine.name);
    for changes in machine.history {
        for change in *changes {
            apply_change(&source, change).map_err(|error| CliError::file("write to", &source, &error))?;
        }
        let location = ("--data-dir", directory.as_path());
        if machine.name == LATE_MACHINE {
            // Only an import can have an earlier date.
            let archive = tar_archive(&source).map_err(|error| CliError::file("read", &source, &error))?;
            run_nuthatch(&["import", "tar", "-", "--time", LATE_BY], location, &archive).await?;
        } else {
            run_nuthatch(&["backup"], location, b"").await?;
        }
    }
    Ok(())
}

fn tar_archive(source: &Path) -> io::Result<Vec<u8>> {
    let mut builder = tar::Builder::new(Vec::new());
    builder.append_dir_all("home", source)?;
    builder.into_inner()
}

#[allow(clippy::disallowed_methods, reason = "the demo changes its sample files as their owners would")]
fn apply_change(source: &Path, change: &DemoFileChange) -> io::Result<()> {
    let write = |name: &str, content: &[u8]| {
        let path = source.join(name);
        fs::create_dir_all(path.parent().unwrap_or(source))?;
        fs::write(path, content)
    };
    match *change {
        DemoFileChange::Write(name, content) => write(name, content),
        DemoFileChange::Fill(name, len) => {
            let mut content = vec![0; len];
            blake3::Hasher::new().update(name.as_bytes()).finalize_xof().fill(&mut content);
            write(name, &content)
        }
        DemoFileChange::Delete(name) => fs::remove_file(source.join(name)),
    }
}

/// Runs a command of this program with `input` on its standard input, and returns its standard output.
async fn run_nuthatch(arguments: &[&str], (flag, directory): (&str, &Path), input: &[u8]) -> Result<Vec<u8>, CliError> {
    let failed = |reason: &dyn std::fmt::Display| {
        CliError::internal(format!("the demo's command `nuthatch {}` failed: {reason}", arguments.join(" ")))
    };
    let mut command = Command::new(std::env::current_exe().map_err(|error| failed(&error))?);
    command
        .args(arguments)
        .arg(flag)
        .arg(directory)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    // In a group of its own, Ctrl-C reaches only the demo, which then ends the command.
    let mut child = command.process_group(0).kill_on_drop(true).spawn().map_err(|error| failed(&error))?;
    if let Some(mut stdin) = child.stdin.take() {
        // A command that exits without reading its input says why.
        let _ = stdin.write_all(input).await;
    }
    let done = child.wait_with_output().await.map_err(|error| failed(&error))?;
    if done.status.success() { Ok(done.stdout) } else { Err(failed(&String::from_utf8_lossy(&done.stderr).trim())) }
}
