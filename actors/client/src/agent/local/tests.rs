//! Tests of what the agent lets the users of its machine do.

use std::io;

use env::local::LocalStream;
use protocol::{local::files::FileRequest, system::System};

use super::*;
use crate::tests::{Machine, START, layers};

/// The user 1000 is `ada`, and the user 1001 is `bob`.
struct Accounts;

#[env::boxed]
impl LocalListener for Accounts {
    async fn accept(&self) -> io::Result<Box<dyn LocalStream>> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn account(&self, user: &UserId) -> io::Result<Account> {
        let name = match user.0.as_str() {
            "1000" => "ada",
            "1001" => "bob",
            _ => return Err(io::ErrorKind::NotFound.into()),
        };
        Ok(Account { name: name.into(), home: format!("/home/{name}").into() })
    }
}

fn server(machine: &Machine) -> LocalUserServer {
    let link = machine.enroll().link().clone();
    let (_, policy) = tokio::sync::watch::channel(None);
    let restore_dir = Some("/data/restores".into());
    LocalUserServer::new(machine.env.clone(), link, policy, Arc::new(Accounts), Some(Arc::default()), restore_dir)
}

fn terms(rights: &str) -> LocalUserPolicy {
    LocalUserPolicy::default().updated(&layers(&[format!("local_users={rights}").as_str()]), START)
}

fn caller(user: &str) -> LocalCaller {
    LocalCaller::new(UserId(user.into()))
}

fn grant(machine: &Machine, account: &str, folder: &str) {
    let grant = FolderGrant { account: account.into(), folders: vec!["/srv/music".into(), folder.into()] };
    grant.save(&*machine.env.disk).unwrap();
}

async fn lacks_right(server: &LocalUserServer, user: &str, request: Request) -> bool {
    let answer = Box::pin(server.answer(&mut caller(user), request)).await;
    answer.is_err_and(|failure| failure.message.contains("local_users"))
}

#[tokio::test(start_paused = true)]
async fn each_request_needs_its_own_right() {
    let machine = Machine::new();
    let server = server(&machine);
    grant(&machine, "bob", "/srv/photos");
    for granted in ["status", "restore", "backup", "pause"] {
        *server.terms() = terms(granted);
        for (request, needed) in [
            (Request::Status, "status"),
            (Request::Files(FileRequest::KnownSnapshots), "restore"),
            (Request::BackUp, "backup"),
            (Request::Pause { secs: 60 }, "pause"),
            (Request::Resume, "pause"),
        ] {
            // Every right includes the status.
            let is_missing = needed != granted && needed != "status";
            assert_eq!(lacks_right(&server, "1000", request.clone()).await, is_missing, "{request:?}");
            // A grant of folders replaces only the right to restore.
            let is_refused = is_missing && needed != "restore";
            assert_eq!(lacks_right(&server, "1001", request.clone()).await, is_refused, "{request:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_grantee_gets_the_folders_and_only_if_all_are_harmless() {
    let machine = Machine::new();
    let server = server(&machine);
    for (account, folder, user, expected) in [
        ("ada", "/srv/photos", "1000", Ok(Some(2))),
        ("ada", "/srv/photos", "1001", Ok(None)),
        ("ada", "/srv/photos", "2000", Ok(None)),
        ("2000", "/srv/photos", "2000", Ok(Some(2))),
        ("ada", "/etc/ssh", "1000", Err(())),
        ("ada", "/data", "1000", Err(())),
    ] {
        grant(&machine, account, folder);
        let grantee = server.with_granted_folders(&mut caller(user)).await.map_err(drop);
        let folders = grantee.map(|grantee| grantee.map(|grantee| grantee.granted_folders.len()));
        assert_eq!(folders, expected, "{account} {folder} {user}");
    }
}

#[tokio::test(start_paused = true)]
async fn pause_of_a_user_ends_with_the_right_and_that_of_an_admin_stays() {
    let machine = Machine::new();
    let server = server(&machine);
    let until = server.pause(3600).await.unwrap();
    server.save_terms(terms("pause")).await.unwrap();
    assert_eq!(user_pause(&machine.env), Some(until));
    server.save_terms(terms("status")).await.unwrap();
    assert_eq!(user_pause(&machine.env), None);
    assert_eq!(saved::load_terms(&machine.env), terms("status"));

    RunLog::change(&machine.env, |log| log.paused_until = Some(until)).await.unwrap();
    assert_eq!(server.resume().await.unwrap(), Some(until));
    assert!(server.request_backup(&caller("1000")).unwrap_err().message.contains("an admin has paused"));
}

#[tokio::test(start_paused = true)]
async fn pause_withdraws_the_backup_of_a_user() {
    let machine = Machine::new();
    let server = server(&machine);
    let backup = server.user_backup.clone().unwrap();
    backup.request();
    server.pause(60).await.unwrap();
    assert!(!backup.start_if_waiting());

    backup.request();
    assert!(backup.start_if_waiting() && !backup.is_withdrawn());
    server.pause(60).await.unwrap();
    assert!(backup.is_withdrawn());
    backup.request();
    backup.mark_ended();
    assert!(backup.start_if_waiting());
}

#[tokio::test(start_paused = true)]
async fn neither_a_user_nor_a_grantee_reads_files_before_the_self_test() {
    let machine = Machine::new();
    let server = server(&machine);
    grant(&machine, "bob", "/srv/photos");
    *server.terms() = terms("restore");
    machine.files.set_system(System::MacOs);
    for user in ["1000", "1001"] {
        let answer = Box::pin(server.answer(&mut caller(user), Request::Files(FileRequest::KnownSnapshots))).await;
        assert!(answer.is_err_and(|failure| failure.message.contains("self-test")), "{user}");
    }
}
