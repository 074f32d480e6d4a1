//! `storage remove`.

use serde_json::json;

use super::{among, storages};
use crate::{
    cli::{args::StorageRemove, choose, session::OperatorSession},
    error::CliError,
    terminal::output::Output,
};

/// `storage remove`.
pub async fn remove(args: StorageRemove, output: Output) -> Result<(), CliError> {
    OperatorSession::with(&args.home, async |session| {
        let known = storages(session).await?;
        let storage = among(&known, &args.name)?;
        session.operator.check_storage_unused(storage).await?;
        let (name, place) = (&storage.name, format!("{}/{}/{}", storage.endpoint, storage.bucket, storage.prefix));
        let object = json!({ "acted": true, "name": name, "repository": storage.repository.to_string() });
        let mut would = vec![
            format!("stop using the storage {name:?}, so that its forgotten snapshots can no longer be undeleted"),
            format!("leave all objects at {place}"),
        ];
        would.extend((known.len() == 1).then(|| "leave the cluster without a storage for its ledger backups".to_owned()));
        if choose::decided(output, args.yes, &would, object.clone()) {
            session.operator.remove_storage(storage.clone()).await?;
            output.result(object, || {
                format!("Removed the storage {name:?}. Disable its credential, and delete {place} when you no longer want it.")
            });
        }
        Ok(())
    })
    .await
}
