//! The file with the changes of a run, and its progress.
//!
//! A confirmed plan is kept in the user's state folder until it is complete. A repeated command continues it
//! instead of comparing again, which would bring back keys that clients have deleted on purpose since.
//!
//! The file has a frame with the [`State`], one for each step, and one with the [`Summary`]. A frame is a
//! length and a CRC-32 of four bytes each, and its content. The state is not synced, because steps can be
//! repeated.

use crate::common::failure::{Done, Failure};
use crate::common::state_folder;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use synod_protocols::Wire;
use synod_server::undo::{Found, Item};
use tempfile::NamedTempFile;

const FRAME_HEAD_BYTES: u64 = 8;
/// Position of the first step, which follows the five numbers of the state.
const FIRST_STEP: u64 = FRAME_HEAD_BYTES + 5 * 8;

pub struct Plan {
    pub summary: Summary,
    pub state: State,
    file: File,
    /// Text that identifies the command.
    name: String,
    is_kept: bool,
    /// Position after the step that was read last.
    next: u64,
}

#[derive(Serialize, Deserialize)]
pub struct Summary {
    /// Description of the source.
    pub source: String,
    /// Random id of the run.
    pub run: u64,
    /// The cluster's time before the first comparison, in milliseconds since 1970.
    pub compared_ms: u64,
    /// The version at that time, for a keyspace on the log.
    pub compared_version: Option<u64>,
    pub counts: Counts,
}

/// Number of keys for each result of their comparison.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Counts {
    pub create: u64,
    pub overwrite: u64,
    pub keep: u64,
    pub deleted_again: u64,
    pub unchanged: u64,
    pub ended: u64,
    pub queued: u64,
    pub other_kinds: u64,
}

pub struct State {
    /// Number and position of the next step.
    pub step: u64,
    position: u64,
    /// Position after the last step.
    end: u64,
    pub written: u64,
    pub skipped: u64,
}

impl Summary {
    pub fn changes(&self) -> u64 {
        self.counts.create + self.counts.overwrite
    }
}

impl Plan {
    /// Begins a plan in a file without a name, so that it leaves nothing behind unless it is kept.
    pub fn new(summary: Summary) -> Result<Plan, Failure> {
        let state = State { step: 0, position: FIRST_STEP, end: FIRST_STEP, written: 0, skipped: 0 };
        let file = tempfile::tempfile().map_err(|error| failed(None, &error))?;
        Ok(Plan { summary, state, file, name: String::new(), is_kept: false, next: 0 })
    }

    /// Opens the plan of an interrupted run of the same command, if there is one.
    pub fn resume(name: &str) -> Result<Option<Plan>, Failure> {
        let Some(path) = path_of(name).filter(|path| path.exists()) else { return Ok(None) };
        let file = File::options().read(true).write(true).open(&path);
        let file = file.map_err(|error| failed(Some(path.clone()), &error))?;
        if matches!(file.try_lock(), Err(fs::TryLockError::WouldBlock)) {
            return Err(Failure::No("The same command is still running. Wait for it, or stop it.".into()));
        }
        Plan::read(file, name).map(Some).map_err(|error| failed(Some(path), &error))
    }

    pub fn add_step(&mut self, changes: &[(Item, Found)]) -> Done {
        if !changes.is_empty() {
            self.state.end += self.write_frame(self.state.end, &changes.to_vec().to_bytes())?;
        }
        Ok(())
    }

    /// Ends the steps. `name` identifies the command.
    pub fn finish(self, name: String) -> Result<Plan, Failure> {
        self.write_frame(self.state.end, synod_api::to_json(&self.summary).to_string().as_bytes())?;
        self.write_state()?;
        Ok(Plan { name, ..self })
    }

    /// Copies the plan into the state folder, where only this user can read it.
    pub fn keep(&mut self) -> io::Result<()> {
        if self.is_kept {
            return Ok(());
        }
        let path = self.path().ok_or_else(|| io::Error::other("neither XDG_STATE_HOME nor HOME is set"))?;
        let folder = path.parent().expect("it is in the state folder");
        fs::create_dir_all(folder)?;
        let mut copy = NamedTempFile::new_in(folder)?;
        io::copy(&mut self.file, &mut copy)?;
        copy.as_file().sync_all()?;
        // Some file systems have no locks. Two runs of one plan do no harm, because steps can be repeated.
        let _ = copy.as_file().try_lock();
        self.file = copy.persist(&path)?;
        self.is_kept = true;
        File::open(folder)?.sync_all()
    }

    pub fn is_kept(&self) -> bool {
        self.is_kept
    }

    /// Returns the path at which the plan is kept.
    pub fn path(&self) -> Option<PathBuf> {
        path_of(&self.name)
    }

    /// Reads the first step that is not complete.
    pub fn next_step(&mut self) -> Result<Option<Vec<(Item, Found)>>, Failure> {
        if self.state.position == self.state.end {
            return Ok(None);
        }
        let frame = read_frame(&self.file, self.state.position).map_err(|error| self.failed(&error))?;
        self.next = self.state.position + FRAME_HEAD_BYTES + frame.len() as u64;
        Vec::from_bytes(frame.into()).map(Some).map_err(|error| self.failed(&io::Error::other(error)))
    }

    /// Records the result of that step.
    pub fn complete_step(&mut self, changes: u64, written: u64) -> Done {
        self.state.step += 1;
        self.state.position = self.next;
        self.state.written += written;
        self.state.skipped += changes.saturating_sub(written);
        self.write_state()
    }

    pub fn remove(self) -> Done {
        let path = self.path().filter(|path| self.is_kept && path.exists());
        path.map_or(Ok(()), fs::remove_file).map_err(|error| self.failed(&error))
    }

    fn read(file: File, name: &str) -> io::Result<Plan> {
        let numbers =
            Vec::from_iter(read_frame(&file, 0)?.as_chunks().0.iter().copied().map(u64::from_le_bytes));
        let [step, position, end, written, skipped] = numbers[..] else {
            return Err(ErrorKind::InvalidData.into());
        };
        let summary = serde_json::from_slice(&read_frame(&file, end)?)?;
        let state = State { step, position, end, written, skipped };
        Ok(Plan { summary, state, file, name: name.to_owned(), is_kept: true, next: 0 })
    }

    fn write_state(&self) -> Done {
        let State { step, position, end, written, skipped } = self.state;
        self.write_frame(0, [step, position, end, written, skipped].map(u64::to_le_bytes).as_flattened())
            .map(drop)
    }

    /// Returns the length of the frame.
    fn write_frame(&self, position: u64, content: &[u8]) -> Result<u64, Failure> {
        let head = [content.len() as u32, crc32fast::hash(content)].map(u32::to_le_bytes);
        let frame = [head.as_flattened(), content].concat();
        self.file.write_all_at(&frame, position).map_err(|error| self.failed(&error))?;
        Ok(frame.len() as u64)
    }

    fn failed(&self, error: &io::Error) -> Failure {
        failed(self.path().filter(|_| self.is_kept), error)
    }
}

fn read_frame(file: &File, position: u64) -> io::Result<Vec<u8>> {
    let mut head = [[0; 4]; 2];
    file.read_exact_at(head.as_flattened_mut(), position)?;
    let [length, checksum] = head.map(u32::from_le_bytes);
    let mut content = vec![0; u64::from(length).min(file.metadata()?.len()) as usize];
    file.read_exact_at(&mut content, position + FRAME_HEAD_BYTES)?;
    if crc32fast::hash(&content) == checksum { Ok(content) } else { Err(io::Error::other("it is damaged")) }
}

fn path_of(name: &str) -> Option<PathBuf> {
    let hash = u128::from_le_bytes(*Sha256::digest(name).first_chunk().expect("it has 32 bytes"));
    Some(state_folder::path()?.join(format!("undo/{hash:032x}.plan")))
}

/// Creates the failure of a kept plan, or else of the temporary file.
fn failed(path: Option<PathBuf>, error: &io::Error) -> Failure {
    Failure::Storage(match path {
        Some(path) => {
            format!("Cannot use the plan {} ({error}). Delete it to make a new one.", path.display())
        }
        None => format!("Cannot write the plan ({error}). Set TMPDIR to a directory with free space."),
    })
}
