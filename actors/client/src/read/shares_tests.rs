//! Tests of the backups that a following share moves to.

use super::{ShareUpdate::*, *};
use crate::tests::{History, layers, series};

#[tokio::test]
async fn share_follows_only_the_policy_of_its_job_and_gains_no_source() {
    let mut history = History::with_files(&["/srv/a/file", "/srv/b/file", "/etc/file"]);
    let shared = history.back_up_in(series(1, "main"), true, &["/srv/a"]).await;
    let with_etc = history.back_up_in(series(2, "main"), true, &["/etc", "/srv/a"]).await;
    let wider = history.back_up_in(series(3, "main"), true, &["/srv"]).await;
    let elsewhere = history.back_up_in(series(4, "main"), true, &["/etc"]).await;
    let named = history.back_up_in(series(5, "main"), false, &["/srv/a"]).await;
    let of_job = history.back_up_in(series(1, "db"), true, &["/srv/a"]).await;

    let both_jobs = &["sources@db=/srv/a"][..];
    let only_main = &[][..];
    let only_db = &["sources=", "sources@db=/srv/a"][..];
    for (earlier, later, policy, expected, case) in [
        (Some(&shared), &shared, both_jobs, Move, "the same series"),
        (None, &shared, both_jobs, Stop, "a series that has expired"),
        (Some(&shared), &with_etc, both_jobs, Move, "a new source outside the share"),
        (Some(&shared), &wider, both_jobs, Stop, "a new source inside the share"),
        (Some(&shared), &elsewhere, both_jobs, Stop, "a policy without the share"),
        (Some(&shared), &named, both_jobs, Stay, "named paths"),
        (Some(&shared), &of_job, both_jobs, Stay, "another job"),
        (Some(&named), &wider, both_jobs, Stop, "named paths that the policy now covers"),
        (Some(&named), &elsewhere, both_jobs, Stay, "named paths beside the policy"),
        (Some(&of_job), &shared, only_main, Stop, "a removed job"),
        (Some(&shared), &of_job, only_db, Stop, "main is off"),
        (Some(&named), &of_job, only_db, Stay, "named paths while main is off"),
    ] {
        history.policy = Some(layers(policy));
        let update = decide_share_update(&mut history, earlier, later, Path::new("/srv")).await.unwrap();
        assert_eq!(update, expected, "{case}");
    }
}
