//! Serves a node's metrics over HTTP, for Prometheus.
//!
//! Invariant: the page is rendered for one request at a time, and at most once per second.

use std::{convert::Infallible, sync::Arc, time::Duration};

use ::env::{Env, run_blocking};
use actors_net::metrics::Metrics;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http_body_util::Full;
use hyper::{Request, Response, StatusCode, body::Incoming, header, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio::{net::TcpListener, sync::Mutex, time::timeout};

const CONNECTIONS_MAX: usize = 32;
const TIMEOUT: Duration = Duration::from_secs(15);
const FRESH: Duration = Duration::from_secs(1);

/// Answers until it is dropped.
pub async fn serve(env: &Env, listener: &TcpListener, metrics: &Metrics) {
    let last = Arc::new(Mutex::new(None::<(Duration, Bytes)>));
    let answer = async |request: Request<Incoming>| {
        let mut response = Response::new(Full::<Bytes>::default());
        if request.uri().path() != "/metrics" {
            *response.status_mut() = StatusCode::NOT_FOUND;
            return Ok::<_, Infallible>(response);
        }
        let mut last = last.lock().await;
        let metrics = metrics.clone();
        let (at, text) = match last.take().filter(|(at, _)| env.clock.monotonic() < *at + FRESH) {
            Some(fresh) => fresh,
            None => {
                let text = run_blocking(&*env.blocking, move || metrics.text()).await;
                (env.clock.monotonic(), text.into())
            }
        };
        *last = Some((at, text.clone()));
        *response.body_mut() = text.into();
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
            let _ = timeout(TIMEOUT, connection).await;
        }
        Err(_) => env.clock.sleep(FRESH).await,
    });
    served.await;
}
