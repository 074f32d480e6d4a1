//! Who has joined, and who is shut out.

use protocol::{
    decided::{ClientAttest, Ownership, SnapshotRecord},
    ids::ClientId,
    limits::{PUT_TICKET_SECS, READ_TICKET_SECS},
    wire::ClientStatus,
};
use serde_json::{Value, json};

use super::{
    args::{ClientRevoke, ClientShow, HomeArgs},
    choose,
    domain::domains,
    escrow, human,
    output::Output,
    separate::machines_json,
    session::OperatorSession,
    text, tokens,
    trouble::Trouble,
};

const LIST: &str = "nuthatch client list";

/// `client list`.
pub async fn list(home: &HomeArgs, output: Output) -> Result<(), Trouble> {
    let session = OperatorSession::open(&home.path()?).await?;
    let found = async {
        let clients = session.operator.clients().await?;
        Ok((clients, session.operator.lacking().await))
    }
    .await;
    let (mut clients, lacking) = session.close(found).await?;
    // Orchestrators that are not up to date do not know.
    let unasked = lacking.as_ref().err().map(ToString::to_string);
    let lacking = lacking.unwrap_or_default();
    clients.sort_by(|a, b| a.enrollment.name.cmp(&b.enrollment.name));
    let objects = clients.iter().map(|client| {
        let mut object = object(client);
        object["snapshots_lacking"] = unasked.is_none().then(|| lacks(client, &lacking)).into();
        object
    });
    output.result(json!({ "clients": objects.collect::<Vec<_>>() }), || {
        if clients.is_empty() {
            return "No machine has joined yet: nuthatch token create".into();
        }
        let mut rows =
            vec![["NAME", "CLIENT", "STATE", "SNAPSHOTS", "NEWEST", "RECOVERY", "TAGS"].map(String::from).to_vec()];
        rows.extend(clients.iter().map(row));
        let is_whole = lacking.iter().all(|one| one.attest.lacking.is_empty());
        let told = if is_whole && unasked.is_none() { "\nNo backup is known to lack anything." } else { "" };
        format!("{}{told}", human::columns(&rows, &[3]))
    });
    for client in clients.iter().filter(|client| !client.revoked && !client.machines.is_empty()) {
        output.note(&format!("Note: {}", shared(client)));
    }
    for warning in incomplete(&clients, &lacking).into_iter().chain(unasked.as_ref().map(|why| untold(why))) {
        output.note(&format!("Note: {warning}"));
    }
    Ok(())
}

/// Nobody said whether backups lack anything.
pub fn untold(why: &str) -> String {
    format!("Whether backups lack anything could not be asked: {why}")
}

/// How many snapshots of a client cannot be restored whole.
fn lacks(client: &ClientStatus, lacking: &[ClientAttest]) -> u64 {
    let of_it = lacking.iter().filter(|one| one.client == client.enrollment.client);
    of_it.map(|one| one.attest.lacking.len() as u64).sum()
}

/// Whose backups cannot be restored whole, and what to do. Who was revoked backs up no more.
pub fn incomplete(clients: &[ClientStatus], lacking: &[ClientAttest]) -> Vec<String> {
    let concerned = clients.iter().filter(|client| !client.revoked && lacks(client, lacking) > 0);
    let warnings = concerned.map(|client| {
        format!(
            "{} of {} cannot be restored whole, since the storage has lost something. The next backup there stores \
             again what that machine still has; `nuthatch snapshot list` there says which it is about.",
            human::counted(lacks(client, lacking), "backup"),
            text::safe(&client.enrollment.name)
        )
    });
    warnings.collect()
}

/// What to do about a client that is several machines.
fn shared(client: &ClientStatus) -> String {
    let (name, machines) = (text::safe(&client.enrollment.name), &client.machines);
    let machines: Vec<String> = machines
        .iter()
        .map(|machine| format!("{} (last heard of at {})", text::safe(&machine.host), human::time(machine.seen)))
        .collect();
    format!(
        "{name} is {} with the same keys: {}. One is a copy of the other, and their snapshots are mixed. On one of them run: nuthatch separate",
        human::counted(machines.len() as u64, "machine"),
        machines.join(", ")
    )
}

/// `client show`.
pub async fn show(args: ClientShow, output: Output) -> Result<(), Trouble> {
    let session = OperatorSession::open(&args.home.path()?).await?;
    let found = async {
        let client = find(&session, &args.client).await?;
        let snapshots = session.operator.snapshots(client.enrollment.client).await?;
        let domain = domains(&session).await?.into_iter().find(|domain| domain.id == client.enrollment.domain);
        Ok((client, snapshots, domain.map(|domain| domain.name)))
    }
    .await;
    let (client, snapshots, domain) = session.close(found).await?;
    let enrollment = &client.enrollment;
    let mut shown = object(&client);
    shown["key"] = enrollment.keys.tls.to_string().into();
    shown["token"] = enrollment.token.to_string().into();
    shown["domain_name"] = domain.clone().into();
    shown["snapshot_list"] = snapshots.iter().map(snapshot_json).collect();
    output.result(shown, || {
        let domain = domain.unwrap_or_else(|| enrollment.domain.short());
        let mut rows: Vec<Vec<String>> = [
            ("name", text::safe(&enrollment.name).into_owned()),
            ("client", enrollment.client.to_string()),
            ("state", state(&client).into()),
            ("domain", text::safe(&domain).into_owned()),
            ("tags", text::safe(&enrollment.tags.join(", ")).into_owned()),
            ("joined", format!("{} with token {}", human::time(enrollment.at), enrollment.token.short())),
            ("owner", owner(&client).into()),
            ("recovery", escrow::recovery(client.custody()).into()),
            ("snapshots", human::count(client.snapshots)),
        ]
        .map(|(what, value)| vec![what.to_owned(), value])
        .to_vec();
        if let Some(former) = enrollment.former {
            rows.push(vec!["was".into(), format!("{}, until it separated from that", former.client)]);
        }
        rows.retain(|row| !row[1].is_empty());
        let mut table = vec![["SNAPSHOT", "TIME", "STORED", ""].map(String::from).to_vec()];
        table.extend(snapshots.iter().rev().map(|snapshot| {
            let partial = if snapshot.commit.complete { "" } else { "partial" };
            let stored = human::bytes(snapshot.commit.bytes_stored);
            vec![snapshot.id.short(), human::time(snapshot.at), stored, partial.into()]
        }));
        let table = if snapshots.is_empty() { String::new() } else { human::columns(&table, &[2]) };
        format!("{}\n{table}", human::columns(&rows, &[]))
    });
    Ok(())
}

/// `client revoke`.
pub async fn revoke(args: ClientRevoke, output: Output) -> Result<(), Trouble> {
    let session = OperatorSession::open(&args.home.path()?).await?;
    let done = revoke_in(&session, &args, output).await;
    session.close(done).await
}

async fn revoke_in(session: &OperatorSession, args: &ClientRevoke, output: Output) -> Result<(), Trouble> {
    let client = find(session, &args.client).await?;
    let (id, name) = (client.enrollment.client, text::safe(&client.enrollment.name).into_owned());
    let mut object = json!({ "name": client.enrollment.name, "client": id.to_string(), "snapshots": client.snapshots });
    if client.is_ended() || client.revoked && args.keys_only {
        return Err(Trouble::invalid(format!("{name} ({}) is revoked already", id.short())));
    }
    let now = session.env().clock.now();
    let token = session.operator.tokens().await?.into_iter().find(|token| token.token == client.enrollment.token);
    let token = token.filter(|token| tokens::left(token, now) > 0);
    object["token"] = token.as_ref().map(|token| token.token.to_string()).into();
    object["token_left"] = token.as_ref().map_or(0, |token| tokens::left(token, now)).into();
    let mut would = vec![
        match args.keys_only {
            true => format!(
                "end the keys that {name} ({}) has: with its recovery kit another machine can take its place",
                id.short()
            ),
            false => format!(
                "shut {name} ({}) out for good: no machine can take its place (--keys-only leaves that open)",
                id.short()
            ),
        },
        format!("keep its {}", human::counted(client.snapshots, "snapshot")),
    ];
    would.extend(token.as_ref().map(|token| {
        let (which, left) = (tokens::called(token), human::counted(tokens::left(token, now).into(), "more machine"));
        match args.with_token {
            true => format!("end its token {which}, which would let {left} join"),
            false => {
                format!("leave its token {which} as it is: whoever has that can join again (--with-token ends it)")
            }
        }
    }));
    if !choose::decided(output, args.yes, &would, object.clone()) {
        return Ok(());
    }
    // The token first: between the two nobody joins again.
    if let Some(token) = token.as_ref().filter(|_| args.with_token) {
        session.operator.revoke_token(token.token, &args.reason).await?;
    }
    match args.keys_only {
        true => session.operator.revoke_keys(&client.enrollment, &args.reason).await?,
        false => session.operator.revoke_client(id, &args.reason).await?,
    }
    object["acted"] = true.into();
    output.result(object, || format!("{name} ({}) is shut out.", id.short()));
    if args.keys_only {
        output.note("Its owner goes on with `nuthatch recover` on another machine. Unless `key check` had taken the kit off its disk before, whoever has that can do so too: then it has to be soon, and with --new-kit.");
    }
    if let Some(token) = token.filter(|_| !args.with_token) {
        output.note(&format!(
            "Its token {} is good for {}. If whoever has the machine may have the token: nuthatch token revoke {} --yes",
            tokens::called(&token),
            human::counted(tokens::left(&token, now).into(), "more machine"),
            token.token.short()
        ));
    }
    // Copies of it, and copies of those.
    let all = session.operator.clients().await?;
    let former = |client: &ClientId| {
        let client = all.iter().find(|one| one.enrollment.client == *client)?;
        client.enrollment.former.map(|former| former.client)
    };
    let was_it = |other: &ClientStatus| {
        std::iter::successors(former(&other.enrollment.client), former).take(all.len()).any(|earlier| earlier == id)
    };
    for other in all.iter().filter(|other| !other.revoked && was_it(other)) {
        output.note(&format!(
            "{} ({}) was a copy of it until {}, and goes on. If that is none of your machines: nuthatch client revoke {}",
            text::safe(&other.enrollment.name),
            other.enrollment.client.short(),
            human::time(other.enrollment.at),
            other.enrollment.client.short()
        ));
    }
    if client.snapshots > 0 {
        output.note(
            "Its snapshots can be read for ever with its recovery kit, or its file `client`: nuthatch restore --from-storage. Keep them.",
        );
    }
    output.note(&format!(
        "What it was allowed before ends by itself: uploads within {} minutes, downloads within {}. It still knows its domain's secrets: it can tell whether others have a chunk that it has, and open no more than it could. `nuthatch domain rotate` ends that for what is stored from then on.",
        PUT_TICKET_SECS / 60,
        READ_TICKET_SECS / 60
    ));
    Ok(())
}

/// The client that a person means.
pub async fn find(session: &OperatorSession, wanted: &str) -> Result<ClientStatus, Trouble> {
    let clients = session.operator.clients().await?;
    // A name that was given again after a revocation means the machine that is there.
    let there: Vec<ClientStatus> =
        clients.iter().filter(|client| !client.is_ended() && client.enrollment.name == wanted).cloned().collect();
    let among = if there.is_empty() { &clients } else { &there };
    let id = |client: &ClientStatus| client.enrollment.client.to_string();
    choose::choose(among, wanted, "client", LIST, |client| &client.enrollment.name, id).cloned()
}

fn state(client: &ClientStatus) -> &'static str {
    match (client.revoked, client.lease, client.connected) {
        (true, ..) if client.is_ended() => "revoked",
        (true, ..) => "keys revoked",
        _ if !client.machines.is_empty() => "several machines",
        (_, Some(_), _) => "backing up",
        (.., true) => "connected",
        _ => "away",
    }
}

fn row(client: &ClientStatus) -> Vec<String> {
    vec![
        text::safe(&client.enrollment.name).into_owned(),
        client.enrollment.client.short(),
        state(client).into(),
        human::count(client.snapshots),
        client.newest.map_or_else(|| "-".into(), human::time),
        escrow::recovery(client.custody()).into(),
        text::safe(&client.enrollment.tags.join(",")).into_owned(),
    ]
}

fn snapshot_json(snapshot: &SnapshotRecord) -> Value {
    json!({
        "id": snapshot.id.to_string(),
        "at_ms": snapshot.at.0,
        "complete": snapshot.commit.complete,
        "bytes_stored": snapshot.commit.bytes_stored,
    })
}

fn owner(client: &ClientStatus) -> &'static str {
    match client.custody().unwrap_or_default().ownership {
        Ownership::Personal => "personal",
        Ownership::Company => "company",
    }
}

fn object(client: &ClientStatus) -> Value {
    let custody = client.custody().unwrap_or_default();
    json!({
        "name": client.enrollment.name,
        "client": client.enrollment.client.to_string(),
        "domain": client.enrollment.domain.to_string(),
        "tags": client.enrollment.tags,
        "enrolled_ms": client.enrollment.at.0,
        "revoked": client.revoked,
        "recoverable": !client.is_ended(),
        "has_kit": custody.kit_kept,
        "escrow": custody.escrow.map(|key| key.to_string()),
        "owner": owner(client),
        "generation": custody.generation,
        "connected": client.connected,
        "snapshots": client.snapshots,
        "newest_ms": client.newest.map(|newest| newest.0),
        "lease": client.lease.map(|lease| lease.to_string()),
        "machines": machines_json(&client.machines),
        "was": client.enrollment.former.map(|former| former.client.to_string()),
    })
}
