//! The first retention rule of a client, whose whole history must be compared before any of it expires.

use std::{thread, time::Duration};

use super::{machine::Machine, proxy::Request, site::Site};

const SNAPSHOTS: usize = 16;
/// With this delay, comparing the history takes much longer than one review.
const READ_DELAY: Duration = Duration::from_millis(150);

fn delay_pack_reads(request: &Request) -> bool {
    if request.is("get", "pack") {
        thread::sleep(READ_DELAY);
    }
    false
}

#[test]
#[ignore = "variation"]
fn commands_wait_for_the_comparison_of_snapshots_or_warn() {
    let site = Site::with_orchestrators(1);
    let mut machine = Machine::enroll(&site, "a", None);
    // A backup by hand expires only while the changes add up to less than half of it.
    for number in 0..2 * SNAPSHOTS {
        let file = format!("lasting-{number}");
        machine.write(&file, &file);
    }
    for round in 0..SNAPSHOTS {
        machine.write("changing", &format!("round {round}"));
        machine.back_up();
    }

    site.proxy.hold(Some(|it| it.is("get", "pack")));
    site.admin("policy set cluster keep_last=1 --yes").well();
    let release = site.spawn("release", &mut site.admin_command("snapshot release-holds a"));
    let stalled = site.admin("snapshot forget --client a --expired --now").well();
    assert!(stalled["warnings"].to_string().contains("not yet compared"), "{stalled}");
    assert!(release.finish().stdout.contains("not yet compared"));

    site.proxy.hold(Some(delay_pack_reads));
    let forgotten = site.admin("snapshot forget --client a --expired --now --yes").well();
    // If midnight has passed, the last snapshot of yesterday stays as well.
    assert!(forgotten["snapshots"].as_array().unwrap().len() >= SNAPSHOTS - 2, "{forgotten}");
    assert!(!forgotten["warnings"].to_string().contains("not yet compared"), "{forgotten}");
}
