//! Asks a role's provider for one credential. `reqsign` speaks the protocols, through the I/O that this module lends it.
//!
//! Invariant: `reqsign` sees neither the environment nor `~/.aws`, and can send only to the configured server. It
//! therefore cannot fall back to another provider or to a default address.

use std::{path::PathBuf, process::Stdio, time::Duration};

use bytes::Bytes;
use hyper::{Request, Response};
use node_host::proxy::HttpProxy;
use protocol::{limits::SESSION_TOKEN_BYTES_MAX, record::StorageCredential, time::UnixMillis};
use reqsign_aws_core::{
    AssumeRoleWithWebIdentityCredentialProvider, Credential, ECSCredentialProvider, IMDSv2CredentialProvider,
    ProcessCredentialProvider,
};
use reqsign_core::{
    CommandExecute, CommandOutput, Context, Error, FileRead, HttpSend, ProvideCredential as _, time::Timestamp,
};
use tokio::io::{AsyncRead, AsyncReadExt as _};

use super::settings::{ProviderSettings, server_of};
use crate::client::{
    location::ca::parse_certificates,
    transport::{response::sanitize, route::HttpRoute},
};

/// The time that a provider has for one credential.
const FETCH_TIMEOUT: Duration = Duration::from_secs(20);
/// The longest answer of a provider. A credential has a few kilobytes.
const ANSWER_BYTES_MAX: usize = 64 << 10;
/// The name of the role's session in the cloud's audit log.
const SESSION_NAME: &str = "nuthatch";

/// Looks up an environment variable.
pub(super) type VariableLookup = fn(&str) -> Option<String>;

/// Returns a credential, and its expiry if it has one. The error is the cause, for a person.
pub(super) async fn fetch(
    provider: &ProviderSettings,
    variable: VariableLookup,
) -> Result<(StorageCredential, Option<UnixMillis>), String> {
    let answer = tokio::time::timeout(FETCH_TIMEOUT, Box::pin(ask(provider, variable))).await;
    let name = provider.endpoint().unwrap_or("its command");
    let answer = answer.map_err(|_| format!("{name} has not answered within {} s", FETCH_TIMEOUT.as_secs()))?;
    let given = answer.map_err(|error| describe(&error))?;
    let Some(given) = given.filter(|given| !given.access_key_id.is_empty() && !given.secret_access_key.is_empty())
    else {
        return Err(format!("{name} has returned no credential"));
    };

    let session_token = given.session_token.filter(|token| !token.is_empty());
    if session_token.as_ref().is_some_and(|token| token.len() > SESSION_TOKEN_BYTES_MAX) {
        return Err(format!("{name} has returned a session token of more than {SESSION_TOKEN_BYTES_MAX} bytes"));
    }
    let expires = given.expires_in.map(|time| UnixMillis(0).plus_secs(time.as_second().try_into().unwrap_or(0)));
    let credential =
        StorageCredential { access_key: given.access_key_id, secret_key: given.secret_access_key, session_token };
    Ok((credential, expires))
}

async fn ask(provider: &ProviderSettings, variable: VariableLookup) -> Result<Option<Credential>, Error> {
    let context = Context::new().with_file_read(ThisMachine);
    let required = |value: &Option<String>, key: &str, name: &str| {
        let value = value.clone().or_else(|| variable(name));
        value.ok_or_else(|| Error::config_invalid(format!("neither bucket_role.{key} nor {name} is set")))
    };
    match provider {
        ProviderSettings::WebIdentity { endpoint, role_arn, token_file, ca_file, .. } => {
            let role_arn = required(role_arn, "role_arn", "AWS_ROLE_ARN")?;
            let token_file = required(token_file, "token_file", "AWS_WEB_IDENTITY_TOKEN_FILE")?;
            let server = ProviderServer { endpoint: endpoint.clone(), ca_file: ca_file.clone(), may_use_proxy: true };
            let sts = AssumeRoleWithWebIdentityCredentialProvider::with_config(role_arn, token_file.into())
                .with_role_session_name(SESSION_NAME.into())
                .with_sts_endpoint(endpoint.as_str());
            sts.provide_credential(&context.with_http_send(server)).await
        }
        ProviderSettings::Container { endpoint, token_file } => {
            // ECS gives each task a path of its own.
            let task_path = variable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI").unwrap_or_default();
            let origin = server_of(endpoint).map_err(Error::config_invalid)?.origin;
            let has_path = endpoint.trim_end_matches('/').matches('/').count() > 2;
            let url = if has_path { endpoint.clone() } else { format!("{origin}{task_path}") };

            let mut agent = ECSCredentialProvider::new().with_endpoint(url);
            if let Some(file) = token_file.clone().or_else(|| variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")) {
                agent = agent.with_auth_token_file(file);
            } else if let Some(token) = variable("AWS_CONTAINER_AUTHORIZATION_TOKEN") {
                agent = agent.with_auth_token(token);
            }
            agent.provide_credential(&context.with_http_send(ProviderServer::of_machine(endpoint))).await
        }
        ProviderSettings::Instance { endpoint } => {
            let metadata = IMDSv2CredentialProvider::new().with_endpoint(endpoint.trim_end_matches('/'));
            metadata.provide_credential(&context.with_http_send(ProviderServer::of_machine(endpoint))).await
        }
        ProviderSettings::Process { command } => {
            let process = ProcessCredentialProvider::new().with_command(command.as_str());
            process.provide_credential(&context.with_command_execute(ThisMachine)).await
        }
    }
}

/// The words of this module if the failure was in its I/O, and otherwise those of `reqsign` with their cause.
fn describe(error: &Error) -> String {
    let cause = std::error::Error::source(error);
    sanitize(&match cause {
        Some(own) if own.is::<Error>() => own.to_string(),
        Some(cause) => format!("{error}: {cause}"),
        None => error.to_string(),
    })
}

/// The one server to which a provider may send.
#[derive(Debug)]
pub(super) struct ProviderServer {
    endpoint: String,
    ca_file: Option<PathBuf>,
    may_use_proxy: bool,
}

impl ProviderServer {
    /// A service that is part of this machine. A proxy would reach that of another machine, and see its credential.
    pub fn of_machine(endpoint: &str) -> Self {
        Self { endpoint: endpoint.into(), ca_file: None, may_use_proxy: false }
    }

    async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, String> {
        let mut server = server_of(&self.endpoint)?;
        let origin = server.origin.clone();
        let (head, body) = request.into_parts();
        let url = head.uri.to_string();
        if server_of(&url)?.origin != origin {
            return Err(format!("a request for a credential would have left {origin}"));
        }
        if let Some(file) = &self.ca_file {
            let unusable = |reason: String| format!("{} cannot be used: {reason}", file.display());
            let text = read_text(file.clone()).await.map_err(|error| unusable(error.to_string()))?;
            server.ca_certificates = parse_certificates(text.as_bytes()).map_err(unusable)?;
        }
        let proxy = if self.may_use_proxy { HttpProxy::for_origin(&origin) } else { HttpProxy::NONE };
        let proxy = if proxy.is_reachable().await { proxy } else { HttpProxy::NONE };
        let route = HttpRoute::by_name(&server, &proxy, 1).map_err(|error| error.to_string())?;

        let mut outgoing = route.http.request(head.method, url).body(body);
        for (name, value) in &head.headers {
            outgoing = outgoing.header(name.clone(), value.clone());
        }
        let unanswered = |error: reqx::Error| {
            let cause = std::iter::successors(std::error::Error::source(&error), |&cause| cause.source()).last();
            let cause = cause.map_or_else(|| format!("{:?}", error.code()), ToString::to_string);
            format!("no answer from {origin}: {cause}")
        };
        let answer = Box::pin(outgoing.send_response_stream()).await.map_err(unanswered)?;
        let status = answer.status();
        let mut response = Response::new(answer.into_bytes_limited(ANSWER_BYTES_MAX).await.map_err(unanswered)?);
        *response.status_mut() = status;
        Ok(response)
    }
}

impl HttpSend for ProviderServer {
    async fn http_send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, Error> {
        Box::pin(self.send(request)).await.map_err(Error::unexpected)
    }
}

/// The files and programs of this machine.
#[derive(Debug)]
struct ThisMachine;

impl FileRead for ThisMachine {
    async fn file_read(&self, path: &str) -> Result<Vec<u8>, Error> {
        let text = read_text(path.into()).await;
        text.map(String::into_bytes).map_err(|error| Error::unexpected(format!("cannot read {path}: {error}")))
    }
}

impl CommandExecute for ThisMachine {
    async fn command_execute<'a>(&'a self, program: &'a str, args: &'a [&'a str]) -> Result<CommandOutput, Error> {
        let cannot_run = |error: std::io::Error| Error::unexpected(format!("cannot run {program}: {error}"));
        let mut command = tokio::process::Command::new(program);
        command.args(args).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().map_err(cannot_run)?;
        let (stdout, stderr) = tokio::join!(read_pipe(child.stdout.take()), read_pipe(child.stderr.take()));
        let status = child.wait().await.map_err(cannot_run)?;
        if status.success() {
            check_expiration(&stdout)?;
            return Ok(CommandOutput { status: 0, stdout, stderr });
        }
        let complaint = String::from_utf8_lossy(&stderr);
        let last_line = complaint.trim().lines().next_back().unwrap_or("it printed no error");
        Err(Error::unexpected(format!("{program} has failed ({status}): {last_line}")))
    }
}

/// `reqsign` would take an expiry that it cannot parse for none, and tickets would then outlive the credential.
fn check_expiration(output: &[u8]) -> Result<(), Error> {
    let answer: serde_json::Value = serde_json::from_slice(output).unwrap_or_default();
    match answer["Expiration"].as_str() {
        Some(text) if text.parse::<Timestamp>().is_err() => {
            Err(Error::unexpected(format!("its Expiration {text:?} is not a time such as 2030-01-01T12:00:00Z")))
        }
        _ => Ok(()),
    }
}

/// Reads a file on another thread, so that a hung mount cannot outlast `FETCH_TIMEOUT` unreported.
async fn read_text(path: PathBuf) -> std::io::Result<String> {
    #[allow(clippy::disallowed_methods, reason = "a role's renewal has a runtime of its own, and is not simulated")]
    tokio::task::spawn_blocking(move || std::fs::read_to_string(path)).await?
}

/// Reads the start of a program's output, and closes the pipe. Output that breaks off fails to parse later.
async fn read_pipe(pipe: Option<impl AsyncRead + Unpin>) -> Vec<u8> {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        let _ = pipe.take(ANSWER_BYTES_MAX as u64).read_to_end(&mut bytes).await;
    }
    bytes
}
