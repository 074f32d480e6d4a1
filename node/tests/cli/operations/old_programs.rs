//! Tests of the refusal that a program from before the previous release gets.

use protocol::{failure::Code, wire};

use crate::support::{fleet::Fleet, waits::with_session};

#[test]
fn an_orchestrator_greets_the_previous_release_and_tells_an_older_one_what_to_install() {
    let fleet = Fleet::waiting();
    fleet.init(&fleet.orchestrator.said[1]).well();
    with_session(&fleet.path("home"), async |session| {
        let greet = |agent: &str| session.operator.call(wire::Hello { agent: agent.into() });
        greet("nuthatch/0.8.0").await.unwrap();

        let refusal = greet("nuthatch/0.7.0").await.unwrap_err();
        assert_eq!(refusal.code, Code::Invalid);
        assert!(refusal.message.contains("install nuthatch"), "{refusal}");
    });
}
