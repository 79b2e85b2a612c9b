//! Sessions across several commands of a shell: the session token is kept in a file. A session with a plain
//! name has its file in the user's state directory.

use crate::common::failure::Failure;
use crate::common::state_folder;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use std::fs;
use std::io::{ErrorKind, Write};
use std::path::PathBuf;

/// Maximum size in bytes of a file with a token. A token has up to 16 KiB, and Base64 turns 3 bytes into 4
/// characters.
const FILE_BYTES_MAX: u64 = 24 << 10;
/// Minimum length of a token in bytes.
const TOKEN_BYTES_MIN: usize = 11;

/// Place where the session token is kept.
#[derive(Debug, PartialEq, Eq)]
pub enum Place {
    /// A file, which is read before the command and written after it.
    File(PathBuf),
    /// The command line. The next token is printed.
    Given,
}

/// Reads the session named on the command line. Returns its place and its token, or `None` for a new file.
pub fn open(text: &str) -> Result<(Place, Option<String>), Failure> {
    if is_token(text) {
        return Ok((Place::Given, Some(text.to_owned())));
    }
    let path = &file(text)?;
    let unusable = |why: &dyn std::fmt::Display| {
        Failure::Usage(format!("Cannot use the session file {}: {why}. Choose another one.", path.display()))
    };
    let token = match fs::metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => return Err(unusable(&error)),
        Ok(found) if !found.is_file() || found.len() > FILE_BYTES_MAX => {
            return Err(unusable(&"it is not a session token"));
        }
        Ok(_) => Some(synod_text_file::read(path).map_err(|error| unusable(&error))?),
    };
    let token = token.map(|text| text.trim().to_owned()).filter(|text| !text.is_empty());
    match token {
        Some(token) if !is_token(&token) => Err(unusable(&"it is not a session token, and was not changed")),
        token => Ok((Place::File(path.to_owned()), token)),
    }
}

/// Returns the file of a session, given its path or its name.
fn file(text: &str) -> Result<PathBuf, Failure> {
    if text.is_empty() || text.contains('/') {
        return Ok(text.into());
    }
    let directory = state_folder::path().ok_or_else(|| {
        Failure::Usage(format!("Cannot save the session {text}: set HOME, or name a file, such as ./{text}."))
    })?;
    Ok(directory.join("sessions").join(text))
}

/// Stores the next token of a session. If the command is killed meanwhile, the file keeps the previous token.
pub fn keep(place: &Place, token: &str) -> Result<(), Failure> {
    let Place::File(path) = place else {
        eprintln!("session: {token}");
        return Ok(());
    };
    let beside = {
        let mut name = path.file_name().unwrap_or_default().to_owned();
        name.push(format!(".{}", std::process::id()));
        path.with_file_name(name)
    };
    let directory = path.parent().filter(|directory| !directory.as_os_str().is_empty());
    let written = directory.map_or(Ok(()), fs::create_dir_all);
    let written = written
        .and_then(|()| fs::File::create(&beside))
        .and_then(|mut file| file.write_all(format!("{token}\n").as_bytes()))
        .and_then(|()| fs::rename(&beside, path));
    written.map_err(|error| {
        let _ = fs::remove_file(&beside);
        Failure::Usage(format!(
            "The request was carried out, but the session cannot be saved in {}: {error}.",
            path.display()
        ))
    })
}

/// True if the text has the form of a token. Only the members can tell whether it is valid.
fn is_token(text: &str) -> bool {
    let bytes = URL_SAFE_NO_PAD.decode(text).unwrap_or_default();
    // The first byte is the version of the format.
    bytes.len() >= TOKEN_BYTES_MIN && matches!(bytes[0], 1 | 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: &str = "AfbUiarzmtvgfwIBAQEBAQGxkY7scrJ8vQ";

    #[test]
    fn a_file_is_read_and_written_and_a_token_is_one() {
        let directory = std::env::temp_dir().join(format!("synod-session-{}", std::process::id()));
        fs::create_dir_all(&directory).expect("a folder");
        let path = directory.join("me");
        let name = path.to_str().expect("text");
        let (place, token) = open(name).expect("there is none yet");
        assert_eq!((&place, token), (&Place::File(path.clone()), None));
        keep(&place, TOKEN).expect("written");
        assert_eq!(open(name).expect("read").1.as_deref(), Some(TOKEN));
        fs::write(&path, "dear diary").expect("written");
        assert!(matches!(open(name), Err(Failure::Usage(why)) if why.contains("was not changed")));
        assert_eq!(fs::read_to_string(&path).expect("read"), "dear diary");
        assert!(open(directory.to_str().expect("text")).is_err(), "a folder is no file");
        assert_eq!(open(TOKEN).expect("a token"), (Place::Given, Some(TOKEN.to_owned())));
        assert_eq!(fs::read_dir(&directory).expect("there").count(), 1, "nothing is left behind");
        fs::remove_dir_all(&directory).expect("removed");
    }
}
