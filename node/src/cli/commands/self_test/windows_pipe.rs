//! Checks of the named pipe through which the users of a Windows machine reach its agent.

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use node_host::{local, os, windows_formats::acl::Sid};
use node_sys::windows::{
    pipe,
    security::{self, Descriptor},
    system::is_wine,
};
use tokio::{net::windows::named_pipe::ServerOptions, runtime::Handle, time::timeout};

use super::{CheckError, CheckResult, ScratchRepository, ensure, guards::require_elevation};

/// Both ends are in this process, so a longer wait means that one of them hangs.
const TIMEOUT: Duration = Duration::from_secs(60);

/// An address beside the agent's, which no other process uses.
fn address(purpose: &str) -> PathBuf {
    format!(r"\\.\pipe\ProtectedPrefix\Administrators\Nuthatch-test-{}-{purpose}", std::process::id()).into()
}

fn block_on(check: impl Future<Output = CheckResult>) -> CheckResult {
    let result = Handle::current().block_on(async { timeout(TIMEOUT, check).await });
    result.unwrap_or_else(|_| Err(CheckError::Failed("the pipe does not answer".into())))
}

/// The agent must learn its caller's SID and profile.
pub(super) fn caller(_: &mut ScratchRepository) -> CheckResult {
    require_elevation()?;
    block_on(async {
        let address = address("caller");
        let listener = local::listen(&address)?;
        let mut caller = local::dialer_of(address).dial().await?;
        let mut agent = listener.accept().await?;
        caller.write(b"?").await?;
        ensure(agent.read(&mut [0]).await? == 1, "the pipe has lost a request")?;
        let user = agent.user()?;
        let own = Sid::parse(&security::user_sid()?).map(|sid| sid.to_string());
        ensure(own.as_ref() == Some(&user.0), "the caller is taken for another user")?;

        let profile = protocol::path::to_host(&listener.account(&user)?.home);
        let expected = os::home_dir().ok_or_else(|| CheckError::Unsupported("USERPROFILE is not set".into()))?;
        ensure(os::canonical(&profile)? == os::canonical(&expected)?, "the caller gets another user's profile")
    })
}

/// An ordinary user must be able to call the agent but not to imitate it, and no other machine may call it.
pub(super) fn guards(_: &mut ScratchRepository) -> CheckResult {
    require_elevation()?;
    if is_wine() {
        return Err(CheckError::Unsupported("Wine has a single account".into()));
    }
    block_on(async {
        let agent = address("guards");
        let _listener = local::listen(&agent)?;
        ensure(local::listen(&agent).is_err(), "an agent adds itself to a pipe that already exists")?;

        let as_user =
            |attempt: &dyn Fn() -> io::Result<()>| security::as_ordinary_user(attempt).map_err(CheckError::setup);
        let added = as_user(&|| ServerOptions::new().create(&agent).map(drop))?;
        ensure(added.is_err(), "an ordinary user can add an instance of the agent's pipe")?;

        // This path leads through the file server of this machine, as that of a remote caller does.
        let remote = agent.to_string_lossy().replacen(r"\\.", r"\\localhost", 1);
        let opened = File::options().read(true).write(true).open(remote);
        ensure(opened.is_err(), "the agent's pipe accepts callers from the network")?;

        let called = as_user(&|| pipe::open(&agent).map(drop))?;
        called.map_err(|error| CheckError::Failed(format!("an ordinary user cannot call the agent: {error}")))?;
        impostor(&address("impostor")).await
    })
}

/// A caller must refuse a pipe that belongs to anybody but the system.
async fn impostor(address: &Path) -> CheckResult {
    // The privilege allows an owner other than the creator, which is the group Guests here.
    security::enable_privilege("SeRestorePrivilege");
    let descriptor = Descriptor::from_sddl("O:BGD:P(A;;FA;;;WD)").map_err(CheckError::setup)?;
    let _impostor = pipe::create(address, &ServerOptions::new(), &descriptor).map_err(CheckError::setup)?;
    let refusal = local::dialer_of(address.into()).dial().await.err();
    let is_refused = refusal.is_some_and(|error| error.to_string().contains("is served by"));
    ensure(is_refused, "a caller does not notice that another user serves the pipe")
}
