//! The page of a machine that is not enrolled.

use askama::Template;
use axum::{Router, response::Response};

use crate::{
    error::PageError,
    page::{PageContext, render},
};

#[derive(Template)]
#[template(path = "my_backups/not_enrolled.html")]
struct NotEnrolledPage {
    page: PageContext,
    is_windows: bool,
}

/// The routes of the page's forms.
pub(super) fn routes() -> Router {
    let routes = Router::new();
    #[cfg(windows)]
    let routes = routes.route("/my-backups/setup", axum::routing::post(set_up));
    routes
}

/// Starts the setup, which asks for an administrator's consent. This process has no right to enroll the machine.
#[cfg(windows)]
async fn set_up(page: PageContext) -> Result<axum::response::Redirect, PageError> {
    node_host::os::start_detached(&["enroll", "--web"])
        .map_err(|error| PageError::invalid(format!("cannot start the setup: {error}")))?;
    Ok(axum::response::Redirect::to(&page.start()))
}

pub(super) async fn page(page: PageContext) -> Result<Response, PageError> {
    render(&NotEnrolledPage { page, is_windows: cfg!(windows) })
}
