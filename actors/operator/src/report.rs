//! Downloads the report about a period.

use protocol::{
    failure::Failure,
    limits,
    wire::{FleetReport, GetReport, ReportPeriod},
};

use crate::Operator;

impl Operator {
    /// The report about a period, with all its machines.
    #[env::boxed]
    pub async fn report(&self, period: ReportPeriod) -> Result<FleetReport, Failure> {
        let mut report = *self.call(GetReport { period, after: None }).await?;
        while let Some(call) = report.next_call() {
            report.append(*self.call(call).await?);
            if report.machines.items.len() > limits::LIST_ITEMS_MAX {
                return Err(Failure::invalid(format!("a report has more than {} machines", limits::LIST_ITEMS_MAX)));
            }
        }
        Ok(report)
    }
}
