//! `release sign`, which signs the executables and packages of one version.

use std::{
    fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use node_host::text;
use node_session::{
    command,
    error::CliError,
    home::{EncryptedKeyFile, KeyKind},
    terminal::{input, json_help, output::CommandOutput},
};
use protocol::{
    ids::Hash,
    release::{InstallForm, Release, ReleaseFile},
};
use schemars::JsonSchema;
use semver::Version;
use serde::Serialize;

use super::KEY_NAME;

/// Sign the executables and packages of one version.
///
/// The files must have the names that deploy/release gives them, such as nuthatch-1.2.0-linux-x86_64 and
/// nuthatch_1.2.0_arm64.deb. The signature is written to the same directory. Sign on the build machine, and then copy
/// the directory to a web server. The server need not be trusted, because clients verify the signature. This command
/// does not need a cluster.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<ReleaseSignReport>("\
Example:
  nuthatch release sign 1.2.0 dist --key release-key.json"))]
pub struct ReleaseSignArgs {
    /// The version to sign.
    #[arg(id = "of", value_name = "VERSION")]
    version: Version,
    /// The directory that contains the files.
    dir: PathBuf,
    /// The release key file.
    #[arg(long, value_name = "FILE")]
    key: PathBuf,
    /// Read the key's passphrase from the first line of this file, instead of prompting for it.
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
}

#[derive(Serialize, JsonSchema)]
struct ReleaseSignReport {
    version: String,
    key: String,
    /// The path of the signature file.
    release: String,
    files: Vec<String>,
}

pub fn run(args: &ReleaseSignArgs, output: CommandOutput) -> Result<(), CliError> {
    let version = args.version.to_string();
    let files = hash_release_files(&args.dir, &version)?;
    let encrypted: EncryptedKeyFile = serde_json::from_str(&input::read_file(&args.key)?).map_err(|_| {
        CliError::invalid(format!("{} is not a release key file", text::safe_path(&args.key)))
            .hint(format!("Create one with {}.", command!("nuthatch release key")))
    })?;
    let key = encrypted.decrypt(KeyKind::Release, &input::passphrase(args.passphrase_file.as_deref(), KEY_NAME)?)?;
    let path = args.dir.join(Release::file_name(&version));
    let names = Vec::from_iter(files.iter().map(|file| file.name.clone()));
    let checksum_lines: String = files.iter().map(|file| format!("{}  {}\n", file.hash, file.name)).collect();
    let bytes = Release { version: version.clone(), files, more: Default::default() }.sign(&key);
    // The signature is replaced atomically, because clients may be downloading the previous one.
    let write = || {
        let mut temporary = tempfile::NamedTempFile::new_in(&args.dir)?;
        temporary.write_all(&bytes)?;
        node_host::os::make_readable(temporary.as_file())?;
        temporary.as_file().sync_all()?;
        io::Result::Ok(temporary.persist(&path)?)
    };
    write().map_err(|error| CliError::file("write", &path, &error))?;
    let release = path.to_string_lossy().into_owned();
    output.result(
        ReleaseSignReport { version: version.clone(), key: key.public().to_string(), release, files: names },
        || {
            format!(
                "{checksum_lines}Signed these files. Next, copy the directory to a web server and run:\n\
             nuthatch policy set cluster upgrade_from=URL 'upgrade={version} 10%'"
            )
        },
    );
    Ok(())
}

/// Lists and hashes the files of a version in a directory.
fn hash_release_files(dir: &Path, version: &str) -> Result<Vec<ReleaseFile>, CliError> {
    let mut files = Vec::new();
    let unreadable = |error| CliError::file("read", dir, &error);
    for entry in fs::read_dir(dir).map_err(unreadable)? {
        let name = entry.map_err(unreadable)?.file_name().into_string().ok();
        let Some(name) = name.filter(|name| InstallForm::of(name, version).is_some()) else { continue };
        let path = dir.join(&name);
        let mut hasher = blake3::Hasher::new();
        let read = fs::File::options().read(true).open(&path).and_then(|file| hasher.update_reader(file).map(drop));
        read.map_err(|error| CliError::file("read", &path, &error))?;
        files.push(ReleaseFile { name, len: hasher.count(), hash: Hash(*hasher.finalize().as_bytes()) });
    }
    if files.is_empty() {
        let [program, package] =
            [InstallForm::Program.file_name(version, "x86_64"), InstallForm::Package.file_name(version, "amd64")];
        return Err(CliError::not_found(format!("{} contains no files of version {version}", text::safe_path(dir)))
            .hint(format!("Expected names such as {program} or {package}.")));
    }
    files.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(files)
}
