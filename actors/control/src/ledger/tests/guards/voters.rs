//! The statements, dispositions and links that a voter accepts in a Raft snapshot.

use protocol::{
    ids::ClusterId,
    replicated::{
        DispositionAction::{Forget, ForgetNow, Pin, Unpin},
        Findings,
    },
};

use super::*;

impl Site {
    /// Stores a statement under the next number, without checking or applying it.
    fn insert_statement(&mut self, author: u8, statement: &DispositionStatement, person: Option<SignedRecord>) {
        let statements = &mut self.ledger.enrolled_client_mut(&client(0)).unwrap().statements;
        statements.insert(statements.len() as u64 + 1, (statement.sign(&signer(author)), person));
    }

    fn can_follow(&self, earlier: &Self) -> bool {
        self.ledger.contradictions(&earlier.ledger).is_empty()
    }
}

#[test]
fn each_new_statement_needs_an_author_with_the_role_for_it() {
    let earlier = Site::with_states("--");
    let mut site = earlier.clone();
    site.mark(Pin, &[2]).unwrap();
    let forget = site.statement(Forget, &[1]);
    let of_owner = || Some(person_record(ADMIN, owner()));
    let of_other_machine = Person { role: Some(Role::Owner(client(1))), ..owner() };

    let cases = [
        (ADMIN, forget.clone(), None, true),
        (OWNER, forget.clone(), of_owner(), true),
        (ORCHESTRATORS[0], forget.clone(), None, false),
        (ORCHESTRATORS[0], forget.clone(), of_owner(), false),
        (OWNER, forget.clone(), Some(person_record(ORCHESTRATORS[0], owner())), false),
        (OWNER, forget.clone(), Some(person_record(ADMIN, of_other_machine)), false),
        (OWNER, forget.clone(), Some(keyset(1).signed().clone()), false),
        (OWNER, site.statement(ForgetNow, &[1]), of_owner(), false),
        (OWNER, site.statement(Unpin, &[1]), of_owner(), false),
        (OWNER, site.link_statement(&[(1, 2)]), of_owner(), false),
        (ADMIN, DispositionStatement { cluster: ClusterId([9; 32]), ..forget.clone() }, None, false),
        (ADMIN, DispositionStatement { incarnation: INCARNATION - 1, ..forget.clone() }, None, false),
        (ADMIN, DispositionStatement { client: client(1), ..forget.clone() }, None, false),
        (ADMIN, DispositionStatement { number: 1, ..forget }, None, false),
    ];
    for (number, (author, statement, person, is_accepted)) in cases.into_iter().enumerate() {
        let mut later = site.clone();
        later.insert_statement(author, &statement, person);
        assert_eq!(later.can_follow(&earlier), is_accepted, "case {number}");
    }
}

#[test]
fn statement_that_a_voter_has_seen_must_stay() {
    let mut earlier = Site::with_states("--");
    earlier.mark(Pin, &[1]).unwrap();
    earlier.mark(Pin, &[2]).unwrap();
    let mut later = earlier.clone();
    later.ledger.enrolled_client_mut(&client(0)).unwrap().statements.remove(&2);
    assert!(!later.can_follow(&earlier));
}

#[test]
fn each_change_of_a_disposition_needs_its_own_explanation() {
    let site = Site::with_states("---");
    // The statement names the second snapshot.
    for (before, action, after, is_accepted) in [
        ("---", None, "EE-", true),
        ("---", None, "EEE", false),
        ("---", None, "-A-", false),
        ("---", None, "-O-", false),
        ("---", Some(Pin), "-A-", false),
        ("---", Some(Forget), "-A-", true),
        ("---", Some(Forget), "-AA", false),
        ("---", Some(Forget), "-N-", false),
        ("---", Some(Forget), "-R-", false),
        ("---", Some(ForgetNow), "-N-", true),
        ("-A-", None, "-N-", false),
        ("-A-", None, "---", true),
        ("-X-", None, "---", false),
        ("-P-", None, "---", false),
        ("-P-", None, "-E-", false),
        ("-P-", Some(Forget), "-A-", false),
        ("-P-", Some(Unpin), "-E-", true),
    ] {
        let mut earlier = site.clone();
        earlier.set_states(before);
        let mut later = earlier.clone();
        if let Some(action) = action {
            later.insert_statement(ADMIN, &site.statement(action, &[2]), None);
        }
        later.set_states(after);
        assert_eq!(later.can_follow(&earlier), is_accepted, "{before} to {after} by {action:?}");
    }
}

#[test]
fn dispositions_are_checked_in_every_storage_and_in_new_chains() {
    let without_chains = Site::new();
    let mut earlier = without_chains.clone();
    earlier.commit(BACKUP);
    earlier.commit(Backup { storage: 2, ..BACKUP });

    let mut later = earlier.clone();
    let forgotten = Forgotten { at: later.now(), by: ForgottenBy::Admin, purged: None };
    let chain = later.ledger.enrolled_client_mut(&client(0)).unwrap().chains.get_mut(&repository(2)).unwrap();
    chain.dispositions.insert(1, Disposition::Forgotten(forgotten));
    assert!(!later.can_follow(&earlier));
    assert!(!later.can_follow(&without_chains));
}

#[test]
fn each_new_link_needs_a_statement_about_a_possible_pair() {
    let mut earlier = Site::with_states("--");
    earlier.rewrite(1);
    earlier.rewrite(2);
    // No record has the number 99, as if it had been dropped.
    for (signed, links, is_accepted) in [
        (vec![(1, 3), (2, 4)], vec![(1, 3), (2, 4)], true),
        (vec![(1, 3)], vec![(1, 3), (2, 4)], false),
        (vec![(1, 3)], vec![(2, 3)], false),
        (vec![(1, 2)], vec![(1, 2)], false),
        (vec![(1, 3)], vec![(99, 3)], true),
        (vec![(1, 3)], vec![(99, 4)], false),
    ] {
        let mut later = earlier.clone();
        later.insert_statement(ADMIN, &earlier.link_statement(&signed), None);
        for (original, replacement) in &links {
            later.chain().snapshots.get_mut(replacement).unwrap().set_replaces(*original);
        }
        assert_eq!(later.can_follow(&earlier), is_accepted, "{links:?} by {signed:?}");
    }
}

#[test]
fn link_and_findings_never_change_and_the_replacement_of_the_newest_backup_never_expires() {
    let mut earlier = Site::with_states("--");
    earlier.rewrite(1);
    earlier.rewrite(2);
    earlier.link(&[(1, 3), (2, 4)]).unwrap();
    let findings = Findings { excluded: None, looks_attacked: true };
    earlier.chain().snapshots.get_mut(&1).unwrap().set_findings(&findings);

    let forgeries: [fn(&mut Site); 4] = [
        |site| site.chain().snapshots.get_mut(&3).unwrap().set_replaces(2),
        |site| site.chain().snapshots.get_mut(&1).unwrap().set_findings(&Findings::default()),
        |site| {
            let findings = Findings { excluded: Some(Default::default()), looks_attacked: false };
            site.chain().snapshots.get_mut(&1).unwrap().set_findings(&findings);
        },
        |site| site.set_states("AA-E"),
    ];
    for (number, forge) in forgeries.into_iter().enumerate() {
        let mut later = earlier.clone();
        forge(&mut later);
        assert!(!later.can_follow(&earlier), "forgery {number}");
    }
}
