//! What holds for one machine, and who says so.

use std::path::{Path, PathBuf};

use actors::client::policy::places;
use control::policy::{FIELDS, Item, Layers, Origin};
use repo::Rules;
use serde_json::{Map, Value, json};

use crate::{
    cli::{
        args::{PolicyExplain, PolicyTest},
        clients,
        selectors::Names,
        session::OperatorSession,
    },
    error::CliError,
    terminal::{human, output::Output, text},
};

/// The policies of one machine.
struct Machine {
    name: String,
    number: u64,
    layers: Layers,
    /// Whom each of the layers is for, as people write it.
    who: Vec<String>,
}

impl Machine {
    async fn find(session: &OperatorSession, wanted: &str) -> Result<Self, CliError> {
        let (names, (number, policies)) = (Names::new(session), session.operator.policies().await?);
        let enrollment = &clients::among(names.clients().await?, wanted)?.enrollment;
        let (layers, mut who) = (Layers::of(&policies, enrollment), Vec::new());
        for (selector, _) in &layers.layers {
            who.push(names.show(selector).await);
        }
        Ok(Self { name: enrollment.name.clone(), number, layers, who })
    }

    fn origin(&self, origin: &Origin) -> String {
        let Origin::Policy(selector, path) = origin else {
            return if *origin == Origin::Token { "token" } else { "default" }.into();
        };
        let who =
            self.layers.layers.iter().zip(&self.who).find(|((of, _), _)| of == selector).map_or("", |(_, who)| who);
        path.as_ref().map_or_else(|| who.into(), |path| format!("{who} at {path}"))
    }
}

fn absolute(path: &str) -> Result<PathBuf, CliError> {
    match path.starts_with('/') && path.split('/').all(|name| name != "..") {
        true => Ok(Path::new(path).components().collect()),
        false => Err(CliError::usage(format!("{path:?} is no absolute path without .. in it"))),
    }
}

/// `policy explain`.
pub async fn explain(session: &OperatorSession, args: &PolicyExplain, output: Output) -> Result<(), CliError> {
    let (wanted, path) =
        args.client.find(":/").map_or((&*args.client, None), |at| (&args.client[..at], Some(&args.client[at + 1..])));
    let machine = Machine::find(session, wanted.strip_prefix("client:").unwrap_or(wanted)).await?;
    let resolved = machine.layers.resolve_at(&absolute(path.unwrap_or("/"))?);
    let item = |item: &Item| json!({ "value": item.text, "from": machine.origin(&item.origin), "fixed": item.fixed });
    let fields: Map<String, Value> =
        FIELDS.iter().map(|field| (field.name.into(), resolved.items(field.name).iter().map(item).collect())).collect();
    let unheeded = resolved
        .unheeded
        .iter()
        .map(|it| (&it.field, machine.origin(&it.origin), it.fixed_by.as_ref().map(|by| machine.origin(by))));
    let unheeded: Vec<_> = unheeded.collect();
    let paths: Vec<String> = machine.layers.paths().iter().map(text::safe_path).collect();
    let object = json!({
        "name": machine.name,
        "number": machine.number,
        "layers": machine.who,
        "paths": paths,
        "fields": fields,
        "unheeded": unheeded.iter().map(|(field, from, by)| json!({ "field": field, "from": from, "fixed_by": by })).collect::<Vec<_>>(),
    });
    output.result(object, || {
        let mut rows = vec![["FIELD", "VALUE", "FROM"].map(String::from).to_vec()];
        for field in FIELDS {
            let items = resolved.items(field.name);
            rows.extend(
                items
                    .is_empty()
                    .then(|| vec![field.name.into(), "-".into(), machine.origin(resolved.emptied_by(field.name))]),
            );
            for (place, item) in items.iter().enumerate() {
                let from = machine.origin(&item.origin) + if item.fixed { ", fixed" } else { "" };
                rows.push(vec![
                    if place == 0 { field.name } else { "" }.into(),
                    text::safe(&item.text).into(),
                    text::safe(&from).into(),
                ]);
            }
        }
        let layers =
            ["default"].into_iter().chain(machine.who.iter().map(String::as_str)).collect::<Vec<_>>().join(", ");
        let head = format!("{} by the policies of number {}: {layers}", machine.name, machine.number);
        format!("{}\n\n{}", text::safe(&head), human::columns(&rows, &[]))
    });
    for (field, from, by) in unheeded {
        let why = by.map_or_else(|| "this program does not understand it".into(), |by| format!("{by} has fixed it"));
        output.note(&text::safe(&format!("Note: what {from} says of {field} does not count: {why}.")));
    }
    if path.is_none() && !paths.is_empty() {
        output.note(&format!(
            "More is said of {}: nuthatch policy explain {}:PATH",
            paths.join(", "),
            text::word(wanted)
        ));
    }
    Ok(())
}

/// `policy test`.
pub async fn test(session: &OperatorSession, args: &PolicyTest, output: Output) -> Result<(), CliError> {
    let (machine, path) = (Machine::find(session, &args.client).await?, absolute(&args.path)?);
    let (included, rule, origin) = decide(&machine.layers, &path, args.path.ends_with('/'), args.size)?;
    let from = origin.map(|origin| machine.origin(&origin));
    output.result(json!({ "included": included, "rule": rule, "from": from }), || {
        let by = from.as_ref().map(|from| format!(", from {from}")).unwrap_or_default();
        text::safe(&format!("{} is {}: {rule}{by}.", path.display(), if included { "backed up" } else { "left out" }))
            .into()
    });
    if included {
        output.note(
            "The machine may still exclude it: by a .nuthatchignore, a marker file, a mount point, or as part of the \
             client's data directory.",
        );
    }
    Ok(())
}

/// Whether a path is backed up, by which rule, and whose that is.
fn decide(
    layers: &Layers,
    path: &Path,
    is_dir: bool,
    size: Option<u64>,
) -> Result<(bool, String, Option<Origin>), CliError> {
    let resolved = layers.resolve_at(path);
    let sources = resolved.items("sources").iter().filter(|source| path.starts_with(&source.text));
    let Some(source) = sources.max_by_key(|source| source.text.len()) else {
        return Ok((false, format!("it is in none of the sources ({})", resolved.texts("sources").join(" ")), None));
    };
    let said =
        |field: &str, item: &Item, included| (included, format!("{field}={}", item.text), Some(item.origin.clone()));
    let rules = Rules { places: places(layers, |resolved| resolved), ..Rules::default() };
    let by_pattern = rules.pattern_on(source.text.as_ref(), path, is_dir)?.and_then(|(is_out, pattern)| {
        path.ancestors().map(|above| layers.resolve_at(above)).find_map(|there| {
            let place = there.values().exclude.iter().rposition(|known| *known == pattern)?;
            Some(said("exclude", there.items("exclude").get(place)?, !is_out))
        })
    });
    let is_long = size.zip(resolved.values().largest_file).is_some_and(|(size, most)| size > most)
        && path != Path::new(&source.text);
    Ok(match (by_pattern, resolved.items("largest_file").first()) {
        (Some(out @ (false, ..)), _) => out,
        (_, Some(limit)) if is_long => said("largest_file", limit, false),
        (taken_back, _) => taken_back.unwrap_or_else(|| said("sources", source, true)),
    })
}
