//! Presents the orchestrators' judgement of a machine's health: as a badge, and as the fleet's headline.

use control::{
    cluster_health::ClusterIssues,
    health::verdict::{FleetCoverage, HealthGrade, MachineVerdict, leading_job},
};
use node_admin::client::summary;
use node_host::human;
use node_session::render::{activity, check};
use protocol::{
    replicated::{HealthIssue, IssueKind, Severity},
    time::UnixMillis,
    wire::{ClientStatus, Health},
};

use crate::fleet::{
    charts::ActivityStrip,
    widgets::{RelativeTime, StatusBadge, safe_text, to_label},
};

/// A client with its decoded health.
pub(crate) struct JudgedMachine<'a> {
    pub(crate) client: &'a ClientStatus,
    pub(crate) health: Health,
    pub(crate) verdict: MachineVerdict,
    pub(crate) gap: Option<ProtectionGap>,
}

/// The reason why a machine is not called protected, even if it has a good snapshot and no critical issue.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProtectionGap {
    /// Its keys are revoked, and it waits for a replacement.
    LockedOut,
    /// It has not come back since a rebuild, and may be lost.
    NotBack,
    /// It has neither a saved kit nor a recovery key, so its backups would be lost with it.
    KeysUnsaved,
}

impl ProtectionGap {
    fn of(client: &ClientStatus, health: &Health, verdict: &MachineVerdict) -> Option<Self> {
        if verdict.is_locked_out {
            return Some(Self::LockedOut);
        }
        if verdict.is_not_back {
            return Some(Self::NotBack);
        }
        let lacks_kit = health.issues.iter().any(|issue| issue.kind == IssueKind::NoKit);
        let has_other_key = client.custody.is_some_and(|custody| custody.escrow.is_some());
        (verdict.is_protected && lacks_kit && !has_other_key).then_some(Self::KeysUnsaved)
    }
}

/// The facts about a machine that the fleet's table and the machine's page both show.
pub(crate) struct MachineSummaryView {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) tags: Vec<String>,
    pub(crate) badge: StatusBadge,
    pub(crate) is_silenced: bool,
    pub(crate) is_locked_out: bool,
    pub(crate) last_good: RelativeTime,
    pub(crate) next_run: RelativeTime,
    /// The backup that is running or waiting.
    pub(crate) current: Option<CurrentActivity>,
    /// The age of the newest snapshot in a copy, if the cluster has one.
    pub(crate) newest_copied: Option<RelativeTime>,
    /// The age of the last passed check.
    pub(crate) last_check: RelativeTime,
    /// The share of the data that it read.
    pub(crate) check_share: Option<String>,
    pub(crate) size: String,
    pub(crate) strip: Option<ActivityStrip>,
}

pub(crate) struct CurrentActivity {
    pub(crate) text: String,
    pub(crate) is_running: bool,
    pub(crate) percent: Option<u64>,
}

impl<'a> JudgedMachine<'a> {
    pub(crate) fn new(client: &'a ClientStatus) -> Self {
        let health = client
            .health
            .clone()
            .unwrap_or_else(|| Health { tags: summary::effective_tags(client), ..Health::default() });
        let mut verdict = MachineVerdict::of_client(client);
        let gap = ProtectionGap::of(client, &health, &verdict);
        if gap.is_some() {
            verdict.is_protected = false;
            verdict.grade = verdict.grade.min(HealthGrade::Warning);
        }
        Self { client, health, verdict, gap }
    }

    pub(crate) fn is_paused(&self, now: UnixMillis) -> bool {
        self.health.report.as_ref().and_then(|(_, report)| report.paused).is_some_and(|until| until > now)
    }

    /// Whether a hold for replaced data is its problem, and it is not locked out yet.
    fn may_have_ransomware(&self) -> bool {
        let is_replaced = |issue: &HealthIssue| issue.kind == IssueKind::Held && issue.severity == Severity::Critical;
        self.gap.is_none() && self.verdict.grade == HealthGrade::Critical && self.health.issues.iter().any(is_replaced)
    }

    fn badge(&self) -> StatusBadge {
        let verdict = &self.verdict;
        let word = match verdict.grade {
            _ if verdict.is_locked_out => "locked out",
            _ if self.may_have_ransomware() => "ransomware?",
            _ if self.gap == Some(ProtectionGap::NotBack) => "not back",
            _ if self.gap == Some(ProtectionGap::KeysUnsaved) && verdict.issues.is_empty() => "no recovery kit",
            HealthGrade::New => "no backup yet",
            HealthGrade::Good if verdict.is_manual => "not scheduled",
            HealthGrade::Good => "protected",
            HealthGrade::Late
            | HealthGrade::Critical
            | HealthGrade::Warning
            | HealthGrade::Unknown
            | HealthGrade::Revoked => verdict.name(),
        };
        StatusBadge::new(verdict.tone().name(), &word.replace("no_kit", "no recovery kit"))
    }

    fn next_backup(&self, now: UnixMillis) -> RelativeTime {
        if self.is_paused(now) && self.client.lease.is_none() && !self.verdict.is_locked_out {
            RelativeTime::or_placeholder(None, now, "paused")
        } else {
            RelativeTime::or_placeholder(None, now, &activity::next_backup(self.client, now))
        }
    }

    /// The machine's present activity, such as a backup that runs or waits, or a restore. Returns `None` if it is idle.
    fn current_activity(&self, now: UnixMillis) -> Option<CurrentActivity> {
        let text = activity::of_client(self.client, now)?;
        let running = self.health.running;
        let restoring = self.health.restoring;
        let is_running = match running {
            Some(backup) => backup.waits.is_none(),
            None => self.client.lease.is_some() || restoring.is_some(),
        };
        Some(CurrentActivity { text: to_label(&text), is_running, percent: activity::percent(running, restoring) })
    }

    pub(crate) fn facts(&self, now: UnixMillis) -> MachineSummaryView {
        let verdict = &self.verdict;
        let activity = self.client.activity;
        let last_check = self.client.last_passed_check();
        MachineSummaryView {
            id: self.client.enrollment.client.to_string(),
            name: safe_text(&self.client.enrollment.name),
            tags: self.health.tags.iter().map(|tag| safe_text(tag)).collect(),
            badge: self.badge(),
            is_silenced: verdict.is_silenced,
            is_locked_out: verdict.is_locked_out,
            last_good: RelativeTime::or_placeholder(
                verdict.last_good.time(),
                now,
                verdict.last_good.placeholder("never"),
            ),
            next_run: self.next_backup(now),
            current: self.current_activity(now),
            newest_copied: self.health.newest_copied.map(|at| RelativeTime::or_placeholder(at, now, "not yet")),
            last_check: RelativeTime::or_placeholder(
                last_check.as_ref().map(|passed| passed.at),
                now,
                check::placeholder(self.client),
            ),
            check_share: last_check.as_ref().and_then(check::share_text),
            size: activity.map_or_else(|| "–".into(), |activity| human::bytes(activity.bytes)),
            strip: activity.map(|activity| {
                ActivityStrip::new(activity, leading_job(&self.health).map(|job| job.name.to_string()))
            }),
        }
    }
}

/// The sentence at the top of the fleet page, and its tone. `cluster_issues` is `None` during their check.
pub(crate) fn fleet_headline(
    machines: &[JudgedMachine<'_>],
    cluster_issues: Option<&ClusterIssues>,
) -> (String, &'static str) {
    let coverage = FleetCoverage::count(machines.iter().map(|machine| machine.verdict.clone()));
    let tone = cluster_issues.unwrap_or(&ClusterIssues::default()).tone(coverage).name();
    // The machines alone would give good news that the cluster's state may contradict.
    let is_good_news = coverage.is_some_and(|coverage| coverage.total > 0 && coverage.protected == coverage.total);
    match cluster_issues {
        None if is_good_news => ("Checking…".into(), "neutral"),
        Some(cluster_issues) if is_good_news && cluster_issues.problems().next().is_some() => {
            ("The backups have a serious problem".into(), tone)
        }
        _ => (coverage_sentence(coverage, machines), tone),
    }
}

/// Says how many machines are protected, followed by a clause for each group that is late, has a problem or is not
/// scheduled. `coverage` is `None` if the orchestrators are too old to report health.
fn coverage_sentence(coverage: Option<FleetCoverage>, machines: &[JudgedMachine<'_>]) -> String {
    let Some(FleetCoverage { protected, total, with_issues, manual, .. }) = coverage else {
        return "Upgrade the orchestrators to see the health of the machines".into();
    };
    if total == 0 {
        return "No machine is enrolled yet".into();
    }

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
    let count_of = |gap| machines.iter().filter(|machine| machine.gap == Some(gap)).count() as u64;
    let critical = machines.iter().filter(|machine| machine.gap.is_none() && machine.verdict.is_critical());
    let late = critical.clone().filter(|machine| machine.verdict.grade == HealthGrade::Late).count() as u64;
    let attacked = critical.clone().filter(|machine| machine.may_have_ransomware()).count() as u64;
    let critical = critical.count() as u64;
    let locked_out = count_of(ProtectionGap::LockedOut);
    let not_back = count_of(ProtectionGap::NotBack);
    let unsaved = count_of(ProtectionGap::KeysUnsaved);
    let mut groups = vec![
        (attacked, "may have ransomware", "may have ransomware"),
        (late, "is late", "are late"),
        (critical - late - attacked, "has a serious problem", "have serious problems"),
        (locked_out, "is locked out", "are locked out"),
        (not_back, "has not come back", "have not come back"),
        (unsaved, "has no recovery kit", "have no recovery kit"),
        (total - protected - critical - locked_out - not_back - unsaved, "has no backup yet", "have no backup yet"),
        (manual, "is not scheduled", "are not scheduled"),
    ];
    if protected == total {
        groups.push((with_issues, "has a warning", "have warnings"));
    }
    for (number, one, many) in groups.into_iter().filter(|group| group.0 > 0) {
        let subject = if total == 1 { "it".to_owned() } else { human::count(number) };
        sentence += &format!("; {subject} {}", if number == 1 { one } else { many });
    }
    sentence
}
