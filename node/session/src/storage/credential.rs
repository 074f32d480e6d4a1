//! Readers for the credential and CA files that the storage options name.

use std::path::Path;

use node_s3::client::{configure_roles, parse_certificates};
use protocol::record::StorageCredential;

use super::{args::CredentialArgs, aws};
use crate::{error::CliError, settings::load_bucket_roles, terminal::input};

/// The credential that the arguments name, or else the environment. For a role, it configures this process and
/// returns the placeholder.
pub fn read_credential(args: &CredentialArgs) -> Result<StorageCredential, CliError> {
    if let Some(file) = &args.role_config {
        configure_roles(file, load_bucket_roles(file)?);
        return Ok(StorageCredential::role());
    }
    let (Some(access), Some(secret)) = (&args.access_key_file, &args.secret_key_file) else {
        let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.trim().is_empty());
        return aws::find(args.credentials_file.as_deref(), args.profile.as_deref(), &variable)?.ok_or_else(|| {
            CliError::usage(
                "the credential is missing: give --access-key-file and --secret-key-file, --credentials-file, or \
                 --profile",
            )
            .hint("AWS_ACCESS_KEY_ID with AWS_SECRET_ACCESS_KEY, or AWS_PROFILE, also work.")
        });
    };
    let token = args.session_token_file.as_deref().map(input::read_secret).transpose()?;
    Ok(StorageCredential {
        access_key: input::read_secret(access)?.to_string(),
        secret_key: input::read_secret(secret)?.to_string(),
        session_token: token.map(|token| token.to_string()),
    })
}

/// The CA certificates in a file.
pub fn read_ca_certificates(path: &Path) -> Result<Vec<Vec<u8>>, CliError> {
    parse_certificates(&input::read_certificate_file(path)?)
        .map_err(|reason| CliError::invalid(format!("{} cannot be used: {reason}", path.display())))
}
