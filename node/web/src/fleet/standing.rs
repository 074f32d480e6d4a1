//! Presents the orchestrators' judgement of a machine's health: as a badge, and as the fleet's headline.

use control::{
    cluster_health::{ClusterIssues, Coverage},
    health::{is_manual, verdict},
};
use node_admin::client::summary;
use node_host::human;
use node_session::render::{activity, check};
use protocol::{
    replicated::{IssueKind, Severity},
    time::UnixMillis,
    wire::{ClientStatus, Health},
};

use super::{
    activity::Strip,
    widgets::{Badge, Moment, label, shown, tone},
};

/// The groups of machines, in the order in which they need attention.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Standing {
    Late,
    Critical,
    Warning,
    /// It has no complete snapshot yet.
    New,
    /// The orchestrator is too old to judge health.
    Unknown,
    Good,
    Revoked,
}

/// A client with its decoded health.
pub(super) struct Machine<'a> {
    pub(super) client: &'a ClientStatus,
    pub(super) health: Health,
    pub(super) standing: Standing,
    pub(super) is_protected: bool,
}

/// The facts about a machine that the fleet's table and the machine's page both show.
pub(super) struct Facts {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) tags: Vec<String>,
    pub(super) badge: Badge,
    pub(super) is_silenced: bool,
    pub(super) last: Moment,
    pub(super) next: Moment,
    /// The backup that is running or waiting.
    pub(super) current: Option<CurrentBackup>,
    /// The age of the newest snapshot in a copy, if the cluster has one.
    pub(super) copied: Option<Moment>,
    /// The age of the last passed check.
    pub(super) checked: Moment,
    /// The share of the data that it read.
    pub(super) check_share: Option<String>,
    pub(super) size: String,
    pub(super) strip: Option<Strip>,
}

pub(super) struct CurrentBackup {
    pub(super) text: String,
    pub(super) is_running: bool,
    pub(super) percent: Option<u64>,
}

impl<'a> Machine<'a> {
    pub(super) fn new(client: &'a ClientStatus) -> Self {
        let judged = client.health();
        let standing = match &judged {
            _ if client.is_ended() => Standing::Revoked,
            None => Standing::Unknown,
            Some(health) if health.issues.iter().any(|issue| issue.kind == IssueKind::Late) => Standing::Late,
            Some(health) => match health.issues.iter().map(|issue| issue.severity).max() {
                Some(Severity::Critical) => Standing::Critical,
                Some(Severity::Warning) => Standing::Warning,
                _ if health.newest.is_none() => Standing::New,
                _ => Standing::Good,
            },
        };
        let health = judged.unwrap_or_else(|| Health {
            tags: summary::tags(client),
            newest: client.newest,
            ..Health::default()
        });
        let is_protected = Coverage::of(std::slice::from_ref(client)).is_some_and(|it| it.protected == 1);
        Self { client, health, standing, is_protected }
    }

    pub(super) fn needs_attention(&self) -> bool {
        self.standing <= Standing::Warning
    }

    pub(super) fn is_paused(&self, now: UnixMillis) -> bool {
        self.health.report.as_ref().and_then(|(_, report)| report.paused).is_some_and(|until| until > now)
    }

    pub(super) fn facts(&self, now: UnixMillis) -> Facts {
        let badge = match self.standing {
            Standing::Late => Badge::new("critical", "late"),
            Standing::Critical => Badge::new("critical", verdict(&self.health)),
            Standing::Warning => Badge::new("warning", &verdict(&self.health).replace("no_kit", "no recovery kit")),
            Standing::New => Badge::new("info", "no backup yet"),
            Standing::Unknown => Badge::new("neutral", "unknown"),
            Standing::Good if is_manual(&self.health) => Badge::new("neutral", "not scheduled"),
            Standing::Good => Badge::new("good", "protected"),
            Standing::Revoked => Badge::new("neutral", "revoked"),
        };
        let next = if self.is_paused(now) && self.client.lease.is_none() {
            Moment::or(None, now, "paused")
        } else {
            Moment::or(None, now, &activity::next_backup(self.client, now))
        };
        let running = self.health.running();
        let current = activity::of_client(self.client, now).map(|text| CurrentBackup {
            text: label(&text),
            is_running: running.map_or(self.client.lease.is_some(), |running| running.waits.is_none()),
            percent: running.and_then(|running| running.percent()),
        });
        let activity = self.client.activity();
        let last_check = self.client.last_passed_check();
        Facts {
            id: self.client.enrollment.client.to_string(),
            name: shown(&self.client.enrollment.name),
            tags: self.health.tags.iter().map(|tag| shown(tag)).collect(),
            badge,
            is_silenced: self.health.silence().is_some(),
            last: Moment::or(self.health.newest, now, "never"),
            next,
            current,
            copied: self.health.newest_copied().map(|at| Moment::or(at, now, "not yet")),
            checked: Moment::or(last_check.as_ref().map(|it| it.at), now, "never"),
            check_share: last_check.as_ref().and_then(check::share_text),
            size: activity.map_or_else(|| "–".into(), |activity| human::bytes(activity.bytes)),
            strip: activity.map(Strip::new),
        }
    }
}

/// The sentence at the top of the fleet page, and its tone. `findings` is `None` while the cluster is being checked.
pub(super) fn headline(
    machines: &[Machine<'_>],
    coverage: Option<Coverage>,
    cluster_issues: Option<&ClusterIssues>,
) -> (String, &'static str) {
    let severity = cluster_issues.unwrap_or(&ClusterIssues::default()).verdict(coverage).severity();
    // The machines alone would give good news that the cluster's state may contradict.
    let is_good_news = coverage.is_some_and(|it| it.total > 0 && it.protected == it.total);
    match cluster_issues {
        None if is_good_news => ("Checking the cluster…".into(), "neutral"),
        Some(cluster_issues) if is_good_news && cluster_issues.problems().next().is_some() => {
            ("The cluster has a serious problem".into(), "critical")
        }
        _ => (summarize(machines), severity.map_or(if is_good_news { "good" } else { "info" }, tone)),
    }
}

fn summarize(machines: &[Machine<'_>]) -> String {
    let count = |matches: &dyn Fn(&Machine<'_>) -> bool| machines.iter().filter(|it| matches(it)).count() as u64;
    let total = count(&|it| it.standing != Standing::Revoked);
    let protected = count(&|it| it.is_protected);
    if total == 0 {
        return "No machine is enrolled yet".into();
    }
    if count(&|it| it.standing == Standing::Unknown) > 0 {
        return "Upgrade the orchestrators to see the health of the machines".into();
    }
    let late = count(&|it| it.standing == Standing::Late);
    let critical = count(&|it| it.standing == Standing::Critical);
    let new = total.saturating_sub(protected + late + critical);
    let warned = count(&|it| it.is_protected && it.needs_attention());
    let mut sentence = match (protected, total) {
        (1, 1) => "Your machine is protected".to_owned(),
        (0, 1) => "Your machine is not protected".to_owned(),
        (2, 2) => "Both machines are protected".to_owned(),
        _ if protected == total => format!("All {} machines are protected", human::count(total)),
        _ => {
            let verb = if protected == 1 || total == 1 { "is" } else { "are" };
            format!("{} of {} {verb} protected", human::count(protected), human::counted(total, "machine"))
        }
    };
    let mut groups = vec![
        (late, "is late", "are late"),
        (critical, "has a serious problem", "have serious problems"),
        (new, "has no backup yet", "have no backup yet"),
        (count(&|it| it.is_protected && is_manual(&it.health)), "is not scheduled", "are not scheduled"),
    ];
    groups.extend((protected == total).then_some((warned, "has a warning", "have warnings")));
    for (number, one, many) in groups.into_iter().filter(|group| group.0 > 0) {
        let subject = if total == 1 { "it".to_owned() } else { human::count(number) };
        sentence += &format!("; {subject} {}", if number == 1 { one } else { many });
    }
    sentence
}
