//! Chooses one of the machines that a recovery key reads directly from a storage.

use actors_client::{StorageReader, StoredMachine, StoredMachines};
use node_host::{human, text};
use protocol::ids::ClientId;

use crate::{
    error::CliError,
    lookup::choose::choose,
    terminal::{
        input,
        output::{CommandOutput, print_stderr},
    },
};

/// Opens the machine that is `wanted`, or the only one, or the one that the user picks at a terminal.
pub(super) async fn open(
    mut machines: StoredMachines,
    wanted: Option<&str>,
    output: CommandOutput,
) -> Result<StorageReader, CliError> {
    let is_missing = wanted.is_some_and(|wanted| find_machine(&machines, wanted).is_err());
    if is_missing {
        machines.search_others().await?;
    }
    let (name, client) = pick_machine(&machines, wanted, output)?;
    output.status(&format!("Reading the snapshots of {name:?} ({}).", client.short()));
    Ok(machines.open(client).await?)
}

fn pick_machine(
    machines: &StoredMachines,
    wanted: Option<&str>,
    output: CommandOutput,
) -> Result<(String, ClientId), CliError> {
    if let Some(wanted) = wanted {
        return find_machine(machines, wanted);
    }
    let readable = machines.list();
    if let [only] = readable[..] {
        // The user may have another machine in mind, and must not take these files for its files.
        if let Some(others) = describe_unreadable(machines) {
            output.note(&format!("Note: {others}"));
        }
        return Ok((only.name.clone(), only.client));
    }
    if !input::can_ask(output) {
        return Err(CliError::usage("choose a machine with --client NAME").hint(describe_readable(machines)));
    }

    print_stderr(&describe_readable(machines));
    loop {
        match find_machine(machines, &input::ask("Which machine?", None)?) {
            Ok(selected) => return Ok(selected),
            Err(error) => print_stderr(&error.to_string()),
        }
    }
}

fn find_machine(machines: &StoredMachines, wanted: &str) -> Result<(String, ClientId), CliError> {
    let readable = machines.list();
    let selected =
        choose(&readable, wanted, "machine", "", |machine| &machine.name, |machine| machine.client.to_string());
    selected
        .map(|machine| (machine.name.clone(), machine.client))
        .map_err(|error| error.hint(describe_readable(machines)))
}

/// Names the machines that the recovery key reads.
fn describe_readable(machines: &StoredMachines) -> String {
    let label =
        |machine: &StoredMachine| format!("{} ({})", text::escape_controls(&machine.name), machine.client.short());
    let labels: Vec<String> = machines.list().into_iter().map(label).collect();
    let others = describe_unreadable(machines).map(|others| format!(" {others}")).unwrap_or_default();
    format!("The recovery key reads these machines here: {}.{others}", labels.join(", "))
}

/// A sentence about the machines in this location that the recovery key cannot read, if there are any.
fn describe_unreadable(machines: &StoredMachines) -> Option<String> {
    let count = machines.clients_without_key().len() as u64;
    (count > 0).then(|| {
        format!(
            "This location also has {} whose backups were made without this recovery key. Those need a machine's own \
             recovery kit, or the recovery key of that time.",
            human::counted(count, "machine")
        )
    })
}
