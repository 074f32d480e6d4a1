//! Changing policies, and showing what changes.

use std::{collections::BTreeSet, io::Write as _};

use actors::{
    client::policy::places,
    operator::{Amended, Revision},
};
use control::policy::{self, Change, Field, Layers, Policies};
use protocol::{
    failure::{Code, Failure},
    record::{Layer, Selector, Value as Given},
};
use repo::Rules;
use serde_json::{Value, json};

use super::{form, warnings};
use crate::{
    cli::{
        args::{AmendArgs, ClientTag, PolicyEdit, PolicySet},
        selectors::Names,
        session::OperatorSession,
        storage::storages,
    },
    error::CliError,
    terminal::{human, input, output::Output, text},
};

/// One change of the policies, by a person.
pub struct Amendment<'a> {
    session: &'a OperatorSession,
    args: &'a AmendArgs,
    /// Whom policies are for.
    pub names: Names<'a>,
    known: Known,
}

/// The names that policies can refer to.
struct Known {
    storages: Vec<protocol::record::Storage>,
    targets: Vec<String>,
}

impl<'a> Amendment<'a> {
    /// Fails at once if it could not be decided.
    pub async fn begin(session: &'a OperatorSession, args: &'a AmendArgs) -> Result<Self, CliError> {
        if !args.dry_run {
            session.operator.policy_base().await.map_err(repeat)?;
        }
        let storages = storages(session).await?;
        let targets = session.operator.targets().await?.into_iter().map(|target| target.name).collect();
        Ok(Self { session, args, names: Names::new(session), known: Known { storages, targets } })
    }

    /// Changes one policy.
    async fn of_one(
        &self,
        who: &Selector,
        change: impl Fn(&mut Layer) -> Result<(), Failure> + Sync,
        output: Output,
    ) -> Result<(), CliError> {
        self.of_all(
            |before| {
                let mut after = before.clone();
                change(after.entry(who.clone()).or_default()).map(|()| after)
            },
            output,
        )
        .await
    }

    /// Makes other policies of those that there are.
    pub async fn of_all(
        &self,
        change: impl Fn(&Policies) -> Result<Policies, Failure> + Sync,
        output: Output,
    ) -> Result<(), CliError> {
        let known = &self.known;
        let mut checked =
            |before: &Policies| change(before).and_then(|after| check(before, &after, known).map(|()| after));
        self.make(Revision::Of(&mut checked), output).await
    }

    /// Puts these in the place of all that there are, or were.
    pub async fn replace(&self, policies: Policies, output: Output) -> Result<(), CliError> {
        check(&self.session.operator.policies().await.unwrap_or_default().1, &policies, &self.known)?;
        self.make(Revision::All(policies), output).await
    }

    async fn make(&self, revision: Revision<'_>, output: Output) -> Result<(), CliError> {
        let (operator, is_dry) = (&self.session.operator, self.args.dry_run);
        let Amended { number, before, after } = if is_dry {
            let (number, before) = operator.policies().await?;
            let after = match revision {
                Revision::Of(change) => change(&before)?,
                Revision::All(all) => all,
            };
            Amended { number, before, after }
        } else {
            operator.amend(self.args.message.as_deref().unwrap_or_default(), revision).await.map_err(repeat)?
        };
        let (changes, shown) = differences(&self.names, &before, &after).await;
        // A tag that was mistyped concerns nobody.
        let clients = self.names.clients().await.ok();
        let concerned = clients.map(|all| {
            let there = all.iter().filter(|client| !client.is_ended()).map(|client| &client.enrollment);
            there.filter(|client| Layers::of(&before, client) != Layers::of(&after, client)).count() as u64
        });
        let acted = !is_dry && !changes.is_empty();
        output.result(json!({ "acted": acted, "number": number, "changes": changes, "clients": concerned }), || {
            let concerned = concerned
                .map(|count| format!(" That concerns {} now.", human::counted(count, "client")))
                .unwrap_or_default();
            match (changes.is_empty(), is_dry) {
                (true, _) => "The policies are so already.".into(),
                (_, true) => format!("{shown}Nothing was changed.{concerned}"),
                (_, false) => format!("{shown}The policies are number {number}.{concerned}"),
            }
        });
        warnings::report(&warnings::about_change(&before, &after, clients), output);
        Ok(())
    }
}

/// Refuses what clients could not follow.
fn check(before: &Policies, after: &Policies, known: &Known) -> Result<(), Failure> {
    for (selector, layer) in after.iter().filter(|(selector, layer)| before.get(selector) != Some(layer)) {
        policy::check(selector, layer, before.get(selector)).map_err(Failure::invalid)?;
        crate::cli::patterns::check_policy(layer, before.get(selector)).map_err(Failure::invalid)?;
        let layers = Layers { layers: vec![(selector.clone(), layer.clone())], ..Layers::default() };
        Rules { places: places(&layers, |resolved| resolved), ..Rules::default() }.check()?;
        if let Some(Given::One(name)) = layer.settings.get("storage").map(|setting| &setting.value)
            && name != "default"
        {
            crate::cli::storage::check_policy_value(&known.storages, name)?;
        }
        let named_before = BTreeSet::from_iter(notified(before.get(selector)));
        let mut new = notified(Some(layer)).iter().filter(|name| *name != "*" && !named_before.contains(name));
        if let Some(name) = new.find(|name| !known.targets.contains(name)) {
            return Err(Failure::not_found(format!(
                "there is no target {name:?}: `nuthatch alert targets` shows them"
            )));
        }
    }
    Ok(())
}

/// The targets that a policy names.
fn notified(layer: Option<&Layer>) -> &[String] {
    match layer.and_then(|layer| layer.settings.get("notify")).map(|setting| &setting.value) {
        Some(Given::List { add, .. }) => add,
        _ => &[],
    }
}

/// Where no majority answers, a person is given the command again.
fn repeat(failure: Failure) -> CliError {
    let words: Vec<String> =
        std::env::args_os().skip(1).map(|word| text::word(&word.to_string_lossy()).into_owned()).collect();
    let again = format!("nuthatch {}", words.join(" "));
    match failure.code {
        Code::Unavailable => CliError::new("retry", failure.message).hint(format!("Once one does: {again}")),
        Code::Retry => {
            CliError::from(failure).hint(format!("It may have been decided. It does no harm to repeat it: {again}"))
        }
        _ => failure.into(),
    }
}

/// What differs, for scripts and for people.
pub async fn differences(names: &Names<'_>, before: &Policies, after: &Policies) -> (Vec<Value>, String) {
    let (mut objects, mut shown) = (Vec::new(), String::new());
    for selector in before.keys().chain(after.keys()).collect::<BTreeSet<_>>() {
        let [was, is] = [before, after].map(|policies| policies.get(selector).map(form::lines).unwrap_or_default());
        if was == is {
            continue;
        }
        let mut sides = [(&was, &is), (&is, &was)].map(|(one, other)| {
            let other = BTreeSet::from_iter(other);
            one.iter().filter(|line| !other.contains(line)).collect::<Vec<_>>()
        });
        // Of patterns, the order counts.
        if sides.iter().all(Vec::is_empty) {
            sides = [was.iter().collect(), is.iter().collect()];
        }
        let who = names.show(selector).await;
        shown += &format!("{}\n", text::safe(&who));
        for (sign, lines) in ['-', '+'].into_iter().zip(&sides) {
            shown.extend(lines.iter().map(|line| format!("  {sign} {}\n", text::safe(line))));
        }
        objects.push(json!({ "who": who, "removed": sides[0], "added": sides[1] }));
    }
    (objects, shown)
}

/// `policy set`.
pub async fn set(session: &OperatorSession, args: &PolicySet, output: Output) -> Result<(), CliError> {
    let amendment = Amendment::begin(session, &args.amend).await?;
    let preset = form::PRESETS.iter().find(|(name, _)| args.preset.as_deref() == Some(name));
    let preset = preset.map(|(_, text)| form::read(text)).transpose().map_err(CliError::invalid)?.unwrap_or_default();
    let changes: Vec<Change> =
        args.unset.iter().map(|field| Change::unset(field)).chain(args.changes.iter().cloned()).collect();
    let path = args.path.as_deref().map(policy::normalize_path);
    let change = |layer: &mut Layer| {
        let said = path.as_ref().map_or(Some(&layer.settings), |path| layer.paths.get(path));
        let unknown = args.unset.iter().filter(|field| Field::spelled(field).is_none());
        let mut unsaid = unknown.filter(|field| said.is_none_or(|said| !said.contains_key(*field)));
        unsaid.try_for_each(|field| policy::field(field).map(drop)).map_err(Failure::invalid)?;
        match (&path, args.clear) {
            (Some(path), true) => _ = layer.paths.remove(path),
            (None, true) => *layer = Layer::default(),
            (_, false) => {}
        }
        layer.settings.extend(preset.settings.clone());
        layer.paths.extend(preset.paths.clone());
        Change::apply_all(&changes, layer, path.as_deref(), args.fixed);
        Ok(())
    };
    amendment.of_one(&amendment.names.parse(&args.who).await?, change, output).await
}

/// `client tag`.
pub async fn tag(args: ClientTag, output: Output) -> Result<(), CliError> {
    let texts =
        args.remove.iter().map(|tag| format!("tags-={tag}")).chain(args.add.iter().map(|tag| format!("tags+={tag}")));
    let changes = texts.map(|text| Change::parse(&text)).collect::<Result<Vec<_>, _>>().map_err(CliError::usage)?;
    let change = |layer: &mut Layer| {
        Change::apply_all(&changes, layer, None, None);
        Ok(())
    };
    OperatorSession::with(&args.amend.home, async |session| {
        let amendment = Amendment::begin(session, &args.amend).await?;
        amendment.of_one(&amendment.names.parse(&format!("client:{}", args.client)).await?, change, output).await
    })
    .await
}

/// `policy edit`. What a person has written is kept until it is in force.
pub async fn edit(session: &OperatorSession, args: &PolicyEdit, output: Output) -> Result<(), CliError> {
    const HEAD: &str =
        "# `nuthatch policy fields` lists the fields. Of lists: FIELD.add, FIELD.remove or FIELD.only = [..].\n";
    let amendment = Amendment::begin(session, &args.amend).await?;
    let who = amendment.names.parse(&args.who).await?;
    let shown = session.operator.policies().await?.1.remove(&who).unwrap_or_default();
    let draft = || {
        let (mut file, path) = tempfile::Builder::new().prefix("policy-").suffix(".toml").tempfile()?.keep()?;
        write!(file, "{HEAD}{}", form::write(&shown)).map(|()| path)
    };
    let path = draft().map_err(|error| CliError::file("make a file in", &std::env::temp_dir(), &error))?;
    let done = async {
        let mut editor = tokio::process::Command::new("sh");
        let ended = editor.args(["-c", r#"exec ${VISUAL:-${EDITOR:-vi}} "$0""#]).arg(&path).status().await;
        if !ended.is_ok_and(|ended| ended.success()) {
            return Err(CliError::cancelled("the editor has failed: nothing was changed"));
        }
        let written = form::read(&input::read_list(&path)?).map_err(CliError::invalid)?;
        let change = |layer: &mut Layer| match std::mem::replace(layer, written.clone()) {
            now if now == shown || now == written => Ok(()),
            _ => Err(Failure::invalid("somebody else has changed this policy meanwhile: nothing was changed")),
        };
        amendment.of_one(&who, change, output).await
    };
    done.await.map_err(|trouble| trouble.hint(format!("What you wrote is in {}.", path.display())))?;
    let _ = std::fs::remove_file(path);
    Ok(())
}
