//! The error type of pages. Handlers return it, and the security layer renders it with the page's navigation.

use axum::{
    http::StatusCode,
    response::{IntoResponse, Response},
};
use env::store::StoreError;
use node_session::{
    advice,
    error::{CliError, ErrorCode},
};
use protocol::failure::Failure;
use repo::RepoError;

/// The reason why a page cannot be shown or an action was not done.
#[derive(Debug, Clone)]
pub(super) struct PageError {
    pub(super) status: StatusCode,
    pub(super) title: &'static str,
    pub(super) message: String,
    /// The next step, or nothing.
    pub(super) hint: String,
}

impl PageError {
    pub(super) fn new(status: StatusCode, title: &'static str, message: impl Into<String>) -> Self {
        Self { status, title, message: message.into(), hint: String::new() }
    }

    pub(super) fn not_found(message: impl Into<String>) -> Self {
        CliError::not_found(message).into()
    }

    pub(super) fn invalid(message: impl Into<String>) -> Self {
        CliError::invalid(message).into()
    }

    pub(super) fn hint(self, hint: impl Into<String>) -> Self {
        Self { hint: hint.into(), ..self }
    }

    /// Whether the same request may succeed later.
    pub(super) fn is_temporary(&self) -> bool {
        self.status == StatusCode::SERVICE_UNAVAILABLE
    }
}

impl IntoResponse for PageError {
    fn into_response(self) -> Response {
        let mut response = (self.status, self.message.clone()).into_response();
        response.extensions_mut().insert(self);
        response
    }
}

impl From<CliError> for PageError {
    fn from(mut error: CliError) -> Self {
        let (status, title) = match error.code {
            ErrorCode::NotFound => (StatusCode::NOT_FOUND, "Not found"),
            ErrorCode::Denied => (StatusCode::FORBIDDEN, "You are not allowed to do this"),
            ErrorCode::Invalid | ErrorCode::Usage => (StatusCode::BAD_REQUEST, "That did not work"),
            ErrorCode::Retry => (StatusCode::SERVICE_UNAVAILABLE, "The cluster did not answer"),
            ErrorCode::Busy | ErrorCode::Fenced | ErrorCode::Superseded => {
                (StatusCode::CONFLICT, "Something else changed this meanwhile")
            }
            ErrorCode::Corrupt => (StatusCode::INTERNAL_SERVER_ERROR, "Stored data is damaged"),
            _ => (StatusCode::INTERNAL_SERVER_ERROR, "Something went wrong"),
        };
        let hint = error.hint.take().or_else(|| {
            (error.code == ErrorCode::Denied)
                .then(|| "The role of this page's key does not allow it. Ask an administrator for help.".into())
        });
        let message = as_sentence(&error.to_string());
        let hint = hint.unwrap_or_default();
        Self { status, title, message: advice::render(&message), hint: advice::render(&hint) }
    }
}

impl From<Failure> for PageError {
    fn from(failure: Failure) -> Self {
        CliError::from(failure).into()
    }
}

impl From<RepoError> for PageError {
    fn from(error: RepoError) -> Self {
        CliError::from(error).into()
    }
}

impl From<StoreError> for PageError {
    fn from(error: StoreError) -> Self {
        CliError::from(error).into()
    }
}

/// Turns a message for the terminal into a sentence. A first word that is a name or a path keeps its spelling.
fn as_sentence(message: &str) -> String {
    let mut text = message.to_owned();
    let is_word = message.split(' ').next().is_some_and(|word| word.bytes().all(|byte| byte.is_ascii_lowercase()));
    if is_word && let Some(first) = text.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    if !text.ends_with(['.', '?']) {
        text.push('.');
    }
    text
}
