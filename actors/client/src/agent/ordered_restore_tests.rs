//! Tests of what an order may restore, and where.

use protocol::{
    codec::blob::Blob,
    record::{RestoreSource, Task},
    system::System,
};

use super::*;
use crate::tests::{Machine, order, support::files::MemoryFiles};

/// An order that is allowed ends at the missing network.
#[tokio::test(start_paused = true)]
async fn order_needs_a_restore_directory_or_a_granted_folder() {
    let machine = Machine::new();
    let mut client = machine.enroll();
    let grant = FolderGrant { account: "page".into(), folders: vec!["/srv/music".into(), "/srv/photos".into()] };
    grant.save(&*machine.env.disk).unwrap();
    for (path, restore_dir, system, cause) in [
        ("/etc", Some("/restores"), System::Linux, Cause::UNREACHABLE),
        ("/etc", Some("/restores"), System::MacOs, Cause::NOT_SELF_TESTED),
        ("/etc", None, System::Linux, Cause::NO_RESTORE_DIRECTORY),
        ("/srv", None, System::Linux, Cause::NO_RESTORE_DIRECTORY),
        ("/srv/photos-private", None, System::Linux, Cause::NO_RESTORE_DIRECTORY),
        ("/srv/photos/2026", None, System::Linux, Cause::UNREACHABLE),
        ("/srv/photos/../../etc", None, System::Linux, Cause::PATH_NOT_FOUND),
    ] {
        machine.files.set_system(system);
        let source = RestoreSource { snapshot: "latest".into(), path: Blob(path.as_bytes().to_vec()) };
        let order = Order { source: Some(source.clone()), ..order(1, Task::Restore) };
        let cancel = CancellationToken::new();
        let finished = Box::pin(client.restore_ordered(&order, restore_dir.map(Path::new), &cancel)).await;
        assert_eq!(finished.run.failed, Some(cause), "{path}");
    }
}

#[test]
fn restore_goes_into_a_new_private_directory_that_no_other_user_can_swap() {
    for (uid, mode, is_accepted) in [(0, 0o755, true), (1000, 0o755, false), (0, 0o757, false), (0, 0o775, false)] {
        let files = MemoryFiles::new();
        files.dir("/restores");
        files.change("/restores", |metadata| (metadata.uid, metadata.mode) = (uid, mode));
        let path = Path::new("/restores/order");
        let created = create_private_directory(&files, path);
        assert_eq!(created.is_ok(), is_accepted, "{uid} {mode:o}");

        let Ok(private) = created else { continue };
        assert!(create_private_directory(&files, path).is_err());
        files.write("/restores/order/file", "content");
        files.change("/restores/order/file", |metadata| metadata.uid = 7);
        give_to_owner(&files, &*private, &path.join("file")).unwrap();
        let metadata = files.metadata(path).unwrap();
        assert_eq!((metadata.uid, metadata.mode), (7, 0o700));
    }
}
