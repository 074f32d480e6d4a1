//! Changes of the policy's exclusions, alone and beside an attack.

use super::*;

fn patterns(patterns: &[&str]) -> BackupRules {
    BackupRules { patterns: patterns.iter().map(ToString::to_string).collect(), ..BackupRules::default() }
}

impl Machine {
    /// A machine whose 60 documents are a small part beside a project and two disk images.
    async fn with_project() -> Self {
        let mut machine = Self::new();
        for number in 0..200 {
            machine.write(&format!("project/modules/{number}/index.js"), text(1000 + number, 200));
            machine.write(&format!("project/modules/{number}/library.js"), text(2000 + number, 2000));
        }
        machine.write("project/.gitignore", b"modules\n".to_vec());
        machine.write("project/modules/.nobackup", Vec::new());
        for number in 0..2 {
            machine.write(&format!("{number}.iso"), noise(3000 + number, 1_000_000));
        }
        machine.write_documents(0..60);
        for _ in 0..3 {
            assert_eq!(machine.back_up().await, NONE);
        }
        machine
    }

    fn set_policy(&mut self, rules: BackupRules) {
        self.rules =
            BackupRules { path_rules: vec![("/".into(), rules)], policy_revision: Some(2), ..BackupRules::default() };
    }
}

#[tokio::test]
async fn each_kind_of_exclusion_explains_exactly_its_own_loss() {
    let mut machine = Machine::with_project().await;
    let largest_file = Some(100_000);
    for rules in [
        patterns(&["modules", "*.iso"]),
        patterns(&["*.js", "!/data/project/modules/7/*", "/data/*.iso"]),
        BackupRules { largest_file, ..patterns(&["/data/project/*"]) },
        BackupRules { largest_file, marker_files: vec![".nobackup".into()], ..BackupRules::default() },
        BackupRules { largest_file, ignore_file_names: vec![".gitignore".into()], ..BackupRules::default() },
    ] {
        let before = machine.predecessor.unwrap().sequence;
        machine.set_policy(rules.clone());
        machine.remove("documents/0");
        assert_eq!(machine.back_up().await, NONE, "{rules:?}");
        assert!((1..5000).contains(&machine.unexplained.bytes), "{:?} {rules:?}", machine.unexplained);
        assert!(machine.changes.before_exclusions().contains(&before));

        machine.set_policy(BackupRules::default());
        machine.write_documents(0..1);
        assert_eq!(machine.back_up().await, NONE);
    }
}

#[tokio::test]
async fn an_attack_in_the_same_backup_is_held_until_the_documents_are_back() {
    for is_deleted in [false, true] {
        let mut machine = Machine::with_project().await;
        machine.set_policy(patterns(&["modules", "*.iso"]));
        if is_deleted {
            for number in 0..50 {
                machine.remove(&format!("documents/{number}"));
            }
        } else {
            machine.encrypt_documents(0..25);
        }
        assert_eq!(machine.back_up().await, [3]);
        machine.write_documents(0..60);
        assert_eq!(machine.back_up().await, NONE);
    }
}

#[tokio::test]
async fn a_new_ignore_file_or_marker_explains_nothing() {
    for name in [".nuthatchignore", "documents/.nobackup"] {
        let mut machine = Machine::with_project().await;
        machine.set_policy(BackupRules { marker_files: vec![".nobackup".into()], ..patterns(&["*.iso"]) });
        machine.write(name, b"documents\n".to_vec());
        assert_eq!(machine.back_up().await, [3], "{name}");
    }
}

#[tokio::test]
async fn an_exclusion_that_is_not_the_policys_explains_nothing() {
    let mut machine = Machine::with_project().await;
    machine.set_policy(patterns(&["modules", "*.iso"]));
    machine.rules.policy_revision = None;
    assert_eq!(machine.back_up().await, [3]);
}
