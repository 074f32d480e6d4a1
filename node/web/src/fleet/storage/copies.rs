//! The state of a storage's copies, and the button that updates a disk.

use std::time::Duration;

use axum::{
    Form,
    extract::{Query, State},
    response::Response,
};
use control::{
    advice::sentences::{OutageCause, classify_outage},
    copies,
};
use node_host::human;
use protocol::{
    replicated::{CopyProgress, CopyRequest},
    time::UnixMillis,
    wire::{LocationStatus, RunCopy, StorageCopies, StorageHealth},
};
use serde::Deserialize;

use super::StorageQuery;
use crate::{
    error::PageError,
    fleet::{
        SharedFleet,
        widgets::{RelativeTime, StatusBadge, safe_text, with_query},
        with_page_timeout,
    },
    page::PageContext,
};

/// A requested round is looked up at most this many times, until it has begun or has failed.
const START_POLLS: usize = 50;
const START_POLL_DELAY: Duration = Duration::from_millis(200);

/// One copy, on the storage page and on the fleet page.
pub(crate) struct CopyRow {
    pub(crate) name: String,
    pub(crate) name_in_form: String,
    /// Its address. That of a disk is only a port of the server, and is left out.
    pub(crate) origin: String,
    pub(crate) badge: StatusBadge,
    pub(crate) age: RelativeTime,
    pub(crate) size: String,
    pub(crate) checked: RelativeTime,
    /// A phrase such as "unplugged since Tuesday".
    pub(crate) unplugged: Option<String>,
    /// The present work, or the reason why the last round failed.
    pub(crate) remark: String,
    pub(crate) percent: Option<u64>,
    pub(crate) is_updating: bool,
    /// Whether it is a disk that answers and is idle.
    pub(crate) can_update: bool,
}

/// Whether a round is running, or is requested and about to begin.
pub(super) fn is_updating(copy: &LocationStatus) -> bool {
    copy.state.progress.is_some() || copy.state.requested > copy.state.answered
}

impl CopyRow {
    /// `health` is `None` while it is being checked.
    pub(crate) fn all(storage: &StorageCopies, health: Option<&StorageHealth>, now: UnixMillis) -> Vec<Self> {
        let answering = health.and_then(|health| health.answering_copies.as_ref());
        let row = |copy: &LocationStatus| {
            // The error of the last round lags behind the disk, so it is only the second choice.
            let answers = answering.map_or(copy.state.error.is_none(), |names| names.contains(&copy.name));
            let mut copy = copy.clone();
            // Only the health knows that a copy was emptied, so that its last round no longer counts.
            let is_unconfirmed = health.is_some_and(|health| health.copies.contains(&(copy.name.clone(), None)));
            if is_unconfirmed && copies::complete_as_of(&copy.state).is_some() {
                copy.state.round = None;
            }
            Self::new(&copy, answers, now)
        };
        storage.copies.iter().map(row).collect()
    }

    fn new(copy: &LocationStatus, answers: bool, now: UnixMillis) -> Self {
        let state = &copy.state;
        let is_disk = copy.settings.is_disk();
        // A disk that is away refuses connections. That is its normal state, and no error.
        let error = state.error.as_ref();
        let failure = error.filter(|error| !is_disk || classify_outage(&error.message) != OutageCause::ConnectFailed);
        let is_unplugged = is_disk && !answers && failure.is_none() && state.progress.is_none();
        let since = error.map(|error| format!(" since {}", human::past_day(error.since, now))).unwrap_or_default();
        let unplugged = is_unplugged.then(|| format!("unplugged{since}"));

        let progress = state.progress.filter(|progress| progress.bytes_total > 0);
        let remark = match (&progress, failure) {
            (Some(progress), _) => progress_text(progress),
            (None, Some(error)) => safe_text(&format!("Since {}: {}", human::time(error.since), error.message)),
            (None, None) => String::new(),
        };
        let origin = if is_disk {
            "Disk".into()
        } else {
            safe_text(&copy.settings.remote.clone().unwrap_or_else(|| copy.url.clone()))
        };
        let placeholder = if copies::is_incomplete(state) { "Incomplete" } else { "Unknown" };
        Self {
            name: safe_text(&copy.name),
            name_in_form: copy.name.clone(),
            origin,
            badge: copy_badge(copy, unplugged.as_deref(), failure.is_some(), now),
            age: RelativeTime::or_placeholder(copies::complete_as_of(state), now, placeholder),
            size: state.round.map_or_else(|| "–".into(), |round| human::bytes(round.stored)),
            checked: RelativeTime::or_placeholder(state.sweep.as_ref().map(|sweep| sweep.at), now, "not yet"),
            unplugged,
            remark,
            percent: progress.map(|progress| progress.bytes.saturating_mul(100) / progress.bytes_total),
            is_updating: is_updating(copy),
            can_update: is_disk && answers && !is_updating(copy),
        }
    }
}

/// The most urgent fact about a copy.
fn copy_badge(copy: &LocationStatus, unplugged: Option<&str>, is_failing: bool, now: UnixMillis) -> StatusBadge {
    let state = &copy.state;
    let is_late = copies::is_late(copy, now);
    if state.sweep.as_ref().is_some_and(|sweep| sweep.problem.is_some()) {
        StatusBadge::new("warning", "check failed")
    } else if let Some(unplugged) = unplugged {
        let needs_attention = is_late || copies::is_incomplete(state) || copy.settings.has_write_cache();
        StatusBadge::new(if needs_attention { "warning" } else { "neutral" }, unplugged)
    } else if is_late {
        StatusBadge::new("warning", "late")
    } else if copy.settings.has_write_cache() {
        StatusBadge::new("warning", "write cache")
    } else if is_updating(copy) {
        StatusBadge::new("info", state.progress.map_or("starting", |progress| progress.phase.name()))
    } else if copies::is_incomplete(state) {
        StatusBadge::new("warning", "incomplete")
    } else if is_failing {
        StatusBadge::new("warning", "retrying")
    } else if state.error.is_some() {
        StatusBadge::new("info", "plugged in")
    } else {
        match state.round {
            Some(round) if round.stored == 0 => StatusBadge::new("neutral", "empty"),
            Some(_) => StatusBadge::new("good", "complete"),
            None => StatusBadge::new("info", "starting"),
        }
    }
}

fn progress_text(progress: &CopyProgress) -> String {
    let mut text = format!("{} of {}", human::bytes(progress.bytes), human::bytes(progress.bytes_total));
    if let Some(seconds) = progress.remaining_secs() {
        text += &format!(", about {} left", human::rough_duration(seconds.saturating_mul(1000)));
    }
    text
}

#[derive(Deserialize)]
pub(crate) struct UpdateCopyForm {
    copy: String,
}

/// Asks for a round, and waits only for its start. The storage page follows its progress.
pub(crate) async fn update(
    State(fleet): SharedFleet,
    page: PageContext,
    Query(query): Query<StorageQuery>,
    Form(form): Form<UpdateCopyForm>,
) -> Result<Response, PageError> {
    let operator = &fleet.session.operator;
    let storages = with_page_timeout(operator.copies()).await?;
    let storage = storages.iter().find(|storage| storage.repository.to_string() == query.storage);
    let found = storage.and_then(|storage| Some((storage, storage.copies.iter().find(|copy| copy.name == form.copy)?)));
    let (storage, copy) = found.ok_or_else(|| PageError::not_found("there is no such copy"))?;

    let number = operator
        .call(RunCopy { repository: storage.repository, slot: copy.slot, request: CopyRequest::default() })
        .await?;
    let mut failure = None;
    for _ in 0..START_POLLS {
        let state = with_page_timeout(operator.location_state(storage.repository, copy.slot)).await?;
        if state.answered >= number || state.progress.is_some() {
            failure = state.answer.filter(|_| state.answered >= number);
            break;
        }
        fleet.session.env().clock.sleep(START_POLL_DELAY).await;
    }
    fleet.invalidate_health();
    if let Some(why) = failure {
        let is_unplugged = classify_outage(&why) == OutageCause::ConnectFailed;
        let why = if is_unplugged { "its disk is unplugged" } else { &why };
        let step = if is_unplugged { "Plug the disk in, and try again." } else { "Fix that, and try again." };
        return Err(PageError::invalid(format!("the copy {} was not updated: {why}", copy.name)).hint(step));
    }
    let text = format!("Updating {}. Leave the disk plugged in until Copies calls it complete.", safe_text(&copy.name));
    let command = page.operator_command("storage copy run").arg(&copy.name);
    Ok(page.redirect_with_result(&with_query("/storage", &[("storage", &query.storage)]), text, command))
}

#[cfg(test)]
mod tests {
    use protocol::{
        record::LocationSettings,
        replicated::{CopyError, LocationState},
    };

    use super::*;

    #[test]
    fn only_a_disk_that_refuses_connections_is_unplugged_and_only_one_that_answers_can_be_updated() {
        const REFUSED: &str = "cannot connect to https://nas:9301: Connection refused";
        // 1970-01-06 was a Tuesday.
        let tuesday = UnixMillis::of_day(5);
        let row = |settings: LocationSettings, error: Option<&str>, answers: bool| {
            let error = error.map(|message| CopyError { since: tuesday, message: message.into() });
            let state = LocationState { error, ..LocationState::default() };
            let url = "https://nas:9301".into();
            let copy = LocationStatus { slot: 1, name: "usb".into(), url, settings, since: tuesday, state };
            let row = CopyRow::new(&copy, answers, UnixMillis::of_day(8));
            (row.unplugged, !row.remark.is_empty(), row.can_update)
        };
        let disk = LocationSettings::removable;
        assert_eq!(row(disk(), Some(REFUSED), false), (Some("unplugged since Tuesday".into()), false, false));
        assert_eq!(row(disk(), None, false), (Some("unplugged".into()), false, false));
        assert_eq!(row(disk(), Some(REFUSED), true), (None, false, true));
        assert_eq!(row(disk(), Some("the storage's disk failed"), false), (None, true, false));
        assert_eq!(row(LocationSettings::default(), Some(REFUSED), false), (None, true, false));
    }
}
