//! The routes that every server has, and routes whose handlers have one erased type. With axum's own `get` and `post`,
//! its stack of services is compiled again for each handler.

use std::sync::Arc;

use axum::{
    Router,
    extract::Request,
    handler::Handler,
    http::header,
    response::{Redirect, Response},
    routing::{self, MethodRouter},
};
use env::BoxFuture;

use crate::{error::PageError, page::PageContext};

/// Answers GET and HEAD.
pub(crate) fn get<T, S: Clone + Send + Sync + 'static>(handler: impl Handler<T, S>) -> MethodRouter<S> {
    routing::get(ErasedHandler::new(handler))
}

/// Answers POST.
pub(crate) fn post<T, S: Clone + Send + Sync + 'static>(handler: impl Handler<T, S>) -> MethodRouter<S> {
    routing::post(ErasedHandler::new(handler))
}

/// The assets, the start page and the answer to an unknown path.
pub(crate) fn common_routes(base: &str) -> Router {
    let start = routing::get(|page: PageContext| async move { Redirect::to(&page.start()) });
    Router::new()
        .route("/assets/style.css", asset("text/css; charset=utf-8", include_str!("../assets/style.css")))
        .route("/assets/report.css", asset("text/css; charset=utf-8", include_str!("../assets/report.css")))
        .route("/assets/app.js", asset("text/javascript; charset=utf-8", include_str!("../assets/app.js")))
        .route("/assets/editor.js", asset("text/javascript; charset=utf-8", include_str!("../assets/editor.js")))
        .route("/assets/icon.svg", asset("image/svg+xml", include_str!("../assets/icon.svg")))
        .route(&format!("{base}/"), start)
        .fallback(|| async { PageError::not_found("there is no such page") })
}

/// Serves a file that is embedded in the program.
pub(crate) fn asset<S: Clone + Send + Sync + 'static>(kind: &'static str, text: &'static str) -> MethodRouter<S> {
    routing::get(move || async move { ([(header::CONTENT_TYPE, kind)], text) })
}

#[derive(Clone)]
struct ErasedHandler<S>(Arc<dyn Fn(Request, S) -> BoxFuture<'static, Response> + Send + Sync>);

impl<S> ErasedHandler<S> {
    fn new<T>(handler: impl Handler<T, S>) -> Self {
        Self(Arc::new(move |request, state| Box::pin(handler.clone().call(request, state))))
    }
}

impl<S: Clone + 'static> Handler<(), S> for ErasedHandler<S> {
    type Future = BoxFuture<'static, Response>;

    fn call(self, request: Request, state: S) -> Self::Future {
        (self.0)(request, state)
    }
}
