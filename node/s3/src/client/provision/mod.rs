//! Provisioning of a bucket and a restricted key with an administrator's credential, which is not kept.
//!
//! Invariant: no setting of a bucket is changed unless this call has created the bucket. A call that fails deletes
//! the key that it has created.

mod delays;
mod iam;
mod minio;
pub mod policy;

use ::env::store::StoreError;
use bytes::Bytes;
use hyper::Method;
use protocol::{
    limits::STORE_ERROR_BYTES_MAX,
    record::{Storage, StorageCredential},
};

use self::{iam::IamUser, policy::user_policy};
use super::{
    S3Storages,
    built_in::RETENTION_DAYS,
    location::{invalid, region},
    locks::retention::DefaultRetention,
    stores::object_store::S3ObjectStore,
    transport::{
        body::read_error_body,
        response::{failure_in, xml_element},
    },
    versioning::lifecycle::LifecycleRules,
};

const XMLNS: &str = r#"xmlns="http://s3.amazonaws.com/doc/2006-03-01/""#;

/// Receives a sentence for each thing that is created or waited for.
pub type ReportNote<'a> = &'a (dyn Fn(&str) + Sync);

/// A key that provisioning has created, with the means to delete it again.
pub struct NewKey {
    /// The key.
    pub credential: StorageCredential,
    owner: KeyOwner,
}

enum KeyOwner {
    MinioAdministrator(BucketAdmin),
    IamUser(IamUser),
}

impl KeyOwner {
    /// Deletes a key, and the user that was created for it. Returns a sentence that says what has happened.
    async fn delete(&self, access_key: Option<&str>) -> String {
        let (what, deleted) = match self {
            Self::MinioAdministrator(admin) => {
                let access_key = access_key.unwrap_or_default();
                (format!("access key {access_key}"), minio::delete_key(admin, access_key).await)
            }
            Self::IamUser(user) => (format!("IAM user {}", user.name), user.delete(access_key).await),
        };
        match deleted {
            Ok(()) => format!("Deleted the {what} again, because nothing uses it."),
            Err(error) => format!("Warning: Delete the unused {what} yourself, because {error}."),
        }
    }
}

impl NewKey {
    /// Deletes the key, and returns a sentence that says whether that has worked.
    #[env::boxed]
    pub async fn delete(&self) -> String {
        self.owner.delete(Some(&self.credential.access_key)).await
    }
}

/// The API that creates keys.
enum KeyApi {
    Minio,
    /// With its endpoint.
    Iam(String),
}

/// See `S3Storages::provision`.
#[env::boxed]
pub async fn run(
    storages: &S3Storages,
    storage: &Storage,
    credential: &StorageCredential,
    with_key: bool,
    report: ReportNote<'_>,
) -> Result<Option<NewKey>, StoreError> {
    let admin = BucketAdmin { store: storages.s3_store(storage, credential)?.with_retries() };
    let (bucket_exists, is_minio) = admin.find_bucket().await?;
    let api = if is_minio { Some(KeyApi::Minio) } else { iam::endpoint_for(storage).map(KeyApi::Iam) };
    if with_key && api.is_none() {
        return invalid(
            "keys can be created only on MinIO and AWS. Create a key with the provider's tools, and give it beside the \
             administrator's. `nuthatch storage policy` prints the rights that it needs"
                .into(),
        );
    }
    if bucket_exists {
        report(&format!("The bucket {} exists already, so its settings were left as they are.", storage.bucket));
    } else {
        report(&admin.create_bucket(storage).await?);
    }
    // A key that was made elsewhere may not be allowed to read the rules.
    if bucket_exists
        && !with_key
        && let Ok(Some(rules)) = LifecycleRules::read(&admin.store).await
        && let Some(rule) = rules.describe_short_undo()
    {
        report(&format!("{rule} Keep them for at least 14 days."));
    }
    // The long wait comes before the key, so that an interruption leaves none. An existing bucket may be the one that
    // an interrupted call has created.
    delays::await_versioning(storages, storage, credential, report).await?;

    // MinIO knows only the standard partition, whatever its region is called.
    let partition = region::AwsPartition::of(if is_minio { region::DEFAULT } else { &storage.region });
    // The key of a locked bucket is ready for the renewal of its locks.
    let lock_days = if bucket_exists && with_key {
        DefaultRetention::read(&admin.store).await.ok().map(|rule| rule.days)
    } else {
        None
    };
    let policy = user_policy(partition.name, &storage.bucket, &storage.prefix, lock_days);
    let (key, owner_name) = match api {
        Some(KeyApi::Minio) if with_key => {
            let credential = minio::create_key(&admin, credential, &policy).await?;
            (NewKey { credential, owner: KeyOwner::MinioAdministrator(admin) }, "the administrator".into())
        }
        Some(KeyApi::Iam(endpoint)) if with_key => {
            let user = IamUser::create(storages, (&endpoint, storage), credential).await?;
            let created = user.create_key(&policy).await;
            let owner_name = format!("the new IAM user {}", user.name);
            let owner = KeyOwner::IamUser(user);
            if created.is_err() {
                report(&owner.delete(None).await);
            }
            (NewKey { credential: created?, owner }, owner_name)
        }
        _ => return Ok(None),
    };
    let access_key = &key.credential.access_key;
    report(&format!("Created the access key {access_key} of {owner_name}, limited to this repository."));

    if let Err(error) = delays::await_key(storages, storage, &key.credential, report).await {
        report(&key.delete().await);
        return Err(error);
    }
    Ok(Some(key))
}

/// Whether an administrator's credential could create a key at this storage's server.
pub async fn can_create_keys(store: S3ObjectStore, storage: &Storage) -> bool {
    let server = BucketAdmin { store };
    iam::endpoint_for(storage).is_some() || server.find_bucket().await.is_ok_and(|(_, is_minio)| is_minio)
}

/// A server, with the administrator's credential.
struct BucketAdmin {
    store: S3ObjectStore,
}

impl BucketAdmin {
    /// Whether the bucket exists, and whether the server is MinIO.
    async fn find_bucket(&self) -> Result<(bool, bool), StoreError> {
        const WHAT: &str = "the bucket";
        let query = [("list-type", "2"), ("max-keys", "1")];
        let response = self.store.request(WHAT, Method::GET, "", &query, STORE_ERROR_BYTES_MAX as u64).await?;
        let status = response.status().as_u16();
        let headers = response.headers().clone();
        let body = read_error_body(&self.store.connection, WHAT, response).await;
        let exists = match (status, xml_element(&String::from_utf8_lossy(&body), "Code").as_deref()) {
            (200, _) => true,
            (404, Some("NoSuchBucket")) => false,
            _ => return Err(failure_in(WHAT, status, &body)),
        };
        if headers.get("server").is_some_and(|server| server == "MinIO") {
            return Ok((exists, true));
        }
        // A reverse proxy may have replaced the `server` header.
        let health = self.store.connection.send(WHAT, Method::GET, minio::HEALTH_PATH, &[], None, 0).await;
        let is_minio = health.is_ok_and(|response| response.status() == 200);
        Ok((exists, is_minio))
    }

    /// Creates the bucket with versioning and a lifecycle rule for old versions. Returns the note for the user, which
    /// reports a setting that failed.
    async fn create_bucket(&self, storage: &Storage) -> Result<String, StoreError> {
        let location = match &*storage.region {
            region::DEFAULT => String::new(),
            region => format!(
                "<CreateBucketConfiguration \
                 {XMLNS}><LocationConstraint>{region}</LocationConstraint></CreateBucketConfiguration>"
            ),
        };
        self.put_setting("the new bucket", "", location).await?;
        let versioning = format!("<VersioningConfiguration {XMLNS}><Status>Enabled</Status></VersioningConfiguration>");
        let lifecycle = format!(
            "<LifecycleConfiguration {XMLNS}><Rule><ID>nuthatch-expire-deleted</ID><Filter><Prefix></Prefix></Filter>\
             <Status>Enabled</Status><Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>\
             <NoncurrentVersionExpiration><NoncurrentDays>{RETENTION_DAYS}</NoncurrentDays></NoncurrentVersionExpiration>\
             </Rule></LifecycleConfiguration>"
        );
        let outcome = match self.put_setting("versioning", "?versioning", versioning).await {
            Err(error) => format!("Versioning could not be turned on: {error}."),
            Ok(()) => match self.put_setting("the lifecycle rule", "?lifecycle", lifecycle).await {
                Ok(()) => format!("It is versioned, and keeps deleted objects for {RETENTION_DAYS} days."),
                Err(error) => format!("It is versioned, but frees no space until you add a lifecycle rule: {error}."),
            },
        };
        Ok(format!("Created the bucket {}. {outcome}", storage.bucket))
    }

    async fn put_setting(&self, what: &str, query: &str, document: String) -> Result<(), StoreError> {
        let bucket = self.store.connection.location.request_path("");
        let bucket = bucket.strip_suffix('/').filter(|path| !path.is_empty()).unwrap_or("/");
        let answer = self.store.put_document(what, &format!("{bucket}{query}"), document).await?;
        success_body(what, answer).map(drop)
    }

    /// Signs and sends a request with a body. Returns the body of a successful answer.
    async fn send(
        &self,
        what: &str,
        service: &str,
        request: (Method, &str),
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> Result<String, StoreError> {
        success_body(what, self.store.send_signed(what, service, request, headers, body).await?)
    }
}

/// The body of an answer, if it is a success.
fn success_body(what: &str, (status, body): (u16, Bytes)) -> Result<String, StoreError> {
    if (200..300).contains(&status) {
        Ok(String::from_utf8_lossy(&body).into_owned())
    } else {
        Err(failure_in(what, status, &minio::error_as_xml(&body)))
    }
}
