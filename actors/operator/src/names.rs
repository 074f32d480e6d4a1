//! Assigns names to domains, storages and clients.
//!
//! An orchestrator refuses a new domain or storage whose name it knows. All admins submit these to the same
//! orchestrator, so that one of two who choose a name at the same time is refused. Only a partition can
//! still make two with one name.

use protocol::{
    failure::{Code, Failure},
    ids::ClientId,
    record::{ClientName, Payload},
};

use super::Operator;

impl Operator {
    /// Submits records that claim a name to the first orchestrator of the roster that answers.
    pub(super) async fn submit_with_unique_name(&self, payloads: Vec<Payload>) -> Result<(), Failure> {
        let submit = self.sign_submission(payloads).await?;
        for node in self.locate_orchestrators(&self.keyset_record().await?).await? {
            match self.call_node(&node, submit.clone()).await {
                // One that lags may not know this admin yet.
                Err(failure) if matches!(failure.code, Code::Retry | Code::Denied) => {}
                done => return done,
            }
        }
        self.call(submit).await
    }

    /// Gives a client another name.
    #[env::boxed]
    pub async fn rename_client(&self, client: ClientId, name: &str) -> Result<(), Failure> {
        control::ledger::check_client_name(name)?;
        self.submit(vec![Payload::ClientName(ClientName { client, name: name.into(), more: Default::default() })]).await
    }
}
