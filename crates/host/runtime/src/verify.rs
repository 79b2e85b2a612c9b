//! Verification of a stopped member's files, except the state.

use crate::Error;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::fs;
use std::path::Path;
use synod_keyspaces::KeyspaceId;
use synod_keyspaces::weak::host::BegunKeyspaces;
use synod_keyspaces::weak::verify_log;
use synod_replica::frame::LogIdentity;
use synod_replica::identity::{Admission, Identity, IdentityError, LogState};
use synod_replica::survey::Survey;
use synod_replica::{Disk, LogProtocol, SegmentId, StartError};
use synod_storage::FileDisk;
use synod_storage::key::DirectoryKey;

/// Result of [`verify_logs`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VerifiedLogs {
    /// Number of checked files.
    pub files: u64,
    /// Size of these files, in bytes.
    pub bytes: u64,
    /// Descriptions of the damage. Each begins with a path relative to the data directory.
    pub problems: Vec<String>,
}

/// Checks the identity, the key, the log and the weak keyspaces of a stopped member, without any write. The
/// caller holds the directory's lock.
///
/// A write that a crash has interrupted is no problem. Without an intact identity, nothing else is checked.
///
/// # Errors
/// The directory has no readable file `IDENTITY`, or has another format or an unknown protocol.
pub fn verify_logs(data_dir: &Path) -> Result<VerifiedLogs, Error> {
    let unusable = |why| Error::Directory { path: data_dir.to_owned(), why };
    let text = fs::read(data_dir.join("IDENTITY"))
        .map_err(|error| unusable(format!("its file IDENTITY cannot be read: {error}")))?;
    let mut verified = VerifiedLogs::default();
    for name in ["IDENTITY", "KEY", "KEYSPACES"] {
        verified.count(fs::metadata(data_dir.join(name)).map(|file| file.len()));
    }
    match Identity::parse(&String::from_utf8_lossy(&text)) {
        Ok(identity) => {
            let name = &identity.charter.protocol;
            let protocol = LogProtocol::named(name)
                .ok_or_else(|| unusable(format!("its protocol {name:?} is unknown")))?;
            verified.check_key(data_dir, &identity);
            verified
                .check_log(data_dir, "log", |disk, oldest| damage_of_log(protocol, &identity, disk, oldest));
            verified.check_keyspaces(data_dir, &identity);
        }
        Err(IdentityError::Damaged) => verified.report("IDENTITY", "the file is damaged"),
        Err(IdentityError::Format(found)) => {
            return Err(unusable(format!("its format is `{found}`: use the version of Synod that wrote it")));
        }
    }
    Ok(verified)
}

impl VerifiedLogs {
    fn check_key(&mut self, data_dir: &Path, identity: &Identity) {
        let admitted = identity.record().map(|record| record.admission);
        match DirectoryKey::read(&data_dir.join("KEY")) {
            Ok(Some(key)) if admitted.is_none_or(|by| by == Admission::Key(key.public())) => {}
            Ok(Some(_)) => self.report("KEY", "the file is damaged, or belongs to another data directory"),
            Ok(None) => self.report("KEY", "the file is missing"),
            Err(error) => self.report("KEY", error),
        }
    }

    fn check_keyspaces(&mut self, data_dir: &Path, identity: &Identity) {
        let begun = match fs::read(data_dir.join("KEYSPACES")) {
            Ok(bytes) => BegunKeyspaces::parse(&bytes).ok_or_else(|| "the file is damaged".to_owned()),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(BegunKeyspaces::default()),
            Err(error) => Err(error.to_string()),
        };
        let begun = begun.inspect_err(|why| self.report("KEYSPACES", why)).unwrap_or_default();
        let mut spaces: BTreeSet<KeyspaceId> = begun.ids().collect();
        // Ignore errors: the listed keyspaces then report them.
        for entry in fs::read_dir(data_dir.join("keyspaces")).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            spaces.extend(name.parse().map(KeyspaceId));
            if name.ends_with(".damaged") {
                self.report(&format!("keyspaces/{name}"), "the repair of this log is not complete");
            }
        }
        if !spaces.is_empty() && !data_dir.join("KEYSPACES").exists() {
            self.report("KEYSPACES", "the file is missing");
        }
        for space in spaces {
            self.check_log(data_dir, &format!("keyspaces/{}", space.0), |disk, _| {
                let owner = (identity.charter.cluster, identity.member);
                verify_log(disk, owner, space, begun.contains(space)).map(Vec::from_iter)
            });
        }
    }

    /// Checks the log in the directory `name`. `damage` gets its files and its oldest segment.
    fn check_log(
        &mut self,
        data_dir: &Path,
        name: &str,
        damage: impl FnOnce(&mut FileDisk, SegmentId) -> Result<Vec<String>, StartError>,
    ) {
        let mut disk = FileDisk::open(data_dir.join(name));
        let found = disk.segments().map_err(StartError::Disk).and_then(|segments| {
            self.count(segments.iter().map(|(_, len)| *len));
            damage(&mut disk, segments.first().map_or(SegmentId(1), |(oldest, _)| *oldest))
        });
        for what in found.unwrap_or_else(|error| vec![error.to_string()]) {
            self.report(name, what);
        }
    }

    fn count(&mut self, lengths: impl IntoIterator<Item = u64>) {
        for len in lengths {
            self.files += 1;
            self.bytes += len;
        }
    }

    fn report(&mut self, name: &str, what: impl Display) {
        self.problems.push(format!("{name}: {what}"));
    }
}

fn damage_of_log(
    protocol: LogProtocol,
    identity: &Identity,
    disk: &mut FileDisk,
    oldest: SegmentId,
) -> Result<Vec<String>, StartError> {
    let log =
        LogIdentity { cluster: identity.charter.cluster, node: identity.member, protocol: protocol.name() };
    let Survey { damage, frames, .. } = Survey::of(protocol, disk, log, oldest)?;
    match identity.log {
        LogState::Refused => Err(StartError::Refused),
        LogState::Started if frames == 0 && damage.is_empty() => Err(StartError::Blank),
        _ => Ok(damage),
    }
}
