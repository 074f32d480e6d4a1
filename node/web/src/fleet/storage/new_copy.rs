//! Adding a copy of a storage, on a disk, in a bucket or on a remote.
//!
//! The work runs in a task of its own: a disk's first round can take hours, and a browser that leaves must not cut it
//! short. Invariant: no response has the bucket's keys. The command names a file instead.
//!
//! For a remote, the page only shows the command. Its login must stay out of this service's reach, and a configuration
//! of rclone can run programs.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use askama::Template;
use axum::{
    Form,
    extract::{Query, State},
    response::{IntoResponse as _, Response},
};
#[cfg(target_os = "linux")]
use node_admin::storage::copy::{CopyDisk, DiskArgs};
use node_admin::storage::copy::{CopyTarget, NewCopy};
use node_host::human;
use node_session::{
    error::CliError,
    options::value_parsers,
    remote::RemoteAddress,
    storage::{
        args::BucketArgs,
        location::{self, StorageKeys},
    },
    terminal::output::CommandOutput,
};
use protocol::{record::StorageCredential, replicated::Severity, time::UnixMillis};
use serde::Deserialize;
use tokio::sync::oneshot;

use crate::{
    command::CommandLine,
    error::PageError,
    fleet::{
        FleetState, SharedFleet,
        storage::freeing::find_storage,
        widgets::{IssueView, safe_text, with_query},
    },
    page::{ActionNotice, MessageHtml, PageContext, render},
};

/// The time that the browser waits for the result. The storage page shows a later one.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// The time for which it shows a success. A failure stays until the next attempt.
const SUCCESS_SHOWN_SECS: u64 = 3600;
const SHEETS_OUTDATED: &str = "Printed recovery sheets and kits do not show this copy, so print them again.";

/// The sentences about a copy that was added, or the reason why it was not.
type AddCopyOutcome = Result<Vec<String>, PageError>;

/// The copies that are being added.
#[derive(Default)]
pub(crate) struct CopyTasks {
    /// The last outcome for which no browser was waiting any more, with its time.
    unclaimed_outcome: Mutex<Option<(UnixMillis, AddCopyOutcome)>>,
}

impl CopyTasks {
    /// The result of adding a copy, if it came after the browser had stopped waiting. A success is shown for
    /// `SUCCESS_SHOWN_SECS`, and a failure until the next attempt.
    pub(crate) fn late_outcome(&self, now: UnixMillis) -> Option<IssueView> {
        let late = self.unclaimed_outcome.lock().unwrap_or_else(PoisonError::into_inner);
        let (at, outcome) =
            late.as_ref().filter(|(at, outcome)| outcome.is_err() || now < at.plus_secs(SUCCESS_SHOWN_SECS))?;
        Some(match outcome {
            Ok(sentences) => IssueView::new(Severity::Info, &sentences.join(" "), ""),
            Err(error) => {
                let text = format!("Adding a copy failed at {}. {}", human::time(*at), error.message);
                IssueView::new(Severity::Warning, &text, &error.hint)
            }
        })
    }
}

/// The fields of the form, as they were typed.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct NewCopyForm {
    /// `command` shows the command instead of adding the copy.
    action: String,
    /// The repository id. Default: the first storage.
    storage: String,
    name: String,
    /// `bucket`, `remote`, or else a disk.
    kind: String,
    dir: String,
    any_dir: Option<String>,
    remote: String,
    endpoint: String,
    access_key: String,
    secret_key: String,
    ca: String,
    allow_http: Option<String>,
}

#[derive(Template)]
#[template(path = "fleet/new_copy.html")]
struct NewCopyPage {
    page: PageContext,
    form: NewCopyForm,
    storage_name: String,
    /// The value of `--storage`, if there are several.
    storage_option: Option<String>,
    /// The command for an admin, once the form has been filled in by somebody else.
    command: Option<CommandLine>,
    error: Option<PageError>,
}

impl NewCopyForm {
    fn is_bucket(&self) -> bool {
        self.kind == "bucket"
    }

    fn is_remote(&self) -> bool {
        self.kind == "remote"
    }

    fn name(&self) -> Result<String, PageError> {
        value_parsers::label(self.name.trim()).map_err(|why| PageError::invalid(format!("Name: {why}")))
    }

    fn bucket_target(&self, name: &str) -> Result<CopyTarget, CliError> {
        let options = BucketArgs { allow_http: self.allow_http.is_some(), ..BucketArgs::default() };
        let mut copy = location::read_storage(self.endpoint.trim(), &options, name)?;
        if !self.ca.trim().is_empty() {
            copy.ca_certificates = node_s3::client::parse_certificates(self.ca.trim().as_bytes())
                .map_err(|why| CliError::invalid(format!("the CA certificate cannot be used: {why}")))?;
        }
        let credential = StorageCredential::new(self.access_key.trim(), self.secret_key.trim());
        if credential.access_key.is_empty() || credential.secret_key.is_empty() {
            return Err(CliError::invalid("give the bucket's access key id and its secret key"));
        }
        Ok(CopyTarget::Bucket(Box::new((copy, options, StorageKeys::Cluster(credential)))))
    }

    #[cfg(target_os = "linux")]
    fn disk(&self, home: &std::path::Path) -> Result<CopyTarget, CliError> {
        let options = DiskArgs { any_dir: self.any_dir.is_some(), ..DiskArgs::default() };
        CopyDisk::check(self.dir.trim().as_ref(), options, home).map(CopyTarget::Disk)
    }

    #[cfg(not(target_os = "linux"))]
    fn disk(&self, _: &std::path::Path) -> Result<CopyTarget, CliError> {
        Err(CliError::linux_only("a copy on a disk"))
    }
}

impl NewCopyPage {
    async fn load(fleet: &FleetState, page: PageContext, mut form: NewCopyForm) -> Result<Self, PageError> {
        let (storage, is_only) = find_storage(fleet, &form.storage).await?;
        form.storage = storage.repository.to_string();
        let storage_option = (!is_only).then(|| storage.name.clone());
        Ok(Self { page, form, storage_name: safe_text(&storage.name), storage_option, command: None, error: None })
    }

    /// The `storage copy add` command for the form. It names files in place of the keys and the certificate.
    fn command_line(&self) -> Result<CommandLine, PageError> {
        let form = &self.form;
        let mut command = self.page.operator_command("storage copy add").arg(form.name()?);
        if let Some(storage) = &self.storage_option {
            command = command.option("--storage", storage);
        }
        if form.is_remote() {
            let address = RemoteAddress::parse(&form.remote)?;
            command = command.option("--remote", address.to_string().as_str());
            return Ok(if address.is_rclone() { command.option("--rclone-config", "rclone.conf") } else { command });
        }
        if !form.is_bucket() {
            // The server's working directory means nothing to the user of the page.
            if !form.dir.trim().starts_with('/') {
                return Err(PageError::invalid("give the disk's mount point as an absolute path, such as /mnt/usb"));
            }
            command = command.option("--dir", form.dir.trim());
            return Ok(if form.any_dir.is_some() { command.flag("--any-dir") } else { command });
        }
        if !form.endpoint.contains("://") {
            return Err(PageError::invalid("give the bucket's address as https://HOST/BUCKET, or as s3://BUCKET"));
        }
        command = command.option("--endpoint", form.endpoint.trim()).option("--credentials-file", "key");
        if !form.ca.trim().is_empty() {
            command = command.option("--ca-file", "ca.pem");
        }
        Ok(if form.allow_http.is_some() { command.flag("--allow-http") } else { command })
    }

    /// Starts to add the copy, and redirects to the storage page when that is done or `WAIT_MAX` has passed.
    async fn add(&self, fleet: &Arc<FleetState>) -> Result<Response, PageError> {
        let command = self.command_line()?;
        let name = self.form.name()?;
        let target =
            if self.form.is_bucket() { self.form.bucket_target(&name)? } else { self.form.disk(&fleet.home)? };
        let mut receiver = spawn_add(fleet.clone(), NewCopy::of_storage(&name, &self.form.storage), target);
        let sentences = match tokio::time::timeout(WAIT_MAX, &mut receiver).await {
            Ok(Ok(outcome)) => outcome?,
            Ok(Err(_)) => return Err(CliError::internal("the task that adds the copy has ended").into()),
            Err(_) => vec![
                format!("The copy {name} is still being tested and filled. This page will show the result."),
                "Keep this page's server running until then.".into(),
            ],
        };
        let (first, others) = sentences.split_first().map_or(("", &[][..]), |(first, others)| (first, others));
        let notes = others.iter().map(|note| MessageHtml::of_line(note)).collect();
        let path = with_query("/storage", &[("storage", &self.form.storage)]);
        Ok(self
            .page
            .redirect_with_notice(&path, ActionNotice { notes, ..ActionNotice::new(safe_text(first), command) }))
    }
}

/// Leaves an outcome for the storage page if the task is dropped, as it is when a service locks.
struct InterruptionGuard(Option<Arc<FleetState>>);

impl Drop for InterruptionGuard {
    fn drop(&mut self) {
        let Some(fleet) = &self.0 else { return };
        let error = CliError::cancelled("the page was locked before the bucket had passed its test")
            .hint("If the copy is not listed below, unlock the page and add it again.");
        *fleet.copy_tasks.unclaimed_outcome.lock().unwrap_or_else(PoisonError::into_inner) =
            Some((fleet.now(), Err(error.into())));
    }
}

/// Adds the copy in the background. If the receiver is gone by the end, the storage page gets the outcome.
fn spawn_add(fleet: Arc<FleetState>, copy: NewCopy, target: CopyTarget) -> oneshot::Receiver<AddCopyOutcome> {
    let (sender, receiver) = oneshot::channel();
    *fleet.copy_tasks.unclaimed_outcome.lock().unwrap_or_else(PoisonError::into_inner) = None;
    fleet.clone().spawn_change(async move {
        let mut interruption = InterruptionGuard(Some(fleet.clone()));
        let added = Box::pin(copy.add(&fleet.session, &fleet.home, target, CommandOutput::new(false))).await;
        interruption.0 = None;
        fleet.invalidate_health();
        let outcome = added.map_err(PageError::from).map(|added| {
            let risks = added.risks.iter().map(|risk| format!("Note: {risk}"));
            added.summary.lines().map(str::to_owned).chain(risks).chain([SHEETS_OUTDATED.to_owned()]).collect()
        });
        if let Err(outcome) = sender.send(outcome) {
            if let Err(error) = &outcome {
                tracing::warn!("adding a copy has failed: {} {}", error.message, error.hint);
            }
            *fleet.copy_tasks.unclaimed_outcome.lock().unwrap_or_else(PoisonError::into_inner) =
                Some((fleet.now(), outcome));
        }
    });
    receiver
}

pub(crate) async fn show(
    State(fleet): SharedFleet,
    page: PageContext,
    Query(query): Query<NewCopyForm>,
) -> Result<Response, PageError> {
    page.require_household_unlock()?;
    let kind = if cfg!(target_os = "linux") { "disk" } else { "bucket" };
    // A link must not fill in values that the user did not type.
    let form = NewCopyForm { storage: query.storage, kind: kind.into(), ..NewCopyForm::default() };
    render(&NewCopyPage::load(&fleet, page, form).await?)
}

pub(crate) async fn submit(
    State(fleet): SharedFleet,
    page: PageContext,
    Form(form): Form<NewCopyForm>,
) -> Result<Response, PageError> {
    // The service has no access to the server's disks.
    let only_shows_command = form.action == "command" || form.is_remote() || (page.is_service() && !form.is_bucket());
    if !only_shows_command {
        fleet.require_admin("add copies", "storage copy add").await?;
    }
    let filled_page = NewCopyPage::load(&fleet, page, form).await?;
    let error = if only_shows_command {
        match filled_page.command_line() {
            Ok(command) => return render(&NewCopyPage { command: Some(command), ..filled_page }),
            Err(error) => error,
        }
    } else {
        match filled_page.add(&fleet).await {
            Ok(response) => return Ok(response),
            Err(error) => error,
        }
    };
    Ok((error.status, render(&NewCopyPage { error: Some(error), ..filled_page })?).into_response())
}
