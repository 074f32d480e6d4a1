//! Warnings about a policy change: probable mistakes, and clients that are too old for a setting.

use protocol::{record::Selector, wire::ClientStatus};

use super::reported_agent;
use crate::{
    policy::{
        self, Layers, Policies,
        review::{self, Requirement},
    },
    text,
};

/// Client names in one warning, and warnings of one kind about one policy. The rest is counted.
const LISTED_MAX: usize = 20;

/// Returns the warnings about a change. `clients` is `None` if the cluster could not list them.
pub fn about_change(before: &Policies, after: &Policies, clients: Option<&[ClientStatus]>) -> Vec<String> {
    let mut warnings = Vec::new();
    if clients.is_none() && before != after {
        warnings.push("The machines could not be listed, so the effects of this change on them are unknown.".into());
    }
    for (selector, layer) in after {
        let mistakes = review::warnings(layer, before.get(selector));
        let more = mistakes.len().saturating_sub(LISTED_MAX);
        warnings.extend(mistakes.into_iter().take(LISTED_MAX));
        warnings.extend((more > 0).then(|| format!("{more} more values have similar problems.")));
        for requirement in review::requirements(layer, before.get(selector)) {
            let programs = clients.map(|clients| programs(clients, after, selector));
            warnings.extend(ignored_by(&requirement, programs.as_deref()));
        }
    }
    warnings
}

/// Lists the name and the reported program of each client that a policy applies to.
fn programs(clients: &[ClientStatus], policies: &Policies, selector: &Selector) -> Vec<(String, Option<String>)> {
    let is_selected = |client: &&ClientStatus| {
        !client.is_ended() && Layers::of(policies, &client.enrollment).layers.iter().any(|(of, _)| of == selector)
    };
    clients.iter().filter(is_selected).map(|client| (client.enrollment.name.clone(), reported_agent(client))).collect()
}

/// Names the clients that will ignore a setting, or may ignore it because they have reported no version.
fn ignored_by(requirement: &Requirement, programs: Option<&[(String, Option<String>)]>) -> Option<String> {
    let Requirement { field, version } = requirement;
    let needs = format!("This {field} setting needs Nuthatch {version} or later.");
    let effect = if *field == "sources" { "fail with a missing source" } else { "ignore it" };
    let Some(programs) = programs else {
        return Some(format!("{needs} Older clients will {effect}; `nuthatch release status` lists their versions."));
    };
    let older = programs.iter().filter(|(_, agent)| policy::is_older(agent.as_deref(), version));
    let mut names: Vec<String> = older
        .map(|(name, agent)| match agent.as_deref().and_then(policy::version_of) {
            Some(has) => format!("{} ({has})", text::safe(name)),
            None => format!("{} (version unknown)", text::safe(name)),
        })
        .collect();
    let count = names.len();
    names.sort();
    names.truncate(LISTED_MAX);
    if count > LISTED_MAX {
        names.push(format!("and {} more (see `nuthatch release status`)", count - LISTED_MAX));
    }
    let clients = text::counted(count as u64, "client");
    (count > 0).then(|| format!("{needs} {clients} will {effect} until upgraded: {}.", names.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_that_are_too_old_for_a_setting_are_named() {
        let requirement = Requirement { field: "example", version: "0.2.0".parse().unwrap() };
        let programs = [("new", Some("nuthatch/0.2.0")), ("old", Some("nuthatch/0.1.0")), ("silent", None)]
            .map(|(name, agent)| (name.to_owned(), agent.map(str::to_owned)));
        let warning = ignored_by(&requirement, Some(&programs)).unwrap();
        assert!(warning.ends_with("2 clients will ignore it until upgraded: old (0.1.0), silent (version unknown)."));
        assert_eq!(ignored_by(&requirement, Some(&programs[..1])), None);
        assert!(ignored_by(&requirement, None).unwrap().contains("Older clients will ignore it"));
        let many = vec![programs[1].clone(); 1000];
        assert!(ignored_by(&requirement, Some(&many)).unwrap().contains("and 980 more"));
    }
}
