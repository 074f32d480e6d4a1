//! `storage copy add`, which adds a bucket, a disk or a remote as a copy of a storage.

use std::path::{Path, PathBuf};

use node_s3::client::{PLAIN_HTTP_RISK, ProbeResult, ProbeVerdict, StorageAddress};
#[cfg(target_os = "linux")]
use node_session::remote::SavedLogin;
use node_session::{
    command,
    error::{CliError, ErrorCode},
    options::{args::HomeArgs, value_parsers::label},
    remote::LoginOptions,
    session::OperatorSession,
    settings::is_host,
    sheet::ClusterSheet,
    storage::{
        args::{BucketArgs, ProvisionArgs, UseRoleArgs},
        find_or_only,
        location::{self, StorageKeys},
        probe::{self, ProbeResultJson, risk_warnings},
        storages,
    },
    terminal::{json_help, output::CommandOutput},
};
use protocol::{
    limits,
    record::{Location, LocationSettings, Storage, StorageCredential, StorageFlag},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::set::{CopySettingsArgs, CopySettingsJson};
#[cfg(target_os = "linux")]
use super::{add_mounted::CopySite, disk::CopyDisk, disk_service::DiskService, remote::NewRemote};

/// Add a copy of a storage: a bucket, another machine's built-in storage, a disk, an SFTP server or a remote of rclone.
///
/// The leader then copies all backups there, keeps the copy up to date, and repairs either side from the other. It
/// needs no key for that. The location must be empty or hold the same repository, and it is tested as by `nuthatch
/// storage check`.
///
/// With --dir, run this on the machine with the disk. Where the systemd units are installed, root gets a service that
/// serves the disk whenever it is mounted. Elsewhere the disk is served only during this command, which then waits for
/// the first round, and during `nuthatch storage copy run`.
///
/// With --remote, this machine mounts the remote with sshfs or rclone, and serves it like such a disk. For SFTP, it
/// creates an SSH key, which you add to the account, and asks you to confirm the host's key.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<CopyAddReport>("\
Examples:
  nuthatch storage copy add b2 --endpoint https://s3.example.org/offsite \\
    --credentials-file key --bandwidth 2MB
  nuthatch storage copy add usb --dir /mnt/usb
  nuthatch storage copy add box --remote sftp://u123@box.example.org/backups
  nuthatch storage copy add cloud --remote rclone:nextcloud:backups \\
    --rclone-config ~/.config/rclone/rclone.conf
  nuthatch storage copy add nas --ca-file ca.pem --credentials-file key \\
    --endpoint https://nas.lan:9300/nuthatch/copy"))]
pub struct CopyAddArgs {
    /// A name for the copy.
    #[arg(value_parser = label)]
    name: String,
    /// The storage to copy. Default: the only one.
    #[arg(long, value_name = "NAME")]
    storage: Option<String>,
    /// The address of the bucket, written as for `storage add`.
    #[arg(long, value_name = "URL", required_unless_present_any = ["dir", "remote"], conflicts_with = "DiskArgs")]
    endpoint: Option<String>,
    /// The mount point of the disk. The copy goes into its subdirectory `nuthatch-copy`.
    #[arg(long, value_name = "DIR", conflicts_with_all = BUCKET_OPTIONS)]
    dir: Option<PathBuf>,
    /// The directory on a remote: `sftp://USER@HOST[:PORT]/DIRECTORY` or `rclone:REMOTE:DIRECTORY`.
    #[arg(long, value_name = "ADDRESS", conflicts_with_all = BUCKET_OPTIONS, conflicts_with_all = ["dir", "any_dir"])]
    remote: Option<String>,
    /// Update the credential, CA or address of an existing copy, or fill it again after it was emptied. With --dir,
    /// the disk that is mounted there becomes that copy. With --remote, it renews the login and the host's key.
    #[arg(long)]
    adopt: bool,
    #[command(flatten)]
    settings: CopySettingsArgs,
    #[command(flatten)]
    home: HomeArgs,
    #[command(flatten, next_help_heading = "S3")]
    options: BucketArgs,
    #[command(flatten)]
    provision: ProvisionArgs,
    #[command(flatten)]
    role: UseRoleArgs,
    #[command(flatten, next_help_heading = "Disk")]
    disk: DiskArgs,
    #[command(flatten, next_help_heading = "Remote")]
    login: LoginOptions,
}

/// The options that apply only to a bucket.
const BUCKET_OPTIONS: [&str; 13] = [
    "endpoint",
    "bucket",
    "prefix",
    "region",
    "allow_http",
    "virtual_host",
    "ca_file",
    "access_key_file",
    "credentials_file",
    "profile",
    "role_config",
    "use_role",
    "admin_credentials_file",
];

#[derive(Serialize, JsonSchema)]
struct CopyAddReport {
    name: String,
    repository: String,
    url: String,
    #[serde(flatten)]
    settings: CopySettingsJson,
    warnings: Vec<String>,
    checks: Vec<ProbeResultJson>,
}

/// The location of a new copy.
pub enum CopyTarget {
    /// A bucket, with the options that complete its address and its credentials.
    Bucket(Box<(Storage, BucketArgs, StorageKeys)>),
    /// A disk of this machine.
    #[cfg(target_os = "linux")]
    Disk(CopyDisk),
    /// An SFTP server or a remote of rclone, which this machine mounts.
    #[cfg(target_os = "linux")]
    Remote(NewRemote),
}

/// The options for a copy on a disk.
#[derive(Debug, Default, clap::Args)]
pub struct DiskArgs {
    /// The host name or IP address at which the other machines reach this one. Default: its address on the
    /// orchestrators' network.
    #[arg(long, value_name = "HOST", value_parser = parse_host)]
    pub address: Option<String>,
    /// The TCP port that serves the disk; 0 picks any. Default: the first free one from 9301.
    #[arg(long)]
    pub port: Option<u16>,
    /// Accept a directory that is not a mount point, or that is on the primary's disk.
    #[arg(long)]
    pub any_dir: bool,
    /// Do not use systemd, even if the units are installed.
    #[arg(long)]
    pub no_service: bool,
}

fn parse_host(text: &str) -> Result<String, String> {
    if is_host(text) { Ok(text.into()) } else { Err("give a host name or an IP address, without a port".into()) }
}

/// A copy that is to be added.
pub struct NewCopy {
    pub(super) name: String,
    storage: Option<String>,
    pub(super) adopt: bool,
    /// Whether an adopted copy that has a role keeps it.
    keeps_role: bool,
    settings: CopySettingsArgs,
}

/// A copy that was added.
pub struct AddedCopy {
    pub(super) location: Location,
    findings: Vec<ProbeResult>,
    /// The result and the next step, for the user.
    pub summary: String,
    /// The risks of the location. They have been printed already, so only a page needs them.
    pub risks: Vec<String>,
}

pub async fn run(args: CopyAddArgs, output: CommandOutput) -> Result<(), CliError> {
    let CopyAddArgs { name, storage, endpoint, dir, remote, adopt, settings, home, options, provision, role, .. } =
        args;
    let home_path = home.path()?;
    let endpoint = endpoint.unwrap_or_default();
    let target = match (dir, remote) {
        #[cfg(not(target_os = "linux"))]
        (Some(_), _) | (_, Some(_)) => return Err(CliError::linux_only("a copy on a disk or a remote")),
        #[cfg(target_os = "linux")]
        (Some(dir), _) => CopyTarget::Disk(CopyDisk::check(&dir, args.disk, &home_path)?),
        #[cfg(target_os = "linux")]
        (None, Some(address)) => CopyTarget::Remote(NewRemote::check(&address, args.login, args.disk)?),
        (None, None) if matches!(location::parse(&endpoint)?, StorageAddress::Directory(_)) => {
            return Err(CliError::usage(format!("{endpoint} is a directory: give it with --dir")));
        }
        (None, None) => {
            let mut copy = location::read_storage(&endpoint, &options, &name)?;
            copy.set_flag(StorageFlag::Role, role.asks_for_role(&options.credential, &provision)?);
            let keys = StorageKeys::read(&options, &provision)?;
            CopyTarget::Bucket(Box::new((copy, options, keys)))
        }
    };
    let new_copy = NewCopy { name, storage, adopt, keeps_role: role.keeps_role(&provision), settings };
    let (added, sheets_note) = OperatorSession::with(&home, async |session| {
        Ok((new_copy.add(session, &home_path, target, output).await?, super::outdated_sheets_note(session)))
    })
    .await?;
    let AddedCopy { location, findings, summary, .. } = added;
    let cache_warning = location.settings.has_write_cache().then(|| super::write_cache_warning(&new_copy.name));
    let report = CopyAddReport {
        name: new_copy.name.clone(),
        repository: location.storage.repository.to_string(),
        url: location.storage.url(),
        settings: CopySettingsJson::new(&location.settings),
        warnings: risk_warnings(&findings).chain(cache_warning).collect(),
        checks: findings.iter().map(ProbeResultJson::new).collect(),
    };
    output.result_with_advice(report, || summary);
    new_copy.settings.warn_of_short_delay(output);
    output.note(sheets_note);
    Ok(())
}

impl NewCopy {
    /// A copy of the only storage, with the default settings.
    pub fn new(name: &str) -> Self {
        Self { name: name.into(), storage: None, adopt: false, keeps_role: true, settings: CopySettingsArgs::default() }
    }

    /// The existing copy with this name, which is to be updated.
    #[cfg(target_os = "linux")]
    pub(super) fn adopting(name: &str) -> Self {
        Self { adopt: true, ..Self::new(name) }
    }

    /// A copy of the storage with this name or repository id.
    pub fn of_storage(name: &str, storage: &str) -> Self {
        Self { storage: Some(storage.into()), ..Self::new(name) }
    }

    /// Tests the location and adds it. `home` is the operator's directory.
    #[cfg_attr(not(target_os = "linux"), allow(unused_variables, reason = "only a disk needs `home`"))]
    #[env::boxed]
    pub async fn add(
        &self,
        session: &OperatorSession,
        home: &Path,
        target: CopyTarget,
        output: CommandOutput,
    ) -> Result<AddedCopy, CliError> {
        // No bucket, key or directory is created for a copy that cannot be added.
        let all_storages = storages(session).await?;
        let (storage, earlier) = self.choose_storage(&all_storages)?;
        let (mut copy, options, keys) = match target {
            CopyTarget::Bucket(bucket) => *bucket,
            #[cfg(target_os = "linux")]
            CopyTarget::Disk(disk) => {
                let site = CopySite { storage: &storage, all_storages: &all_storages, adopted_copy: earlier, home };
                return Box::pin(self.add_mounted(session, site, disk, None, output)).await;
            }
            #[cfg(target_os = "linux")]
            CopyTarget::Remote(remote) => {
                let old_service = earlier.as_ref().and_then(|earlier| DiskService::find(home, earlier));
                let old_login = old_service.as_ref().and_then(DiskService::remote).and_then(SavedLogin::of);
                let site = CopySite { storage: &storage, all_storages: &all_storages, adopted_copy: earlier, home };
                let added = async {
                    let (disk, mount) = Box::pin(remote.mount(home, old_service.as_ref(), output)).await?;
                    disk.require_adoptable(site.adopted_copy.as_ref())?;
                    Box::pin(self.add_mounted(session, site, disk, mount, output)).await
                };
                let added = added.await;
                if added.is_err() {
                    super::remote::resume_earlier_service(old_service.as_ref(), old_login, output).await;
                }
                return added;
            }
        };
        let mut others =
            all_storages.iter().flat_map(Storage::locations).filter(|other| other.storage.name != self.name);
        if let Some(other) = others.find(|other| other.storage.has_same_address(&copy)) {
            return Err(CliError::invalid(format!("{:?} already uses this location", other.storage.name))
                .hint("A copy needs another bucket, at best at another provider."));
        }
        // An adopted copy at the same address keeps its CA, unless a new one is given.
        if let Some(earlier) = &earlier
            && earlier.storage.endpoint == copy.endpoint
            && copy.ca_certificates.is_empty()
        {
            copy.ca_certificates.clone_from(&earlier.storage.ca_certificates);
        }
        if self.keeps_role && earlier.as_ref().is_some_and(|earlier| earlier.storage.has_flag(StorageFlag::Role)) {
            copy.set_flag(StorageFlag::Role, true);
        }
        let (credential, created_key) = keys.prepare(&mut copy, &options, output).await?;
        // An adopted copy keeps its settings, unless it was on a remote.
        let kept_settings = earlier.map(|earlier| earlier.settings).filter(|settings| settings.remote.is_none());
        let settings = LocationSettings { write_cache: None, ..kept_settings.unwrap_or_default() };
        let added = Box::pin(self.test_and_submit(session, &storage, (copy, credential), settings, output)).await;
        if self.adopt { created_key.keep(added, output) } else { created_key.delete_on_failure(added, output).await }
    }

    /// Returns the storage to copy, and with `--adopt` the copy to update. Names are unique in the cluster, so that the
    /// other commands need no storage.
    fn choose_storage(&self, storages: &[Storage]) -> Result<(Storage, Option<Location>), CliError> {
        let name = &self.name;
        match super::find_location(storages, name) {
            Some((storage, location)) if location.slot == storage.primary().slot => {
                return Err(CliError::invalid(format!("{name:?} is the name of a primary")).hint(format!(
                    "Choose another name for the copy. {} updates a primary.",
                    command!("nuthatch storage add --adopt")
                )));
            }
            Some((storage, location)) if self.adopt => return Ok((storage, Some(location))),
            Some(_) => {
                return Err(CliError::exists(format!("a copy named {name:?} already exists"))
                    .hint("Choose another name, or add --adopt to update that copy or to fill it again."));
            }
            None if self.adopt => return Err(super::no_such_copy(name).hint("To add a new copy, leave out --adopt.")),
            None => {}
        }
        if self.storage.is_none() && storages.len() > 1 {
            return Err(CliError::usage("there are several storages: choose the one to copy with --storage"));
        }
        let storage = find_or_only(storages, self.storage.as_deref())?;
        if storage.copies().len() >= limits::COPIES_MAX {
            return Err(CliError::invalid(format!("a storage can have at most {} copies", limits::COPIES_MAX))
                .hint(format!("Remove one with {}.", command!("nuthatch storage copy remove"))));
        }
        if storage.has_flag(StorageFlag::Archive) {
            return Err(CliError::invalid(format!(
                "{:?} archives its objects, so they cannot be copied",
                storage.name
            ))
            .hint("Use the provider's replication for this storage."));
        }
        Ok((storage, None))
    }

    /// Tests a location with its credential, adds it to the cluster as a copy of `storage`, and prints its risks.
    pub(super) async fn test_and_submit(
        &self,
        session: &OperatorSession,
        storage: &Storage,
        (mut copy, credential): (Storage, StorageCredential),
        settings: LocationSettings,
        output: CommandOutput,
    ) -> Result<AddedCopy, CliError> {
        let _guard = session.home.lock()?;
        copy.repository = storage.repository;
        let checked = session.operator.check_copy(&copy, &credential).await;
        checked.map_err(|failure| CliError::from(failure).hint("Nothing was added."))?;
        let mut findings = probe::adapt(session.env(), &mut copy, &credential).await.map_err(|error| {
            error.hint("Check the address, and that the credential may put, get and list. Nothing was added.")
        })?;
        let loses_writes =
            |finding: &&ProbeResult| finding.check == "read_after_write" && finding.verdict == ProbeVerdict::Bad;
        if let Some(broken) = findings.iter().find(loses_writes) {
            return Err(CliError::denied(format!("{} {} Nothing was added.", broken.observation, broken.consequence)));
        }
        // If the locations on the printed sheet are unknown, this call records the current ones. It must come before
        // the copy is added, which that sheet does not show.
        ClusterSheet::is_missing(session).await?;
        let submitted = session.operator.add_copy(copy, &credential, self.settings.apply(settings)).await;
        let mut location = submitted.map_err(|failure| advise_after_lost_reply(failure.into()))?;
        if !self.adopt && !location.settings.is_removable && self.settings.read_every.is_none() {
            probe::schedule_reading_of_disk(session, &mut location, &credential).await?;
        }
        findings.extend(probe::role_findings(session, &location.storage).await);
        probe::require_role_credential(&location.storage, &findings)?;
        let mut risks: Vec<String> = risk_warnings(&findings).collect();
        if location.storage.has_flag(StorageFlag::PlainHttp) {
            risks.push(PLAIN_HTTP_RISK.into());
        }
        if location.storage.endpoint == storage.endpoint {
            risks.push("The copy is on the same server as the primary, so one failure can take both.".into());
        }
        if location.settings.remote.is_some() {
            risks.push(format!(
                "Ransomware on this machine could delete the copy at once. {}",
                super::list::REMOTE_DELETION_NOTE
            ));
        }
        if location.settings.has_write_cache() {
            risks.push(super::write_cache_warning(&self.name));
        }
        for risk in &risks {
            output.note(&format!("Note: {risk}"));
        }
        let summary = format!(
            "{} the copy {:?} of the storage {:?}, at {}.\nThe leader is copying now. To follow it: {}",
            if self.adopt { "Updated" } else { "Added" },
            self.name,
            storage.name,
            location.settings.remote.clone().unwrap_or_else(|| location.storage.url()),
            command!("nuthatch storage copy run {}", self.name).as_written().line()
        );
        Ok(AddedCopy { location, findings, summary, risks })
    }
}

/// The cluster may have committed a copy although its reply did not arrive. A disk's service is removed all the same,
/// and only `--adopt` installs it again.
fn advise_after_lost_reply(error: CliError) -> CliError {
    if error.code != ErrorCode::Retry {
        return error;
    }
    error.hint(format!(
        "Try again when the orchestrators and the copy are up. If {} then shows the copy, add --adopt.",
        command!("nuthatch storage copy list")
    ))
}
