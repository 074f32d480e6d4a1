//! Repeated enrollment, as configuration management runs it.

use serde_json::json;

use crate::support::fleet::Fleet;

#[test]
#[ignore = "variation"]
fn a_repeat_succeeds_with_any_token_of_the_cluster_and_changes_nothing() {
    let mut fleet = Fleet::ready();
    let old = fleet.token(&["--name", "old", "--uses", "2"]);
    let new = fleet.token(&[]);
    let first = fleet.enroll("a", &old).well();
    assert_eq!(first["acted"], true);
    fleet.operator(&["token", "revoke", "old", "--yes"]).well();
    for token in [&old, &new] {
        let other = fleet.typing("a", &["enroll", "--name", "other", "--owner", "company"], token).well();
        assert_eq!(json!([other["acted"], other["ignored"]]), json!([false, ["--name", "--owner"]]));
        let same = fleet.typing("a", &["enroll", "--name", "a", "--owner", "personal"], token).well();
        assert_eq!(json!([same["acted"], same["ignored"], same["client"]]), json!([false, [], first["client"]]));
    }
    // Only a personal machine can withdraw its consent.
    fleet.client("a", &["escrow", "consent", "--withdraw"]).well();
    assert_eq!(fleet.enroll("b", &new).well()["acted"], true, "the repeats have not spent the token");

    fleet.operator(&["client", "revoke", "b", "--yes"]).well();
    fleet.enroll("b", &new).fails(1, "denied", &["client was revoked"]);
    fleet.enroll("a", &Fleet::ready().token(&[])).fails(1, "invalid", &["another cluster"]);

    fleet.orchestrator.kill();
    let offline = fleet.enroll("a", &old).well();
    assert!(offline["acted"] == false && offline["notes"].to_string().contains("could not confirm"), "{offline}");
}
