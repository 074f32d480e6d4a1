//! `policy explain`, which shows a client's effective settings and the policy that each comes from.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use control::policy::{FIELDS, Item, Layers, Origin, Resolved};
use node_host::{human, text};
use node_session::{
    error::CliError,
    lookup::{clients, selectors::Names},
    options::args::HomeArgs,
    session::OperatorSession,
    terminal::{json_help, output::Output},
};
use schemars::JsonSchema;
use serde::Serialize;

/// Show a client's effective settings and where each comes from.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<Report>("\
Examples:
  nuthatch policy explain ada
  nuthatch policy explain ada:/home/ada/Videos

In JSON, `fields` maps each field to a list of {value, from, fixed}."))]
pub struct Args {
    /// The client's name or the first digits of its id, optionally followed by an absolute path on that client.
    #[arg(value_name = "CLIENT[:PATH]")]
    client: String,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct Report {
    name: String,
    number: u64,
    layers: Vec<String>,
    paths: Vec<String>,
    fields: BTreeMap<&'static str, Vec<ValueReport>>,
    unheeded: Vec<IgnoredSetting>,
}

#[derive(Serialize, JsonSchema)]
struct ValueReport {
    value: String,
    from: String,
    fixed: bool,
}

#[derive(Serialize, JsonSchema)]
struct IgnoredSetting {
    field: String,
    from: String,
    fixed_by: Option<String>,
}

/// The policies that apply to one client.
pub struct ClientPolicies {
    name: String,
    number: u64,
    /// The policies that apply to the client.
    pub layers: Layers,
    /// The selector of each layer, such as `tag:web`.
    who: Vec<String>,
}

impl ClientPolicies {
    /// Fetches the policies of the client with this name or id.
    pub async fn load(home: &HomeArgs, wanted: &str) -> Result<Self, CliError> {
        OperatorSession::with(home, async |session| Self::find(session, wanted).await).await
    }

    async fn find(session: &OperatorSession, wanted: &str) -> Result<Self, CliError> {
        let (names, (number, policies)) = (Names::new(session), session.operator.policies().await?);
        let enrollment = &clients::among(names.clients().await?, wanted)?.enrollment;
        Ok(Self::new(&names, enrollment.name.clone(), number, Layers::of(&policies, enrollment)).await)
    }

    /// Looks up the names of the layers.
    pub async fn new(names: &Names<'_>, name: String, number: u64, layers: Layers) -> Self {
        let mut who = Vec::new();
        for (selector, _) in &layers.layers {
            who.push(names.show(selector).await);
        }
        Self { name, number, layers, who }
    }

    /// Names the source of a setting.
    pub fn origin(&self, origin: &Origin) -> String {
        let Origin::Policy(selector, path) = origin else {
            return if *origin == Origin::Token { "token" } else { "default" }.into();
        };
        let who =
            self.layers.layers.iter().zip(&self.who).find(|((of, _), _)| of == selector).map_or("", |(_, who)| who);
        path.as_ref().map_or_else(|| who.into(), |path| format!("{who} at {path}"))
    }
}

/// Normalizes a path on a client, which must be absolute.
pub fn absolute(path: &str) -> Result<PathBuf, CliError> {
    match path.starts_with('/') && path.split('/').all(|name| name != "..") {
        true => Ok(Path::new(path).components().collect()),
        false => Err(CliError::usage(format!("{path:?} must be an absolute path that does not contain \"..\""))),
    }
}

pub(super) async fn run(args: Args, output: Output) -> Result<(), CliError> {
    let (wanted, path) =
        args.client.find(":/").map_or((&*args.client, None), |at| (&args.client[..at], Some(&args.client[at + 1..])));
    let client = ClientPolicies::load(&args.home, wanted.strip_prefix("client:").unwrap_or(wanted)).await?;
    let resolved = client.layers.resolve_at(&absolute(path.unwrap_or("/"))?);
    let value =
        |item: &Item| ValueReport { value: item.text.clone(), from: client.origin(&item.origin), fixed: item.fixed };
    let ignored = resolved.unheeded.iter().map(|setting| IgnoredSetting {
        field: setting.field.clone(),
        from: client.origin(&setting.origin),
        fixed_by: setting.fixed_by.as_ref().map(|by| client.origin(by)),
    });
    let report = Report {
        name: client.name.clone(),
        number: client.number,
        layers: client.who.clone(),
        paths: client.layers.paths().iter().map(text::safe_path).collect(),
        fields: FIELDS.iter().map(|it| (it.name, resolved.items(it.name).iter().map(value).collect())).collect(),
        unheeded: ignored.collect(),
    };
    output.result(&report, || table(&client, &resolved));
    for IgnoredSetting { field, from, fixed_by } in &report.unheeded {
        let why = match fixed_by {
            Some(by) => format!("{by} has fixed that field"),
            None => "this version of nuthatch does not understand it".into(),
        };
        output.note(&text::safe(&format!("Note: the {field} setting from {from} is ignored, because {why}.")));
    }
    if path.is_none() && !report.paths.is_empty() {
        output.note(&format!(
            "These paths have their own settings: {}. To see them, run: nuthatch policy explain {}:PATH",
            report.paths.join(", "),
            text::word(wanted)
        ));
    }
    Ok(())
}

fn table(client: &ClientPolicies, resolved: &Resolved) -> String {
    let mut rows = vec![["FIELD", "VALUE", "FROM"].map(String::from).to_vec()];
    for field in FIELDS {
        let items = resolved.items(field.name);
        if items.is_empty() {
            rows.push(vec![field.name.into(), "-".into(), client.origin(resolved.emptied_by(field.name))]);
        }
        for (index, item) in items.iter().enumerate() {
            let name = if index == 0 { field.name } else { "" };
            let from = client.origin(&item.origin) + if item.fixed { ", fixed" } else { "" };
            rows.push(vec![name.into(), text::safe(&item.text).into(), text::safe(&from).into()]);
        }
    }
    let layers = ["default"].into_iter().chain(client.who.iter().map(String::as_str)).collect::<Vec<_>>().join(", ");
    let heading = format!("Settings of {} at policy revision {}, from: {layers}", client.name, client.number);
    format!("{}\n\n{}", text::safe(&heading), human::columns(&rows, &[]))
}
