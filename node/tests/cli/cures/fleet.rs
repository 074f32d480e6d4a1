//! The cures for the issues that come from the way in which a fleet is run.

use control::advice::Cure;

use super::{
    advice::{Issue, Step},
    cluster, cluster_with_laptop, enroll,
};
use crate::{
    operations::{alerts::Receiver, roles::key_of},
    safety::retention::admin,
    support::{
        fleet::{Fleet, put},
        trees::copy_tree,
    },
};

#[test]
pub fn advice_cures_the_states_of_a_schedule() {
    let fleet = cluster_with_laptop(&[]);
    fleet.client("laptop", &["backup"]).well();
    let issue = |kind| Issue::of_machine(&fleet, "laptop", kind);

    admin(&fleet, "alert silence laptop --for 1d").well();
    issue("silenced").advice("are silenced").command("alert unsilence").run();
    issue("silenced").assert_clears();

    fleet.set("client:laptop", &["schedule=manual"]);
    let _agent = fleet.start_agent("laptop");
    issue("manual").advice("Nothing is scheduled").command("policy set").run();
    issue("manual").assert_clears();

    Step::of(&fleet, Cure::Pause("laptop")).run();
    issue("paused").advice("is paused").command("order resume").run();
    issue("paused").assert_clears();
}

#[test]
#[ignore = "variation"]
pub fn advice_cures_the_misuse_of_tokens_keys_and_targets() {
    let fleet = cluster();
    overused_token(&fleet);
    forgotten_by_the_owner(&fleet);
    cloned_machine(&fleet);
    unreached_target(&fleet);
}

fn overused_token(fleet: &Fleet) {
    let token = fleet.token(&["--name", "leaked", "--uses", "1"]);
    fleet.enroll("first", &token).well();
    assert_eq!(fleet.enroll("second", &token).code, 1);
    let overused = Issue::of_cluster(fleet, "token_overused");

    let advice = overused.advice("may have been stolen");
    advice.command("token list").run().says("leaked");
    advice.command("token revoke").filling("TOKEN", "leaked").adding(&["--yes"]).run();
    overused.assert_clears();
}

fn forgotten_by_the_owner(fleet: &Fleet) {
    enroll(fleet, "owned", &[]);
    let made = fleet.client("owned", &["backup"]).well();
    let id = &made["snapshot"].as_str().unwrap()[..8];
    admin(fleet, &format!("person add owner {} --role owner --client owned", key_of(fleet, "owner"))).well();
    fleet.admin("owner", &["snapshot", "forget", "--client", "owned", id, "--yes"]).well();
    let forgotten = Issue::of_machine(fleet, "owned", "forgotten");

    let advice = forgotten.advice("owner has forgotten");
    advice.command("snapshot retention").run().says(id);
    advice.command("snapshot undelete").filling("SNAPSHOT", id).run();
    forgotten.assert_clears();
}

fn cloned_machine(fleet: &Fleet) {
    enroll(fleet, "original", &[]);
    fleet.client("original", &["backup"]).well();
    copy_tree(&fleet.path("original"), &fleet.path("clone"));
    for machine in ["original", "clone", "original"] {
        fleet.back_up(machine).well();
    }
    let cloned = Issue::of_machine(fleet, "original", "copied");

    let shows_a_backup = || !fleet.client("clone", &["schedule", "status"]).well()["backup"].is_null();
    assert!(shows_a_backup());
    let checks = fleet.path("clone/checks");
    put(&checks, "the original's checks");

    cloned.advice("Several machines").command("separate").on("clone").adding(&["--yes"]).run();
    cloned.assert_clears();
    assert!(!shows_a_backup(), "the new client has no snapshot");
    assert!(!checks.exists());
}

fn unreached_target(fleet: &Fleet) {
    let receiver = Receiver::new(Receiver::http);
    let add = |path: &str| {
        let url = format!("http://{}/{path}", receiver.address);
        fleet.operator(&["alert", "add", "chat", "--webhook", &url, "--kind", "late"]).well()
    };
    add(crate::operations::alerts::REFUSED);
    enroll(fleet, "idle", &["overdue=1s"]);
    let unreached = Issue::of_cluster(fleet, "unreached");

    let advice = unreached.advice("cannot be delivered");
    advice.command("alert test").exiting(1).run().says("400");
    admin(fleet, "alert remove chat").well();
    add("corrected");
    advice.command("alert test").run();
    unreached.assert_clears();
}

#[test]
#[ignore = "variation"]
pub fn the_commands_that_show_a_cause_or_replace_a_machine_run_as_advised() {
    let fleet = cluster();
    enroll(&fleet, "laptop", &[]);
    fleet.client("laptop", &["backup"]).well();
    let step = |cure| Step::of(&fleet, cure);

    for cure in [
        Cure::Status,
        Cure::ClusterStatus,
        Cure::ListClients,
        Cure::ShowClient("laptop"),
        Cure::PolicyHistory,
        Cure::ListCopies,
    ] {
        step(cure).run();
    }
    for cure in [Cure::ShowLatest, Cure::DryRun, Cure::Verify, Cure::VerifyData, Cure::ScheduleStatus] {
        step(cure).on("laptop").run();
    }

    // A terminal asks for the kit and for confirmation.
    let kit = crate::emergencies::recovery_kits::keep(&fleet, "laptop", "kit");
    for (cure, machine) in [(Cure::Recover, "second"), (Cure::RecoverWithNewKit, "third")] {
        let answers = ["--kit-file", "-", "--yes", "--orchestrator", &fleet.orchestrator.said[0]];
        step(cure).on(machine).adding(&answers).typing(&kit).run();
        fleet.client(machine, &["backup"]).well();
    }
    step(Cure::LockOut("laptop")).run();
    step(Cure::RevokeClient("laptop")).adding(&["--yes"]).run();
    fleet.client("third", &["backup"]).fails(1, "denied", &["was revoked", "If only its keys were revoked"]);
}
