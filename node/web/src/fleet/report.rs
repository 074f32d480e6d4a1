//! The report about a period: its page, and its downloads.

use askama::Template;
use axum::{
    extract::{Query, State},
    http::header,
    response::{IntoResponse as _, Response},
};
use control::report::{ReportDocument, csv};
use node_admin::report::PeriodReport;
use node_host::human;
use node_session::options::report_period;

use super::{FleetState, SharedFleet, widgets::with_query, with_page_timeout};
use crate::{
    command::CommandLine,
    error::PageError,
    page::{MessageHtml, PageContext, render},
};

/// The rows of each table on the page. A browser takes seconds to lay out many more; the downloads have all.
const ROWS_MAX: usize = 1000;
/// The periods that have a link, each with its `since`.
const PRESETS: [(&str, &str); 3] = [("7 days", ""), ("30 days", "30d"), ("90 days", "90d")];

/// The period, as `--since` and `--until` take it. An empty value stands for the default.
#[derive(Default, serde::Deserialize)]
#[serde(default)]
pub(super) struct ReportQuery {
    since: String,
    until: String,
}

impl ReportQuery {
    async fn fetch_report(&self, fleet: &FleetState) -> Result<PeriodReport, PageError> {
        let period =
            report_period::resolve(non_empty(&self.since), non_empty(&self.until), fleet.now(), &human::system_zone())?;
        with_page_timeout(PeriodReport::fetch(&fleet.session, period)).await
    }

    fn link(&self, path: &str) -> String {
        with_query(path, &[("since", &self.since), ("until", &self.until)])
    }
}

fn non_empty(value: &str) -> Option<&str> {
    Some(value).filter(|value| !value.is_empty())
}

/// A link to the report about a recent period.
struct PeriodLink {
    label: &'static str,
    href: String,
    is_current: bool,
}

#[derive(Template)]
#[template(path = "fleet/report.html")]
struct ReportPage {
    page: PageContext,
    document: ReportDocument,
    wanted: ReportQuery,
    presets: Vec<PeriodLink>,
    html_href: String,
    csv_href: String,
    command: CommandLine,
}

impl ReportPage {
    fn prose(&self, text: &str) -> MessageHtml {
        MessageHtml::in_utc(text)
    }
}

pub(super) async fn show(
    State(fleet): SharedFleet,
    page: PageContext,
    Query(wanted): Query<ReportQuery>,
) -> Result<Response, PageError> {
    let document = wanted.fetch_report(&fleet).await?.document(ROWS_MAX);
    let path = format!("{}/report", page.base);
    let preset = |(label, since): (&'static str, &str)| PeriodLink {
        label,
        href: with_query(&path, &[("since", since)]),
        is_current: wanted.since == since && wanted.until.is_empty(),
    };
    let mut command = page.operator_command("report");
    for (flag, value) in [("--since", &wanted.since), ("--until", &wanted.until)] {
        if !value.is_empty() {
            command = command.option(flag, value.as_str());
        }
    }
    render(&ReportPage {
        document,
        presets: PRESETS.map(preset).into(),
        html_href: wanted.link(&format!("{path}.html")),
        csv_href: wanted.link(&format!("{path}.csv")),
        command,
        wanted,
        page,
    })
}

pub(super) async fn download_html(
    State(fleet): SharedFleet,
    Query(wanted): Query<ReportQuery>,
) -> Result<Response, PageError> {
    let html = wanted.fetch_report(&fleet).await?.document(usize::MAX).html();
    Ok(attachment("html", html))
}

pub(super) async fn download_csv(
    State(fleet): SharedFleet,
    Query(wanted): Query<ReportQuery>,
) -> Result<Response, PageError> {
    let report = wanted.fetch_report(&fleet).await?;
    // Excel reads a file as UTF-8 only if it starts with a byte order mark.
    Ok(attachment("csv", format!("\u{feff}{}", csv(&report.fleet))))
}

fn attachment(format: &str, body: String) -> Response {
    let headers = [
        (header::CONTENT_TYPE, format!("text/{format}; charset=utf-8")),
        (header::CONTENT_DISPOSITION, format!("attachment; filename=\"backup-report.{format}\"")),
    ];
    (headers, body).into_response()
}
