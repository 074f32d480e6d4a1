//! The machine's current name. Its profile has only the name under which it enrolled, and an admin can rename it.

use std::time::Duration;

use protocol::{replicated::Enrollment, wire};

use crate::Client;

/// A name is only displayed, so it must not delay work while the orchestrators are unreachable.
const NAME_TIMEOUT: Duration = Duration::from_secs(2);

impl Client {
    /// The enrollment with the name that the orchestrators have now, or with the enrolled one if none answers.
    #[env::boxed]
    pub async fn current_enrollment(&self) -> Enrollment {
        let listed = tokio::select! {
            biased;
            listed = Box::pin(self.link.call(wire::ListClients { after: None })) => listed.ok(),
            () = self.env.clock.sleep(NAME_TIMEOUT) => None,
        };
        let mut enrollment = self.enrollment.clone();
        let mut all = listed.into_iter().flat_map(|page| page.items);
        if let Some(own) = all.find(|status| status.enrollment.client == enrollment.client) {
            enrollment.name = own.enrollment.name;
        }
        enrollment
    }
}
