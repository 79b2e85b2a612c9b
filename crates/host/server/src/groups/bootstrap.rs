//! The start of a member of a further group.
//!
//! A suffix of the cluster's name marks such a group, because the name never changes, and all members must
//! agree on it. An option alone could be missing at one member, or at an earlier start.

use crate::config::Config;
use std::path::Path;
use synod_runtime::Error;
use synod_runtime::tls::read_secret;
use synod_service::member::groups::{self, GroupSecret};
use synod_storage::DirectoryError;

const NAME_SUFFIX: &str = ".additional-group";

/// Reason why the file with a group's secret cannot be used. It names the file, and never its content.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct SecretFileError(String);

/// Reads the secret of a further group from a file. White space at its ends is ignored.
///
/// # Errors
/// The file cannot be read, is too short, or is not text.
pub fn read_group_secret(path: &Path) -> Result<GroupSecret, SecretFileError> {
    let bytes = read_secret(path).map_err(|why| SecretFileError(why.to_string()))?;
    str::from_utf8(&bytes).ok().and_then(|text| GroupSecret::parse(text).ok()).ok_or_else(|| {
        SecretFileError(format!("{} is not text: use the output of `openssl rand -hex 32`", path.display()))
    })
}

/// Marks the cluster of a starting member as a further group if it has a secret, and returns its settings.
pub(crate) fn prepare(config: &mut Config) -> Result<groups::Config, Error> {
    let secret = config.group_secret_file.as_deref().map(read_group_secret).transpose();
    let secret = secret.map_err(|why| Error::Config(vec![format!("group-secret-file: {why}")]))?;
    if secret.is_some() && !config.cluster.ends_with(NAME_SUFFIX) {
        config.cluster.push_str(NAME_SUFFIX);
    }

    let is_further_group = config.cluster.ends_with(NAME_SUFFIX);
    if is_further_group {
        // The backups of the first group cover all others.
        config.backup_dir = None;
    }
    Ok(groups::Config {
        is_further_group,
        secret,
        users_bytes_max: config.request_size_max as usize,
        ..groups::Config::new(config.election_timeout)
    })
}

/// Names the option in the refusal of a directory that was bootstrapped with another setting of it.
pub(crate) fn explain(mut error: Error) -> Error {
    if let Error::Storage(DirectoryError::Foreign { what, .. }) = &mut error
        && what.matches(NAME_SUFFIX).count() == 1
    {
        what.push_str(" (the suffix comes from --group-secret-file)");
    }
    error
}
