//! Who has joined, and who is shut out.

use protocol::{
    decided::{Ownership, SnapshotRecord},
    ids::ClientId,
    limits::{PUT_TICKET_SECS, READ_TICKET_SECS},
    time::UnixMillis,
    wire::ClientStatus,
};
use serde_json::{Value, json};

use super::{
    args::{ClientRename, ClientRevoke, ClientShow, HomeArgs},
    choose,
    domain::domains,
    escrow, protection,
    separate::machines_json,
    session::OperatorSession,
    tokens,
};
use crate::{
    error::CliError,
    terminal::{human, output::Output, text},
};

const LIST: &str = "nuthatch client list";

/// `client list`.
pub async fn list(home: &HomeArgs, output: Output) -> Result<(), CliError> {
    let (mut clients, now) =
        OperatorSession::with(home, async |it| Ok((it.operator.clients_anywhere().await?, it.env().clock.now())))
            .await?;
    clients.sort_by(|a, b| a.enrollment.name.cmp(&b.enrollment.name));
    // With thousands of clients, building the objects takes longer than building the table.
    let objects: Vec<_> = clients.iter().filter(|_| output.is_json()).map(object).collect();
    output.result(json!({ "clients": objects }), || list_text(&clients, now));
    let present = clients.iter().filter(|client| !client.is_ended()).map(|client| &client.enrollment);
    let named = present.map(|enrollment| (enrollment.name.as_str(), enrollment.client.to_string()));
    let shared = choose::shared_names("client", named, "`nuthatch client rename ID NAME` gives one another name.");
    protection::notes(&clients).iter().chain(&shared).for_each(|note| output.note(note));
    Ok(())
}

/// The table and summary that `client list` prints.
pub fn list_text(clients: &[ClientStatus], now: UnixMillis) -> String {
    if clients.is_empty() {
        return "No machine has joined yet: nuthatch token create".into();
    }
    let head = ["NAME", "CLIENT", "HEALTH", "NEWEST", "NEXT", "STATE", "SNAPSHOTS", "RECOVERY", "TAGS"];
    let mut rows = vec![head.map(String::from).to_vec()];
    rows.extend(clients.iter().map(|client| row(client, now)));
    format!("{}\n{}", human::columns(&rows, &[6]), protection::summary(&protection::counts(clients)))
}

/// `client show`.
pub async fn show(args: ClientShow, output: Output) -> Result<(), CliError> {
    let session = OperatorSession::open(&args.home.path()?).await?;
    let found = async {
        let client = among(&session.operator.clients_anywhere().await?, &args.client)?.clone();
        let snapshots = session.operator.snapshots(client.enrollment.client).await?;
        let domain = domains(&session).await?.into_iter().find(|domain| domain.id == client.enrollment.domain);
        Ok((client, snapshots, domain.map(|domain| domain.name), session.env().clock.now()))
    }
    .await;
    let (client, snapshots, domain, now) = session.close(found).await?;
    let enrollment = &client.enrollment;
    let mut shown = object(&client);
    shown["key"] = enrollment.keys.tls.to_string().into();
    shown["token"] = enrollment.token.to_string().into();
    shown["domain_name"] = domain.clone().into();
    shown["snapshot_list"] = snapshots.iter().map(snapshot_json).collect();
    output.result(shown, || {
        let domain = domain.unwrap_or_else(|| enrollment.domain.short());
        let (health, [verdict, newest, next]) = (client.health().unwrap_or_default(), protection::cells(&client, now));
        let told = health.report.as_ref().map(|(at, it)| {
            format!("{}: {}, policies of number {}", human::time(*at), text::safe(&it.agent), it.policy)
        });
        let machines = client
            .machines
            .iter()
            .map(|it| format!("{} (last heard of at {})", text::safe(&it.host), human::time(it.seen)));
        let mut rows: Vec<Vec<String>> = [
            ("name", text::safe(&enrollment.name).into_owned()),
            ("client", enrollment.client.to_string()),
            ("health", verdict),
            ("newest", newest),
            (
                "late after",
                health.overdue_secs.map(|seconds| human::roughly(seconds.saturating_mul(1000))).unwrap_or_default(),
            ),
            ("next run", next),
            ("reported", told.unwrap_or_default()),
            ("state", state(&client).into()),
            ("machines", machines.collect::<Vec<_>>().join(", ")),
            ("domain", text::safe(&domain).into_owned()),
            ("tags", text::safe(&tags(&client).join(", ")).into_owned()),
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
        rows.extend(
            health.concerns.iter().map(|concern| vec![text::safe(&concern.kind).into(), protection::told(concern)]),
        );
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

/// `client rename`.
pub async fn rename(args: ClientRename, output: Output) -> Result<(), CliError> {
    let name = &args.name;
    let (before, is_shown) = OperatorSession::with(&args.home, async |session| {
        let all = session.operator.clients().await?;
        let before = among(&all, &args.client)?.enrollment.clone();
        let others = all.iter().filter(|other| other.enrollment.client != before.client && !other.is_ended());
        if let Some(other) = others.map(|other| &other.enrollment).find(|other| other.name == *name) {
            return Err(CliError::invalid(format!("the client {} is called {name:?} already", other.client.short()))
                .hint("Choose another name, or rename that client first."));
        }
        session.operator.rename_client(before.client, name).await?;
        let is_shown = find(session, &before.client.to_string()).await?.enrollment.name == *name;
        Ok((before, is_shown))
    })
    .await?;
    let object = json!({ "client": before.client.to_string(), "name": name, "old_name": before.name });
    output.result(object, || format!("Renamed {:?} ({}) to {name:?}.", before.name, before.client.short()));
    if !is_shown {
        output.note(
            "Note: An orchestrator still shows the old name. Those of release 0.1.0 do so until they are upgraded.",
        );
    }
    Ok(())
}

/// `client revoke`.
pub async fn revoke(args: ClientRevoke, output: Output) -> Result<(), CliError> {
    let session = OperatorSession::open(&args.home.path()?).await?;
    let done = revoke_in(&session, &args, output).await;
    session.close(done).await
}

async fn revoke_in(session: &OperatorSession, args: &ClientRevoke, output: Output) -> Result<(), CliError> {
    let client = find(session, &args.client).await?;
    let (id, name) = (client.enrollment.client, text::safe(&client.enrollment.name).into_owned());
    let mut object = json!({ "name": client.enrollment.name, "client": id.to_string(), "snapshots": client.snapshots });
    if client.is_ended() || client.revoked && args.keys_only {
        return Err(CliError::invalid(format!("{name} ({}) is revoked already", id.short())));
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
pub async fn find(session: &OperatorSession, wanted: &str) -> Result<ClientStatus, CliError> {
    among(&session.operator.clients().await?, wanted).cloned()
}

/// The same of these.
pub fn among<'a>(clients: &'a [ClientStatus], wanted: &str) -> Result<&'a ClientStatus, CliError> {
    // A name that was given again after a revocation means the machine that is there.
    let is_named = |client: &ClientStatus| client.enrollment.name == wanted;
    let is_there = clients.iter().any(|client| is_named(client) && !client.is_ended());
    let among: Vec<_> = clients.iter().filter(|client| !(is_there && is_named(client) && client.is_ended())).collect();
    choose::choose(&among, wanted, "client", LIST, |it| &it.enrollment.name, |it| it.enrollment.client.to_string())
        .copied()
}

/// Its tags, after what its own policy says of them.
fn tags(client: &ClientStatus) -> Vec<String> {
    client.health().map_or_else(|| client.enrollment.tags.clone(), |health| health.tags)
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

fn row(client: &ClientStatus, now: UnixMillis) -> Vec<String> {
    let [health, newest, next] = protection::cells(client, now);
    vec![
        text::safe(&client.enrollment.name).into_owned(),
        client.enrollment.client.short(),
        health,
        newest,
        next,
        state(client).into(),
        human::count(client.snapshots),
        escrow::recovery(client.custody()).into(),
        text::safe(&tags(client).join(",")).into_owned(),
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
    let own = json!({
        "name": client.enrollment.name,
        "client": client.enrollment.client.to_string(),
        "domain": client.enrollment.domain.to_string(),
        "tags": tags(client),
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
    });
    [own, protection::object(client.health().as_ref())]
        .into_iter()
        .filter_map(|part| part.as_object().cloned())
        .flatten()
        .collect()
}
