//! Provisioning through MinIO's admin API, which creates an access key with an inline policy.

use ::env::{Rng, store::StoreError};
use argon2::{Algorithm, Argon2, Params, Version};
use bytes::Bytes;
use chacha20poly1305::{
    ChaCha20Poly1305, KeyInit as _,
    aead::{Aead as _, Payload},
};
use data_encoding::{BASE32_NOPAD, HEXLOWER};
use hyper::Method;
use node_host::OsRandom;
use protocol::record::StorageCredential;
use serde_json::{Value, json};
use zeroize::Zeroizing;

use super::BucketAdmin;
use crate::client::location::invalid;

/// A path that only MinIO answers without a credential.
pub const HEALTH_PATH: &str = "/minio/health/live";
const ADD_KEY_PATH: &str = "/minio/admin/v3/add-service-account";
const DELETE_KEY_PATH: &str = "/minio/admin/v3/delete-service-account";
/// The number of the cipher suite Argon2id with ChaCha20-Poly1305.
const CIPHER_SUITE: u8 = 1;
/// The flag of the last fragment of a stream. A request is shorter than one fragment, which holds 16 KiB.
const LAST_FRAGMENT: u8 = 0x80;

/// Creates a key that belongs to the administrator, and may do only what the policy allows.
pub async fn create_key(
    admin: &BucketAdmin,
    credential: &StorageCredential,
    policy: &Value,
) -> Result<StorageCredential, StoreError> {
    let random = &OsRandom as &dyn Rng;
    // MinIO allows at most 20 and 40 characters.
    let access_key = format!("NUTHATCH{}", &BASE32_NOPAD.encode(&random.array::<10>())[..12]);
    let key = StorageCredential::new(access_key, HEXLOWER.encode(&random.array::<20>()));
    let request =
        json!({ "accessKey": key.access_key, "secretKey": key.secret_key, "name": "nuthatch", "policy": policy });
    let request = Zeroizing::new(request.to_string());
    let Some(body) = encrypt(&credential.secret_key, request.as_bytes(), random.array(), random.array()) else {
        return invalid("the request for a new key cannot be encrypted".into());
    };
    admin.send("the new access key", "s3", (Method::PUT, ADD_KEY_PATH), &[], body.into()).await?;
    Ok(key)
}

/// Deletes a key that `create_key` has made.
pub async fn delete_key(admin: &BucketAdmin, access_key: &str) -> Result<(), StoreError> {
    let path = format!("{DELETE_KEY_PATH}?accessKey={access_key}");
    admin.send("the deletion of the access key", "s3", (Method::DELETE, &path), &[], Bytes::new()).await.map(drop)
}

/// Encrypts a request under the caller's secret key, as the admin API requires: salt, suite, nonce, and one fragment.
fn encrypt(secret_key: &str, plaintext: &[u8], salt: [u8; 32], nonce: [u8; 8]) -> Option<Vec<u8>> {
    let mut key = Zeroizing::new([0; 32]);
    let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, Params::new(64 << 10, 1, 4, Some(32)).ok()?);
    argon2.hash_password_into(secret_key.as_bytes(), &salt, &mut *key).ok()?;
    let cipher = ChaCha20Poly1305::new_from_slice(&*key).ok()?;
    let seal = |number: u32, payload: Payload<'_, '_>| {
        let nonce: [u8; 12] = [&nonce[..], &number.to_le_bytes()].concat().try_into().ok()?;
        cipher.encrypt(&nonce.into(), payload).ok()
    };
    // Each fragment is bound to the tag of an empty message with the number 0.
    let aad = [vec![LAST_FRAGMENT], seal(0, Payload { msg: &[], aad: &[] })?].concat();
    Some([&salt[..], &[CIPHER_SUITE], &nonce, &seal(1, Payload { msg: plaintext, aad: &aad })?].concat())
}

/// Converts an error of the admin API, which is JSON, to S3's form. Anything else stays as it is.
pub fn error_as_xml(answer: &[u8]) -> Vec<u8> {
    let Ok(error) = serde_json::from_slice::<Value>(answer) else { return answer.to_vec() };
    let [code, message] = ["Code", "Message"].map(|key| error[key].as_str().unwrap_or_default());
    format!("<Code>{code}</Code><Message>{message}</Message>").into_bytes()
}
