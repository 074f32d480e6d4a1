//! Tests of the guards that keep a machine's keys and its recovery kit from being overwritten.

use super::{kit, profile::MachineKeys};
use crate::{ClientProfile, tests::Machine};

fn saved(machine: &Machine) -> ClientProfile {
    ClientProfile::load_enrolled(&*machine.env.disk).unwrap().0
}

#[tokio::test(start_paused = true)]
async fn outdated_process_does_not_overwrite_new_keys() {
    let machine = Machine::new();
    let mut outdated = machine.enroll().profile().clone();
    let current = machine.enroll().profile().client();
    assert!(outdated.are_keys_replaced(&*machine.env.disk));
    outdated.merge_and_save(&*machine.env.disk).unwrap();
    assert_eq!(saved(&machine).client(), current);
}

#[tokio::test(start_paused = true)]
async fn separate_client_keeps_its_former_keys_and_each_kit_until_that_is_entered() {
    let machine = Machine::new();
    let env = &machine.env;
    let mut profile = machine.enroll().profile().clone();
    let mut enrollment = profile.enrollment.clone().unwrap();
    let former_kit = profile.current_keys().kit_words().unwrap();
    let keys = MachineKeys::new(&*env.rng, profile.trust().root);
    let current_kit = keys.kit_words().unwrap();
    profile.save_pending_keys(Some(keys.clone()), &*env.disk).unwrap();

    enrollment.client = keys.client();
    profile.clone().activate_pending_keys(enrollment.clone(), &*env.disk).unwrap_err();
    enrollment.keys = keys.public();
    profile.activate_pending_keys(enrollment, &*env.disk).unwrap();

    let has_kits = || saved(&machine).all_keys().map(|keys| keys.kit_words().is_some()).collect::<Vec<_>>();
    kit::confirm_and_erase(env, &[former_kit]).await.unwrap_err();
    assert_eq!(has_kits(), [true, true]);
    kit::confirm_and_erase(env, &[current_kit]).await.unwrap();
    assert_eq!(has_kits(), [true, false]);
}
