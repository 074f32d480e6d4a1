//! Several machines that work as one client: how it is told, and how they part.

use actors::client::Reader;
use protocol::decided::{Company, Machine};
use serde_json::{Value, json};

use crate::cli::{args::Separate, choose, session::ClientSession};
use crate::{
    env::host_name,
    error::CliError,
    terminal::{human, output::Output, text},
};

/// Finds out who else works as this client, and warns of it.
pub async fn warn(reader: &dyn Reader) -> Company {
    let company = reader.company(&host_name()).await;
    if let Some(told) = told(&company) {
        tracing::warn!("{told}");
    }
    company
}

/// What a person should know of it.
fn told(company: &Company) -> Option<String> {
    let others: Vec<String> = company.others.iter().map(machine).collect();
    let others = others.join(", ");
    match (company.others.is_empty(), company.at_work) {
        (true, _) => None,
        (_, true) => Some(format!(
            "this machine is not alone: {others} works with the same keys, as the same client. One of them is a copy of the \
             other. Their snapshots are mixed, and the backup of one ends that of the other. On one of the two run: \
             nuthatch separate"
        )),
        (_, false) => Some(format!(
            "the keys of this machine are a copy, or were put back to an earlier state: {others} has worked with them \
             since. If that was this machine, all is well. If it is another one that goes on, run here: nuthatch separate"
        )),
    }
}

fn machine(machine: &Machine) -> String {
    format!("{} (last heard of at {})", text::safe(&machine.host), human::time(machine.seen))
}

/// The machines that work as one client, for scripts.
pub fn machines_json(machines: &[Machine]) -> Value {
    let object =
        |machine: &Machine| json!({ "host": machine.host, "since_ms": machine.since.0, "seen_ms": machine.seen.0 });
    machines.iter().map(object).collect()
}

/// `separate`.
pub async fn separate(args: Separate, output: Output) -> Result<(), CliError> {
    let mut session = args.data.open().await?;
    let done = separate_in(&mut session, &args, output).await;
    session.close(done).await
}

async fn separate_in(session: &mut ClientSession, args: &Separate, output: Output) -> Result<(), CliError> {
    let client = &mut session.client;
    let old = client.enrollment().clone();
    let (old_name, snapshots) = (text::safe(&old.name).into_owned(), client.snapshots().await?);
    let name = args.name.clone().unwrap_or_else(|| another_name(&old.name));
    let made = snapshots.iter().filter(|snapshot| client.made(snapshot)).count() as u64;
    let would = [
        format!("make this machine a client of its own, called {}, with new keys and no token", text::safe(&name)),
        format!("leave {old_name} ({}) and all of its snapshots to the other machine", old.client.short()),
        format!("go on reading the {} here that this machine made", human::counted(made, "snapshot")),
    ];
    let mut object = json!({ "name": name, "was": old.client.to_string(), "was_name": old.name, "snapshots": made });
    if !choose::decided(output, args.yes, &would, object.clone()) {
        return Ok(());
    }
    let enrollment = client.separate(&name, &format!("process {}", std::process::id())).await?;
    object["acted"] = true.into();
    object["name"] = enrollment.name.clone().into();
    object["client"] = enrollment.client.to_string().into();
    output.result(object, || {
        format!(
            "This machine is the client {} ({}) now. Its next backup begins a history of its own, and stores only what is new.",
            text::safe(&enrollment.name),
            enrollment.client.short()
        )
    });
    output
        .note("It has new keys, and a new recovery kit, which you should keep beside the old one: nuthatch key export");
    output.note(&format!(
        "Whoever has either machine knows the keys that both had: with them one can still read and write as {old_name}. If you do not trust who has the other one, have the operator revoke {old_name}, and join with it anew."
    ));
    Ok(())
}

/// The host's name, unless that is the one to be told apart from.
fn another_name(old: &str) -> String {
    let host = host_name();
    if host == old { format!("{host}-2") } else { host }
}

#[cfg(test)]
mod tests {
    use protocol::time::UnixMillis;

    use super::*;

    #[test]
    fn a_copy_is_told_from_two_that_are_at_work() {
        let other = Machine { host: "attic".into(), since: UnixMillis(0), seen: UnixMillis(1_798_761_599_000) };
        let company = |at_work| told(&Company { others: vec![other.clone()], at_work }).unwrap();
        assert_eq!(told(&Company::default()), None);
        for (at_work, words) in [(true, ["mixed", "not alone"]), (false, ["earlier state", "all is well"])] {
            let told = company(at_work);
            let common = ["attic", "2026-12-31", "nuthatch separate"];
            assert!(words.iter().chain(&common).all(|word| told.contains(word)), "{told}");
        }
    }
}
