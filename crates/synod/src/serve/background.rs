//! Output that never blocks its writer.
//!
//! A member is one thread. If it wrote to a pipe that nobody reads, it would stop as soon as the pipe is
//! full.

use std::io::{self, ErrorKind, Write};
use std::sync::mpsc::{self, SyncSender};
use std::thread;
use std::time::Duration;

/// Maximum number of writes that wait for the output. More are refused.
const WAITING_MAX: usize = 10_000;
/// Maximum time for which [`Background::finish`] waits.
const FINISH_TIME: Duration = Duration::from_secs(1);

enum Job {
    Write(Vec<u8>),
    Flush(SyncSender<()>),
}

/// A thread that writes to an output. It ignores errors, such as a closed pipe.
pub struct Background {
    jobs: SyncSender<Job>,
}

impl Background {
    pub fn start(mut output: impl Write + Send + 'static) -> Background {
        let (jobs, waiting) = mpsc::sync_channel(WAITING_MAX);
        thread::spawn(move || {
            for job in waiting {
                match job {
                    Job::Write(bytes) => {
                        let _ = output.write_all(&bytes);
                    }
                    Job::Flush(done) => {
                        let _ = output.flush();
                        let _ = done.send(());
                    }
                }
            }
        });
        Background { jobs }
    }

    /// Writes all bytes at once, later. Fails if too many writes are waiting.
    pub fn send(&self, bytes: Vec<u8>) -> io::Result<()> {
        let full = |_| io::Error::new(ErrorKind::WouldBlock, "nobody reads it");
        self.jobs.try_send(Job::Write(bytes)).map_err(full)
    }

    /// Waits until everything is written, at most for [`FINISH_TIME`].
    pub fn finish(&self) {
        let (done, written) = mpsc::sync_channel(1);
        if self.jobs.try_send(Job::Flush(done)).is_ok() {
            let _ = written.recv_timeout(FINISH_TIME);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::{Receiver, Sender};

    /// A pipe that is full until its other end is dropped.
    struct Full(Receiver<()>);

    impl Write for Full {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            let _ = self.0.recv();
            Err(ErrorKind::BrokenPipe.into())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_blocked_output_refuses_writes_and_does_not_block() {
        let (reader, pipe) = mpsc::channel();
        let output = Background::start(Full(pipe));
        let accepted = (0..2 * WAITING_MAX).take_while(|_| output.send(b"line\n".to_vec()).is_ok()).count();
        // The thread may have taken the first one.
        assert!((WAITING_MAX..WAITING_MAX + 2).contains(&accepted), "{accepted}");
        drop(reader);
    }

    struct Capture(Sender<Vec<u8>>);

    impl Write for Capture {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.send(bytes.to_vec()).map_err(|_| ErrorKind::BrokenPipe)?;
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn everything_is_written_at_the_end() {
        let (sender, receiver) = mpsc::channel();
        let output = Background::start(Capture(sender));
        for line in ["one", "two"] {
            output.send(line.into()).expect("there is room");
        }
        output.finish();
        assert_eq!(receiver.try_iter().collect::<Vec<_>>(), [b"one", b"two"]);
    }
}
