//! Serves a node's metrics over HTTP, for Prometheus, and its liveness and readiness, for supervisors and load balancers.
//!
//! Invariant: the page is rendered for one request at a time, and at most once per second. The probes never wait for it.

use std::{convert::Infallible, sync::Arc, time::Duration};

use ::env::{Env, run_blocking};
use actors_net::metrics::MetricsRegistry;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http_body_util::Full;
use hyper::{Request, Response, StatusCode, body::Incoming, header, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio::{net::TcpListener, sync::Mutex, time::timeout};

const CONNECTIONS_MAX: usize = 32;
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(15);
const RENDER_INTERVAL: Duration = Duration::from_secs(1);

/// Answers until it is dropped. `serves_storage` says whether the node has the built-in storage.
pub async fn serve(env: &Env, listener: &TcpListener, metrics: &MetricsRegistry, serves_storage: bool) {
    let last = Arc::new(Mutex::new(None::<(Duration, Bytes)>));
    let answer = async |request: Request<Incoming>| {
        match request.uri().path() {
            "/metrics" => {}
            "/healthz" => return Ok::<_, Infallible>(plain_response(StatusCode::OK, "ok")),
            "/readyz" => return Ok(readiness(metrics, serves_storage)),
            _ => return Ok(plain_response(StatusCode::NOT_FOUND, "not found: use /metrics, /healthz or /readyz")),
        }
        let mut last = last.lock().await;
        let metrics = metrics.clone();
        let (at, text) = match last.take().filter(|(at, _)| env.clock.monotonic() < *at + RENDER_INTERVAL) {
            Some(fresh) => fresh,
            None => {
                let text = run_blocking(&*env.blocking, move || metrics.render()).await;
                (env.clock.monotonic(), text.into())
            }
        };
        *last = Some((at, text.clone()));
        let mut response = Response::new(Full::new(text));
        response
            .headers_mut()
            .insert(header::CONTENT_TYPE, header::HeaderValue::from_static("text/plain; version=0.0.4"));
        Ok(response)
    };
    let accepted = stream::repeat(()).then(|()| listener.accept());
    let served = accepted.for_each_concurrent(CONNECTIONS_MAX, async |accepted| match accepted {
        Ok((stream, _)) => {
            let connection =
                http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service_fn(&answer));
            // The scraper notices a failure itself.
            let _ = timeout(CONNECTION_TIMEOUT, connection).await;
        }
        Err(_) => env.clock.sleep(RENDER_INTERVAL).await,
    });
    served.await;
}

/// Answers `/readyz`. A node with the built-in storage is ready whatever the state of its orchestrator, because it can
/// still serve a restore.
fn readiness(metrics: &MetricsRegistry, serves_storage: bool) -> Response<Full<Bytes>> {
    match metrics.readiness() {
        Ok(()) => plain_response(StatusCode::OK, "ready"),
        Err(why) if serves_storage => {
            plain_response(StatusCode::OK, &format!("the storage is ready, but the orchestrator is not: {why}"))
        }
        Err(why) => plain_response(StatusCode::SERVICE_UNAVAILABLE, &format!("the orchestrator is not ready: {why}")),
    }
}

fn plain_response(status: StatusCode, line: &str) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::from(format!("{line}\n")));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, header::HeaderValue::from_static("text/plain; charset=utf-8"));
    response
}
