//! Backups of this machine that the cluster does not list, as after a rebuild from the older of two disks.

use protocol::wire;

use crate::Client;

impl Client {
    /// Whether the orchestrators know of such backups that may be newer than every listed snapshot.
    #[env::boxed]
    pub async fn has_returned_backups(&self) -> bool {
        let listed = self.link.call(wire::ListClients { after: None }).await;
        listed.is_ok_and(|page| page.items.iter().any(|client| client.has_returned_backups))
    }
}
