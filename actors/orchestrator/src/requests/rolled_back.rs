//! The calls that an orchestrator refuses once it has found that it was rolled back.
//!
//! It still answers those of `status`, and takes the reports of machines.

use protocol::{failure::Failure, wire::Request};

use crate::{context::Context, rollback};

/// Fails if the answer would be out of date, or if the rebuild would lose the effect of the call.
pub async fn refuse(context: &Context, request: &Request) -> Result<(), Failure> {
    match request {
        Request::Configure(_)
        | Request::Watch(_)
        | Request::ListSnapshots(_)
        | Request::ReadReplica(_)
        | Request::FindClient(_)
        | Request::FindByToken(_)
        | Request::AdmitReader(_) => rollback::await_running_checks(context).await,
        Request::Redeem(_)
        | Request::Grant(_)
        | Request::MintPuts(_)
        | Request::Commit(_)
        | Request::Separate(_)
        | Request::ReplaceKeys(_)
        | Request::Rotate(_)
        | Request::PutShare(_)
        | Request::Submit(_)
        | Request::AmendPolicies(_)
        | Request::MarkSnapshots(_)
        | Request::OrderPrune(_)
        | Request::RunCopy(_) => {}
        _ => return Ok(()),
    }
    rollback::refuse_if_found(context)
}
