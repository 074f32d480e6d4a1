//! The peers: each with its defaults, encryption on, and a repository on the disk or in S3.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use benches::{error::BenchError, node::write};
use serde_json::json;

use crate::{
    contender::Contender,
    measure,
    prune::{KEPT, MAX_UNUSED},
    remote::Remote,
    tree,
};

const PASSWORD: &str = "benchmark";

/// The command lines and environment of one peer.
pub struct Peer {
    program: &'static str,
    work: PathBuf,
    environment: Vec<(&'static str, String)>,
    words: Words,
    remote: Option<Remote>,
}

struct Words {
    backup: fn(&Peer, &Path, &str) -> Vec<String>,
    restore: fn(&Peer, &Path, &str, &Path) -> Vec<String>,
    forget_and_prune: Option<String>,
    /// Whether it restores directly into the target, without the source's path.
    direct: bool,
}

/// A restic repository, at its default compression.
pub fn restic(work: &Path, remote: Option<Remote>) -> Result<Peer, BenchError> {
    let repository = match &remote {
        Some(Remote { endpoint, bucket, prefix, .. }) => {
            format!("s3:{endpoint}/{bucket}/{}", prefix.trim_end_matches('/'))
        }
        None => text(&work.join("repository")),
    };
    let mut environment = vec![
        ("RESTIC_REPOSITORY", repository),
        ("RESTIC_PASSWORD", PASSWORD.into()),
        ("RESTIC_CACHE_DIR", text(&work.join("cache"))),
    ];
    if let Some(Remote { credential, .. }) = &remote {
        environment.push(("AWS_ACCESS_KEY_ID", credential.access_key.as_str().into()));
        environment.push(("AWS_SECRET_ACCESS_KEY", credential.secret_key.as_str().into()));
    }
    let words = Words {
        backup: |_, source, _| words(&["-q", "backup", &text(source)]),
        restore: |_, _, _, target| words(&["-q", "restore", "latest", "--target", &text(target)]),
        forget_and_prune: Some(format!("-q forget --keep-last {KEPT} --prune --max-unused {MAX_UNUSED}%")),
        direct: false,
    };
    let init = words_of("-q init");
    Peer { program: "restic", work: work.into(), environment, words, remote }.initialised(&init)
}

/// A rustic repository, at its default compression.
pub fn rustic(work: &Path) -> Result<Peer, BenchError> {
    let environment = vec![
        ("RUSTIC_REPOSITORY", text(&work.join("repository"))),
        ("RUSTIC_PASSWORD", PASSWORD.into()),
        ("RUSTIC_CACHE_DIR", text(&work.join("cache"))),
        ("RUSTIC_NO_PROGRESS", "true".into()),
    ];
    let words = Words {
        backup: |_, source, _| words(&["backup", &text(source)]),
        restore: |_, source, _, target| words(&["restore", &format!("latest:{}", source.display()), &text(target)]),
        forget_and_prune: None,
        direct: true,
    };
    let init = words_of("init");
    Peer { program: "rustic", work: work.into(), environment, words, remote: None }.initialised(&init)
}

/// A borg repository. Its default is a fast compression that stores a third more,
/// so it is asked for the one that the others use.
pub fn borg(work: &Path) -> Result<Peer, BenchError> {
    let environment = vec![
        ("BORG_REPO", text(&work.join("repository"))),
        ("BORG_PASSPHRASE", PASSWORD.into()),
        ("BORG_BASE_DIR", text(&work.join("base"))),
    ];
    let words = Words {
        backup: |_, source, label| words(&["create", "-C", "zstd,3", &format!("::{label}"), &text(source)]),
        restore: |_, _, label, _| words(&["extract", &format!("::{label}")]),
        forget_and_prune: None,
        direct: false,
    };
    let init = words_of("init -e repokey-blake2");
    Peer { program: "borg", work: work.into(), environment, words, remote: None }.initialised(&init)
}

/// A Vykar repository. Its default compression is LZ4, so like borg it is asked for the one that the others use.
pub fn vykar(work: &Path, remote: Option<Remote>) -> Result<Peer, BenchError> {
    let repository = match &remote {
        Some(Remote { endpoint, bucket, prefix, credential, .. }) => {
            let server = endpoint.replacen("https://", "s3://", 1).replacen("http://", "s3+http://", 1);
            json!({
                "url": format!("{server}/{bucket}/{}", prefix.trim_end_matches('/')),
                "access_key_id": credential.access_key.as_str(),
                "secret_access_key": credential.secret_key.as_str(),
                "allow_insecure_http": true,
            })
        }
        None => json!({ "url": text(&work.join("repository")) }),
    };
    // JSON is valid YAML.
    let config = json!({ "repositories": [repository], "compression": { "algorithm": "zstd", "zstd_level": 3 } });
    let environment = vec![
        ("VYKAR_CONFIG", text(&write(work, "vykar.yaml", &format!("{config:#}"))?)),
        ("VYKAR_PASSPHRASE", PASSWORD.into()),
        ("XDG_CACHE_HOME", text(&work.join("cache"))),
    ];
    let words = Words {
        backup: |_, source, _| words(&["backup", &text(source)]),
        restore: |_, _, _, target| words(&["restore", "latest", &text(target)]),
        forget_and_prune: None,
        direct: true,
    };
    let init = words_of("init");
    Peer { program: "vykar", work: work.into(), environment, words, remote }.initialised(&init)
}

/// A bupstash repository, at its default compression. Its send log lies in its cache, so no other repository shares it.
pub fn bupstash(work: &Path) -> Result<Peer, BenchError> {
    let key = text(&work.join("key"));
    let cache = work.join("cache");
    tree::make_directory(&cache)?;
    let environment = vec![
        ("BUPSTASH_REPOSITORY", text(&work.join("repository"))),
        ("BUPSTASH_KEY", key.clone()),
        ("BUPSTASH_SEND_LOG", text(&cache.join("send-log"))),
        ("BUPSTASH_QUERY_CACHE", text(&cache.join("queries"))),
    ];
    let new_key = words(&["new-key", "-o", &key]);
    let words = Words {
        backup: |_, source, label| words(&["put", "-q", &format!("label={label}"), &text(source)]),
        restore: |_, _, label, target| {
            words(&["restore", "-q", "--ownership", "--into", &text(target), &format!("label={label}")])
        },
        forget_and_prune: None,
        direct: true,
    };
    let peer = Peer { program: "bupstash", work: work.into(), environment, words, remote: None };
    // Its `init` refuses a directory that exists.
    measure::output(peer.command(&new_key))?;
    measure::output(peer.command(&words_of("init")))?;
    Ok(peer)
}

fn text(path: &Path) -> String {
    path.display().to_string()
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

fn words_of(line: &str) -> Vec<String> {
    line.split_whitespace().map(str::to_owned).collect()
}

impl Peer {
    fn initialised(self, init: &[String]) -> Result<Self, BenchError> {
        let repository = self.stored();
        fs::create_dir_all(&repository).map_err(|error| BenchError::about("make", &repository, &error))?;
        measure::run(self.command(init), &self.work.join("init.log"))?;
        Ok(self)
    }

    /// The directory of its cache.
    pub fn cache(&self) -> PathBuf {
        self.work.join("cache")
    }

    /// A command on its repository.
    pub fn command(&self, words: &[String]) -> Command {
        let mut command = Command::new(self.program);
        command.args(words).envs(self.environment.iter().map(|(name, value)| (name, value)));
        command
    }
}

impl Contender for Peer {
    fn backup(&self, source: &Path, label: &str) -> Command {
        self.command(&(self.words.backup)(self, source, label))
    }

    fn restore(&self, source: &Path, label: &str, target: &Path) -> Command {
        let mut command = self.command(&(self.words.restore)(self, source, label, target));
        // borg restores into its working directory.
        command.current_dir(target);
        command
    }

    fn forget_and_prune(&self) -> Vec<Command> {
        self.words.forget_and_prune.iter().map(|line| self.command(&words_of(line))).collect()
    }

    fn restored(&self, source: &Path, target: &Path) -> PathBuf {
        if self.words.direct { target.into() } else { target.join(source.strip_prefix("/").unwrap_or(source)) }
    }

    fn stored(&self) -> PathBuf {
        self.work.join("repository")
    }

    fn remote(&self) -> Option<&Remote> {
        self.remote.as_ref()
    }
}
