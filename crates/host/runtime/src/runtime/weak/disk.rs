//! The thread that writes and syncs the logs of all weak keyspaces.

use litemap::LiteMap;
use std::path::PathBuf;
use std::{fs, io, thread};
use synod_keyspaces::KeyspaceId;
use synod_replica::{DiskCommand, DiskReply};
use synod_storage::{FileDisk, sync_directory};
use tokio::sync::mpsc;

/// Reply to a disk command of a keyspace's log.
pub(crate) type Replied = (KeyspaceId, DiskReply);

/// A command for the thread.
enum Work {
    /// Hands over the files of a log.
    Open(KeyspaceId, FileDisk),
    /// Executes a disk command and sends the reply.
    Run(KeyspaceId, DiskCommand),
    /// Removes the log directory of a dropped keyspace.
    Remove(KeyspaceId, PathBuf),
}

/// Handle of the thread, which is started when it is first needed.
#[derive(Debug)]
pub(super) struct WeakDisk {
    replies: mpsc::UnboundedSender<Replied>,
    thread: Option<(mpsc::UnboundedSender<Work>, thread::JoinHandle<()>)>,
}

impl WeakDisk {
    /// Creates the handle, and the receiver for replies. Replies arrive in the order of each log's commands.
    pub(super) fn new() -> (WeakDisk, mpsc::UnboundedReceiver<Replied>) {
        let (replies, outgoing) = mpsc::unbounded_channel();
        (WeakDisk { replies, thread: None }, outgoing)
    }

    /// Hands over a log's files to the thread.
    pub(super) fn open(&mut self, space: KeyspaceId, disk: FileDisk) -> io::Result<()> {
        self.hand(Work::Open(space, disk))
    }

    /// Submits a disk command.
    pub(super) fn submit(&mut self, space: KeyspaceId, command: DiskCommand) -> io::Result<()> {
        self.hand(Work::Run(space, command))
    }

    /// Removes a log's directory.
    pub(super) fn remove(&mut self, space: KeyspaceId, directory: PathBuf) -> io::Result<()> {
        self.hand(Work::Remove(space, directory))
    }

    fn hand(&mut self, work: Work) -> io::Result<()> {
        let thread = match self.thread.take() {
            Some(thread) => thread,
            None => {
                let (work, incoming) = mpsc::unbounded_channel();
                let replies = self.replies.clone();
                let name = "synod-weak-disk".to_owned();
                (work, thread::Builder::new().name(name).spawn(move || serve(incoming, replies))?)
            }
        };
        let result = thread.0.send(work);
        self.thread = Some(thread);
        result.map_err(|_| {
            io::Error::other(
                "the thread that writes the logs of keyspaces has ended: see the earlier log messages",
            )
        })
    }
}

impl Drop for WeakDisk {
    /// Waits for the command in progress, so that nothing writes to the directory after its lock is released.
    fn drop(&mut self) {
        if let Some((work, thread)) = self.thread.take() {
            drop(work);
            let _ = thread.join();
        }
    }
}

fn serve(mut incoming: mpsc::UnboundedReceiver<Work>, replies: mpsc::UnboundedSender<Replied>) {
    let mut disks: LiteMap<KeyspaceId, FileDisk> = LiteMap::new();
    while let Some(work) = incoming.blocking_recv() {
        match work {
            Work::Open(space, disk) => drop(disks.insert(space, disk)),
            Work::Run(space, command) => {
                let Some(disk) = disks.get_mut(&space) else { continue };
                if replies.send((space, command.execute(disk))).is_err() {
                    return;
                }
            }
            Work::Remove(space, directory) => {
                disks.remove(&space);
                // If the removal fails, the next start repeats it.
                let _ = fs::remove_dir_all(&directory);
                let _ = directory.parent().map(sync_directory);
            }
        }
    }
}
