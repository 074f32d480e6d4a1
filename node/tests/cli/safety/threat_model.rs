//! Checks that the evidence cited in `THREATS.md` exists.

use std::path::Path;

const THREATS: &str = include_str!("../../../../THREATS.md");

#[test]
fn the_tests_that_show_each_threat_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut file = String::new();
    let mut shown = 0;
    // Every second piece is a code span.
    for word in THREATS.split('`').skip(1).step_by(2) {
        if word.starts_with(|letter: char| letter.is_lowercase()) && word.contains('/') {
            let path = root.join(word);
            assert!(path.exists(), "there is no {word}");
            file = std::fs::OpenOptions::new()
                .read(true)
                .open(&path)
                .and_then(std::io::read_to_string)
                .unwrap_or_default();
            shown += 1;
        } else if word.matches('_').count() > 1 {
            // Shorter names are settings, such as `tcp_listen`.
            assert!(file.contains(&format!("fn {word}(")), "{word} is not where THREATS.md says");
        }
    }
    let attackers = THREATS.matches("\n**").count();
    let proofs = THREATS.matches("\nShown by ").count();
    assert!(attackers > 10 && attackers == proofs && shown >= attackers, "{attackers} attackers, {proofs} proofs");
}

#[test]
fn forged_ledger_alert_names_its_entry() {
    let issue = control::health::issues::forged_ledger(None, protocol::time::UnixMillis(0), "a client is missing", 1);
    let title = issue.advice.split('"').nth(1).unwrap();
    let entry = THREATS.split("\n**").find(|entry| entry.starts_with(&format!("{title}.**")));
    assert!(entry.is_some_and(|entry| entry.contains("`forgery`")), "{title:?} is not the entry about forged ledgers");
}
