//! Checks that a backup notices the changes that Windows does not show in a file's timestamps.
#![expect(clippy::disallowed_methods, reason = "the checks must not rely on the file layer that they test")]

use std::{
    fs::{self, File},
    os::windows::fs::{FileExt as _, OpenOptionsExt as _},
    path::Path,
};

use node_host::shadow_copy;
use node_sys::windows::{file, file_info, system};
use protocol::path::from_host;

use super::{
    CheckError, CheckResult, ScratchRepository, ensure,
    trees::{SETTLE_TIME, expect_unchanged, round_trip},
    windows::shadow_copy_of_source,
};

/// A file is read again although a program has put back all its times, as VeraCrypt does.
pub(super) fn preserved_times(repository: &mut ScratchRepository) -> CheckResult {
    let path = repository.source.join("container");
    fs::write(&path, "old").map_err(CheckError::setup)?;
    if file_info::usn(&File::open(&path)?) == 0 {
        let advice = shadow_copy::drive_of(&from_host(&repository.source))
            .map(|drive| format!("; on NTFS, run `fsutil usn createjournal m=33554432 a=8388608 {drive}:`"))
            .unwrap_or_default();
        return Err(CheckError::Unsupported(format!("the volume has no change journal{advice}")));
    }
    repository.sleep(SETTLE_TIME);
    repository.back_up()?;
    expect_unchanged(repository, ScratchRepository::back_up, "an unchanged file was read again")?;

    let writer = File::options().write(true).open(&path)?;
    let times = file_info::basic(&writer)?;
    writer.seek_write(b"new", 0)?;
    file::restore_times(&writer, &times)?;
    drop(writer);
    round_trip(repository)
}

/// A file is read by every backup while a program has it open for writing, and no longer afterwards.
pub(super) fn open_files(repository: &mut ScratchRepository) -> CheckResult {
    let writer = create_open_file(&repository.source.join("open"), true)?;
    repository.sleep(SETTLE_TIME);
    repository.back_up()?;
    let is_skipped = repository.back_up()?.files_unchanged == 1;
    if is_skipped && system::is_wine() {
        return Err(CheckError::Unsupported("Wine has no oplocks".into()));
    }
    ensure(!is_skipped, "a file that is open for writing was taken for unchanged")?;
    writer.seek_write(b"new", 0)?;
    round_trip(repository)?;

    drop(writer);
    repository.sleep(SETTLE_TIME);
    repository.back_up()?;
    expect_unchanged(repository, ScratchRepository::back_up, "a closed file was read again")
}

/// A shadow copy shows a closed file as unchanged, and does not hide that another one is open.
pub(super) fn in_shadow_copy(repository: &mut ScratchRepository) -> CheckResult {
    fs::remove_dir_all(&repository.source)?;
    fs::create_dir(&repository.source)?;
    fs::write(repository.source.join("closed"), "content")?;
    repository.sleep(SETTLE_TIME);
    repository.back_up()?;
    expect_unchanged(repository, ScratchRepository::back_up, "an unchanged file was read again")?;

    let _writer = create_open_file(&repository.source.join("open"), false)?;
    repository.sleep(SETTLE_TIME);
    let files = shadow_copy_of_source(repository)?;
    let from_copy = |repository: &mut ScratchRepository| repository.back_up_from(files.clone());
    expect_unchanged(repository, from_copy, "an unchanged file was read again from a shadow copy")?;
    let last = repository.back_up_from(files)?;
    ensure(last.files_unchanged < 2, "a shadow copy hid that a file is open for writing")
}

/// Creates a file, and returns the handle that has written it.
fn create_open_file(path: &Path, is_shared: bool) -> CheckResult<File> {
    let mut options = File::options();
    if !is_shared {
        options.share_mode(0);
    }
    let writer = options.write(true).create_new(true).open(path).map_err(CheckError::setup)?;
    writer.seek_write(b"old", 0)?;
    writer.sync_all()?;
    Ok(writer)
}
