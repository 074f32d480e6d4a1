//! Tests of the refusals between releases that do not work together.

use protocol::{failure::Code, wire};

use crate::support::{
    fleet::{Fleet, Node, put, run},
    host::isolated,
    waits::with_session,
};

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

#[test]
#[ignore = "needs an earlier release"]
fn a_newer_program_refuses_the_orchestrator_of_the_previous_release_until_that_is_upgraded() {
    let program = std::env::var_os("NUTHATCH_TEST_OLD_CLIENT").expect("NUTHATCH_TEST_OLD_CLIENT is set");
    let mut fleet = Fleet::waiting();
    let config = fleet.path("old.toml");
    let configure = |listen: &str| {
        put(
            &config,
            &format!("data_dir = {:?}\nroles = [\"orchestrator\"]\nlisten = {listen:?}\n", config.with_extension("")),
        );
    };
    configure("127.0.0.1:0");
    fleet.orchestrator = Node::start_as(isolated(&program), &config, &["listening on ", "code "]);
    let [address, code] = [0, 1].map(|line| fleet.orchestrator.said[line].clone());
    let step = ["upgrade the orchestrators first"];
    fleet.init(&code).fails(1, "invalid", &step);

    let mut init = isolated(&program);
    init.args(["cluster", "init", "--json", "--name", "test", "--orchestrator", &format!("a={address}#{code}")]);
    run(init.args(["--home", &fleet.file("home"), "--passphrase-file", &fleet.file("passphrase")])).well();
    fleet.operator(&["client", "list"]).fails(1, "invalid", &step);

    fleet.orchestrator.kill();
    configure(&address);
    fleet.orchestrator = Node::start(&config, &["listening on "]);
    fleet.operator(&["client", "list"]).well();
}
