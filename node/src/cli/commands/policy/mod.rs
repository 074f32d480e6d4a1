//! Policies: what machines back up, when, and where to.

mod amendment;
mod explain;
mod files;
mod warnings;

use control::policy::{FIELDS, Policies, Scope};
use protocol::ids::PublicKey;
use serde_json::json;

pub use self::amendment::tag;
use self::amendment::{Amendment, differences};
use crate::cli::policy_text::{self as form, lines};
use crate::cli::{
    args::{PolicyCommand, PolicyDiff, PolicyGet, PolicyRollback},
    selectors::Names,
    session::OperatorSession as Session,
};
use crate::{
    error::CliError,
    terminal::{human, output::Output, text},
};

/// Any command about policies.
pub async fn run(command: PolicyCommand, output: Output) -> Result<(), CliError> {
    match &command {
        PolicyCommand::Set(args) => {
            Session::with(&args.amend.home, async |it| amendment::set(it, args, output).await).await
        }
        PolicyCommand::Edit(args) => {
            Session::with(&args.amend.home, async |it| amendment::edit(it, args, output).await).await
        }
        PolicyCommand::Apply(args) => {
            Session::with(&args.amend.home, async |it| files::apply(it, args, output).await).await
        }
        PolicyCommand::Rollback(args) => {
            Session::with(&args.amend.home, async |it| rollback(it, args, output).await).await
        }
        PolicyCommand::Get(args) => Session::with(&args.home, async |it| get(it, args, output).await).await,
        PolicyCommand::List(home) => Session::with(home, async |it| list(it, output).await).await,
        PolicyCommand::History(home) => Session::with(home, async |it| history(it, output).await).await,
        PolicyCommand::Diff(args) => Session::with(&args.home, async |it| diff(it, args, output).await).await,
        PolicyCommand::Explain(args) => {
            Session::with(&args.home, async |it| explain::explain(it, args, output).await).await
        }
        PolicyCommand::Test(args) => Session::with(&args.home, async |it| explain::test(it, args, output).await).await,
        PolicyCommand::Export(args) => {
            Session::with(&args.home, async |it| files::export(it, args, output).await).await
        }
        PolicyCommand::Fields => {
            fields(output);
            Ok(())
        }
    }
}

fn fields(output: Output) {
    let objects = FIELDS.iter().map(|field| {
        let for_paths = field.scope == Scope::Path;
        json!({ "name": field.name, "list": field.is_list, "for_paths": for_paths, "default": field.default, "about": field.about() })
    });
    output.result(json!({ "fields": objects.collect::<Vec<_>>() }), || {
        let each = FIELDS.iter().map(|field| {
            let notes = [(field.is_list, ", a list"), (field.scope == Scope::Path, ", also for a path")];
            let notes: String = notes.iter().filter(|(holds, _)| *holds).map(|(_, note)| *note).collect();
            let default = if field.default.is_empty() {
                String::new()
            } else {
                format!("\n    Default: {}", field.default.join(" "))
            };
            format!("{}{notes}\n    {}{default}\n", field.name, field.about())
        });
        each.collect()
    });
}

async fn get(session: &Session, args: &PolicyGet, output: Output) -> Result<(), CliError> {
    let (who, (number, mut policies)) =
        (Names::new(session).parse(&args.who).await?, session.operator.policies().await?);
    let layer = policies.remove(&who).unwrap_or_default();
    let toml = form::write(&layer);
    output.result(
        json!({ "who": args.who, "number": number, "toml": toml, "settings": lines(&layer) }),
        || match layer.is_empty() {
            true => "# It says nothing.".into(),
            false => toml.lines().map(|line| format!("{}\n", text::safe(line))).collect(),
        },
    );
    Ok(())
}

async fn list(session: &Session, output: Output) -> Result<(), CliError> {
    let ((number, policies), names, mut all) = (session.operator.policies().await?, Names::new(session), Vec::new());
    for (selector, layer) in &policies {
        all.push((names.show(selector).await, lines(layer)));
    }
    let objects = all.iter().map(|(who, settings)| json!({ "who": who, "settings": settings }));
    output.result(json!({ "number": number, "policies": objects.collect::<Vec<_>>() }), || {
        if all.is_empty() {
            return "No policy yet: machines back up daily, as `nuthatch policy fields` says. To begin: nuthatch policy set --help".into();
        }
        let mut rows = vec![["WHO", "SAYS"].map(String::from).to_vec()];
        for (who, settings) in &all {
            let whose = [who.as_str()].into_iter().chain(std::iter::repeat(""));
            rows.extend(whose.zip(settings).map(|(who, line)| vec![text::safe(who).into(), text::safe(line).into()]));
        }
        human::columns(&rows, &[])
    });
    Ok(())
}

async fn history(session: &Session, output: Output) -> Result<(), CliError> {
    let (all, (_, keyset)) = (session.operator.amendments().await?, session.operator.keyset().await?);
    let name = |key| {
        keyset
            .admins
            .iter()
            .find(|admin| admin.key == key)
            .map_or_else(|| format!("{} (no admin)", key.short()), |it| it.name.clone())
    };
    let all: Vec<_> = all
        .iter()
        .map(|(change, index)| (index.number, change.at, name(change.index.head.author), &index.message))
        .collect();
    let objects = all
        .iter()
        .map(|(number, at, by, message)| json!({ "number": number, "at_ms": at.0, "by": by, "message": message }));
    output.result(json!({ "changes": objects.collect::<Vec<_>>() }), || {
        let mut rows = vec![["NUMBER", "TIME", "BY", "WHY"].map(String::from).to_vec()];
        rows.extend(all.iter().map(|(number, at, by, why)| {
            vec![number.to_string(), human::time(*at), text::safe(by).into(), text::safe(why).into()]
        }));
        if all.is_empty() {
            "The ledger knows of no change of the policies.".into()
        } else {
            human::columns(&rows, &[0])
        }
    });
    Ok(())
}

/// The policies of a number, and who has signed them.
async fn numbered(session: &Session, number: u64) -> Result<(Policies, Option<PublicKey>), CliError> {
    match session.operator.amendments().await?.iter().rfind(|(_, index)| index.number == number) {
        Some((amendment, index)) => Ok((session.operator.policies_of(index).await?, Some(amendment.index.head.author))),
        None if number == 0 => Ok((Policies::new(), None)),
        None => Err(CliError::not_found(format!("the policies of number {number} are not remembered"))
            .hint("`nuthatch policy history` lists those that are.")),
    }
}

async fn diff(session: &Session, args: &PolicyDiff, output: Output) -> Result<(), CliError> {
    let (to, after) = match args.to {
        Some(to) => (to, numbered(session, to).await?.0),
        None => session.operator.policies().await?,
    };
    let from = args.from.unwrap_or(to.saturating_sub(1));
    let (changes, shown) = differences(&Names::new(session), &numbered(session, from).await?.0, &after).await;
    output.result(json!({ "from": from, "to": to, "changes": changes }), || match shown.is_empty() {
        true => format!("Nothing differs between {from} and {to}."),
        false => format!("From {from} to {to}:\n{shown}"),
    });
    Ok(())
}

async fn rollback(session: &Session, args: &PolicyRollback, output: Output) -> Result<(), CliError> {
    let amendment = Amendment::begin(session, &args.amend).await?;
    let ((policies, author), (_, keyset)) = (numbered(session, args.number).await?, session.operator.keyset().await?);
    // Or an orchestrator could make up what an admin is about to sign.
    if author.is_some_and(|author| keyset.admins.iter().all(|admin| admin.key != author)) {
        let why = format!("who has signed the policies of number {} is no admin, or none any more", args.number);
        return Err(CliError::invalid(why).hint("`nuthatch policy diff` shows them: say it again with `policy set`."));
    }
    amendment.replace(policies, output).await
}
