//! Serves pages on loopback, behind one-time links.

use std::{net::Ipv4Addr, sync::Arc};

use actors_net::tasks::TaskGroup;
use axum::{Router, middleware};
use node_session::error::CliError;
use tokio::net::TcpListener;

use crate::{
    routes::common_routes,
    security::{self, LinkGate},
};

/// Listens on loopback, and returns the port that was chosen.
pub(super) async fn listen(port: u16) -> Result<(TcpListener, u16), CliError> {
    let refuse = |error: std::io::Error| {
        CliError::invalid(format!("cannot listen on 127.0.0.1:{port}: {error}"))
            .hint("Choose another port with --port, or leave it out to get a free one.")
    };
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.map_err(refuse)?;
    let port = listener.local_addr().map_err(refuse)?.port();
    Ok((listener, port))
}

/// Serves the pages below the secret prefix, and everything behind the security layer, until the group is dropped.
pub(super) fn serve(listener: TcpListener, gate: Arc<LinkGate>, pages: Router) -> TaskGroup {
    let base = &gate.site.base;
    let guard = middleware::from_fn_with_state(gate.clone(), security::guard);
    let application = common_routes(base).nest(base, pages).layer(guard);
    let tasks = TaskGroup::new();
    tasks.spawn(async move {
        // axum retries failed accepts, so this does not return.
        let _ = axum::serve(listener, application).await;
    });
    tasks
}
