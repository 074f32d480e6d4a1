//! The scripted behaviour of the operator and the clients.

use std::{net::Ipv4Addr, time::Duration};

use actors_client::{Client, ClientProfile};
use actors_net::{KeepAlivePace, QuicEndpoint};
use actors_operator::{Operator, RosterChange};
use anyhow::{Context, bail, ensure};
use protocol::{
    crypto::sign::Signer,
    failure::{Code, Failure},
    ids::{ClientId, Hash, LeaseId, Sha256},
    names::{ObjectName, ObjectPrefix},
    wire,
};

use super::{CLIENTS, LOST, MACHINES, REPLACED, Script, Step};
use crate::{
    history::{Outcome, What},
    kernel::fault::Node,
    points::sometimes,
    scenario::stage::{
        Player,
        founding::{candidate, found},
        person,
    },
};

/// The timeout of one call to one orchestrator.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The operator. After a reboot it resumes at the script's current step.
pub async fn operate(me: Player<Script>) -> anyhow::Result<()> {
    if me.script().home.is_none() {
        let founded = found(&me.env).await?;
        let token = founded.token(&me, "early", CLIENTS).await?;
        let mut script = me.script();
        script.home = Some(founded.home());
        script.token = Some(token);
        script.step = Step::Adding;
    } else if me.script().step < Step::Joining {
        sometimes("roster: the operator is interrupted in the middle of a change");
    }
    let home = me.script().home.clone().context("founded")?;
    let root = home.root();
    let operator = home.operator(&me.env)?;
    loop {
        let step = me.script().step;
        let next = match step {
            Step::Founding => bail!("founded and not founded"),
            Step::Adding => {
                // Somebody has to be enrolled before the roster changes.
                me.until(|script| !script.joined.is_empty()).await;
                add(&me, &operator, Node(MACHINES - 1), None, &root).await.context("orchestrator add")?;
                Step::Removing
            }
            Step::Removing => {
                remove(&me, &operator, &root).await.context("orchestrator remove")?;
                Step::Replacing
            }
            Step::Replacing => {
                add(&me, &operator, LOST, Some(REPLACED), &root).await.context("orchestrator add --replace")?;
                Step::Joining
            }
            Step::Joining => {
                me.until(|script| script.joined.len() >= CLIENTS as usize).await;
                check(&me, &operator).await?;
                operator.close().await;
                Step::Checked
            }
            Step::Checked => return Ok(()),
        };
        me.script().step = next;
        me.pause().await;
    }
}

async fn add(
    me: &Player<Script>,
    operator: &Operator,
    newcomer: Node,
    replaces: Option<Node>,
    root: &Signer,
) -> Result<(), Failure> {
    let newcomer = candidate(newcomer.0);
    let replaces = replaces.map(|node| candidate(node.0).name);
    let members: &[&str] = if replaces.is_some() { &["o0", "o2", "o3"] } else { &["o0", "o1", "o2", "o3"] };
    let changed = me.decide(|| operator.add_orchestrator(&newcomer, replaces.as_deref(), root));
    recorded(me, members, changed).await?;
    me.decide(|| operator.await_roster_change()).await.map(drop)
}

/// Removes `LOST`. `NotFound` means that this was already done before a reboot.
async fn remove(me: &Player<Script>, operator: &Operator, root: &Signer) -> Result<(), Failure> {
    let name = candidate(LOST.0).name;
    let changed = me.decide(|| operator.remove_orchestrator(&name, root));
    match recorded(me, &["o1", "o2", "o3"], changed).await {
        Err(Failure { code: Code::NotFound, .. }) | Ok(_) => {}
        Err(failure) => return Err(failure),
    }
    me.decide(|| operator.await_roster_change()).await.map(drop)
}

/// Runs a roster change to `members`, and records it in the history.
async fn recorded(
    me: &Player<Script>,
    members: &[&str],
    changed: impl Future<Output = Result<RosterChange, Failure>>,
) -> Result<RosterChange, Failure> {
    let members: Vec<String> = members.iter().map(|name| (*name).to_owned()).collect();
    let what = |number, outcome| What::Roster { number, members: members.clone(), outcome };
    let asking = me.info.recorder.ask(what(0, Outcome::Unclear));
    let answer = changed.await;
    asking.finish(match &answer {
        Ok(changed) => what(changed.keyset, Outcome::Done),
        Err(_) => what(0, Outcome::Unclear),
    });
    answer
}

/// Checks the final roster, that its members agree (I2), and that no enrollment was lost (I3).
async fn check(me: &Player<Script>, operator: &Operator) -> anyhow::Result<()> {
    let give_up = me.env.clock.monotonic() + Duration::from_secs(60);
    loop {
        let from_ms = me.info.recorder.now_ms();
        let roster = me.decide(|| operator.await_roster_change()).await?;
        let mut names: Vec<&str> = roster.keyset.orchestrators.iter().map(|node| node.name.as_str()).collect();
        names.sort_unstable();
        let members = names.iter().map(|name| (*name).to_owned()).collect();
        me.info
            .recorder
            .note_since(from_ms, What::RosterSeen { number: roster.keyset_record.version().keyset, members });
        ensure!(names == ["o0", "o2", "o3"], "the roster is {names:?}");
        let seen: Vec<(Hash, u64, u64)> =
            roster.statuses().map(|(_, status)| (status.records, status.records_count, status.applied)).collect();
        if seen.len() == names.len() && seen.windows(2).all(|pair| pair[0] == pair[1]) {
            break;
        }
        ensure!(me.env.clock.monotonic() < give_up, "I2: the orchestrators do not come to agree: {seen:?}");
        me.pause().await;
    }
    let clients = me.decide(|| operator.clients()).await?;
    for joined in &me.script().joined {
        let known = clients.iter().any(|client| client.enrollment.client == *joined);
        ensure!(known, "I3: the enrollment of {joined} was acknowledged and is gone");
    }
    Ok(())
}

/// Gets a read ticket from each running orchestrator, which shows that each has the storage credential.
async fn use_each(me: &Player<Script>, client: &Client) -> anyhow::Result<()> {
    let (profile, enrollment, _) = ClientProfile::load_enrolled(&*me.env.disk)?;
    let endpoint = QuicEndpoint::bind(&me.env, &profile.identity(), (Ipv4Addr::UNSPECIFIED, 0).into(), false)?;
    let repository = person::repository(me, client).await?;
    let name = ObjectName { lease: LeaseId { incarnation: 1, index: 1 }, hash: Sha256([1; 32]) };
    let objects = vec![ObjectPrefix::Pack(enrollment.domain).object(name)];
    for node in [LOST, Node(MACHINES - 1)] {
        let address = candidate(node.0).address;
        let get = || async {
            let peer = endpoint.dial(&address, None, KeepAlivePace::Busy, TIMEOUT).await?;
            let minted = peer.call(wire::MintGets { repository, objects: objects.clone() }, TIMEOUT).await;
            peer.close();
            minted
        };
        let tickets = me.retry(get).await.with_context(|| format!("a ticket of {node}"))?;
        ensure!(tickets.len() == 1, "{node} gave {} tickets", tickets.len());
    }
    endpoint.close().await;
    Ok(())
}

/// A client that enrolls at the start, and stays offline until the roster has changed three times.
pub async fn go_away(me: Player<Script>) -> anyhow::Result<()> {
    let (id, client) = join(&me).await?;
    client.close().await?;
    note(&me, id);
    me.until(|script| script.step >= Step::Joining).await;
    person::open(&me).await?.close().await?;
    me.script().is_back = true;
    Ok(())
}

/// A client that enrolls after the roster changes, and requests tickets.
pub async fn come_late(me: Player<Script>) -> anyhow::Result<()> {
    me.until(|script| script.step > Step::Replacing).await;
    let (id, client) = join(&me).await?;
    use_each(&me, &client).await?;
    client.close().await?;
    note(&me, id);
    Ok(())
}

async fn join(me: &Player<Script>) -> anyhow::Result<(ClientId, Client)> {
    let token = me.wait_for_value(|script| script.token.clone()).await;
    let (_, enrollment) = person::join(me, &token, "client").await?;
    Ok((enrollment.client, person::open(me).await?))
}

/// Adds a client to `joined`, once.
fn note(me: &Player<Script>, id: ClientId) {
    let mut script = me.script();
    if !script.joined.contains(&id) {
        script.joined.push(id);
    }
}
