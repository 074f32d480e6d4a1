//! `nuthatch enroll --web`: enrolls on a web page.

use node_session::{
    error::CliError,
    options::args::DataArgs,
    terminal::output::{self, CommandOutput},
};
use node_web::EnrollServer;

/// Serves the page until the user has finished.
pub async fn run(data: &DataArgs, output: CommandOutput) -> Result<(), CliError> {
    #[cfg(windows)]
    if data.data_dir.is_none() && !output.is_json() {
        return super::enroll_elevated::open(output).await;
    }
    super::enroll::refuse_second_client(data)?;
    let server = EnrollServer::start(data.path()?).await?;
    if output.is_json() {
        // `CommandOutput` would hold the object back until the command ends.
        output::print_line(&serde_json::json!({ "ok": true, "url": server.link() }).to_string());
    } else {
        output::print_line(&format!("Open {}", server.link()));
    }
    server.run().await
}
