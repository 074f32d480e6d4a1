//! The one-line sentences that stand for alerts in subjects and in lists.

use protocol::replicated::Alert;

use crate::text::safe;

/// The sentence for each kind of issue. `{}` is the machine, storage or orchestrator that has it.
const SENTENCES: &[(&str, &str)] = &[
    ("late", "The backup of {} is late"),
    ("damaged", "A snapshot of {} is damaged"),
    ("unfounded", "The cluster's records about {} cannot be trusted"),
    ("failing", "The backups of {} are failing"),
    ("outdated", "The program on {} is too old"),
    ("quota", "The backups of {} have reached their quota"),
    ("held", "Older snapshots of {} are held, because later ones lack their data"),
    ("unscheduled", "The scheduled backup of {} is overdue"),
    ("file_errors", "Some files on {} were not backed up"),
    ("inconsistent", "Some files on {} changed while they were backed up"),
    ("cloud_only", "Cloud-only files on {} are not backed up"),
    ("empty", "The last backup of {} is empty"),
    ("check_failed", "The backup of {} has failed its check"),
    ("unchecked", "The backup of {} has not passed a check for too long"),
    ("upgrade_failed", "The upgrade of {} has failed"),
    ("no_kit", "The recovery kit of {} is not saved"),
    ("copied", "Several machines use the keys of {}"),
    ("read_by_kit", "Somebody has read the backups of {} with its recovery kit"),
    ("forgotten", "The owner of {} has forgotten snapshots"),
    ("policy", "The policy of {} cannot be fully applied"),
    ("paused", "The backups of {} are paused"),
    ("silenced", "The alerts about {} are silenced"),
    ("missed", "Scheduled backups of {} were missed"),
    ("behind", "The program on {} should be upgraded"),
    ("manual", "No backup is scheduled on {}"),
    ("storage_full", "The storage {} is full"),
    ("storage_unreachable", "The storage {} cannot be reached"),
    ("storage_low", "The storage {} will soon be full"),
    ("no_storage", "The cluster has no storage"),
    ("objects_damaged", "Stored data is missing or damaged"),
    ("archived", "A storage has moved data to an archive class"),
    ("lifecycle", "A bucket is set to delete backups"),
    ("prune", "A scheduled prune has stopped early"),
    ("audit", "Data was deleted that should have stayed"),
    ("copy_late", "The copy {} is out of date"),
    ("copy_failing", "The copy {} cannot be updated"),
    ("copy_damaged", "The copy {} has failed its check"),
    ("repaired", "The storage location {} had damaged data, which was repaired"),
    ("no_copy", "The storage {} has no second copy"),
    ("no_quorum", "The cluster has no quorum"),
    ("no_leader", "The cluster has no leader"),
    ("rebuilding", "The rebuild of the cluster has not finished"),
    ("orchestrator_down", "The orchestrator {} is down or cut off"),
    ("orchestrator_disk", "The disk of the orchestrator {} is nearly full"),
    ("network", "An orchestrator has a network problem"),
    ("membership", "A change of orchestrators has not finished"),
    ("lagging", "An orchestrator lags behind the others"),
    ("clocks", "A clock in the cluster is wrong"),
    ("versions", "The orchestrators run different versions"),
    ("ledger_backup", "The cluster's ledger is not being backed up"),
    ("limit", "The cluster is approaching a limit"),
    ("leases_overdue", "Expired leases are still open"),
    ("token_overused", "Too many machines have presented one token"),
    ("unreached", "Alerts cannot be delivered to a target"),
    ("configuration", "The cluster's configuration needs attention"),
    ("test", "This is a test alert from {}"),
];

/// Says what an alert is about, and whether it is resolved.
pub fn headline(alert: &Alert) -> String {
    let kind = alert.condition.issue.kind.name();
    // A repair is about `STORAGE/LOCATION`, and the location's name is unique by itself.
    let location = alert.condition.about.split_once('/').filter(|_| kind == "repaired");
    let about = safe(location.map_or(alert.condition.about.as_str(), |(_, name)| name));
    let sentence = match SENTENCES.iter().find(|(known, _)| *known == kind) {
        Some((_, sentence)) => sentence.replace("{}", &about),
        // A later release may have raised it.
        None => format!("There is an issue of the kind {} with {about}", safe(kind)),
    };
    if alert.over.is_some() { format!("Resolved: {sentence}") } else { sentence }
}

/// Sums up alerts by the first one, which is the most severe.
pub fn summary(alerts: &[Alert]) -> String {
    let open = alerts.iter().filter(|alert| alert.over.is_none()).count();
    let resolved = alerts.len() - open;
    let are = |count: usize, adjective: &str| match count {
        1 => format!("1 {adjective}alert is"),
        _ => format!("{count} {adjective}alerts are"),
    };
    let mut sentence = match (alerts, alerts.iter().find(|alert| alert.over.is_none())) {
        ([only], _) => return headline(only),
        (_, None) => return format!("{} resolved", are(resolved, "")),
        (_, Some(first)) => headline(first),
    };
    if open > 1 {
        sentence += &format!(", and {} open", are(open - 1, "more "));
    }
    if resolved > 0 {
        sentence += &format!("; {} resolved", are(resolved, ""));
    }
    sentence
}

#[cfg(test)]
mod tests {
    use protocol::replicated::IssueKind;

    use super::*;
    use crate::notify::message::sample;

    #[test]
    fn every_kind_of_issue_has_a_sentence() {
        for kind in IssueKind::NAMES {
            assert!(SENTENCES.iter().any(|(known, _)| *known == kind), "add a sentence for {kind}");
        }
    }

    #[test]
    fn a_repair_names_its_location_once() {
        let mut alert = sample().alerts.remove(0);
        alert.condition.issue.kind = IssueKind::Repaired;
        alert.condition.about = "main/main".into();
        assert_eq!(headline(&alert), "The storage location main had damaged data, which was repaired");
    }

    #[test]
    fn the_summary_names_the_first_alert_and_counts_the_others() {
        let mut open = sample().alerts.remove(0);
        open.condition.about = "pc\r\nBcc: x".into();
        let over = Alert { over: Some(Default::default()), ..open.clone() };
        let of = |alerts: &[&Alert]| summary(&Vec::from_iter(alerts.iter().copied().cloned()));
        let late = r"The backup of pc\r\nBcc: x is late";
        assert_eq!(of(&[&open]), late);
        assert_eq!(of(&[&over]), format!("Resolved: {late}"));
        assert_eq!(of(&[&over, &over]), "2 alerts are resolved");
        assert_eq!(
            of(&[&open, &open, &open, &over]),
            format!("{late}, and 2 more alerts are open; 1 alert is resolved")
        );
    }
}
