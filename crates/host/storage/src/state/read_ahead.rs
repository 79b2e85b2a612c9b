//! Reads a view before the member does, so that the member finds it in the page cache.
//!
//! The member reads each part of a snapshot in its event loop. If it waits for the disk there, its clients
//! and peers wait too.

use bytes::Bytes;
use std::ops::ControlFlow;
use std::sync::mpsc;
use std::thread;
use synod_replica::map::VisitWrite;

/// Number of bytes that the thread reads beyond what the member has read. They last for half a second at
/// 130 MB a second.
const LEAD_BYTES: u64 = 64 << 20;

/// Handle of the thread. Dropping it waits for the thread's current read.
pub(super) struct ReadAhead(Option<(mpsc::Sender<usize>, thread::JoinHandle<()>)>);

impl ReadAhead {
    /// Runs `scan` on a new thread, and discards its pairs. Without a thread, nothing is read ahead.
    pub(super) fn start(scan: impl FnOnce(VisitWrite<'_>) + Send + 'static) -> ReadAhead {
        let (advance, advanced) = mpsc::channel();
        let run = move || scan(&mut paced(&advanced, LEAD_BYTES));
        let thread = thread::Builder::new().name("synod-read-ahead".to_owned()).spawn(run);
        ReadAhead(thread.ok().map(|thread| (advance, thread)))
    }

    /// Records that the member has read this many more bytes of keys and values.
    pub(super) fn advance(&self, bytes: usize) {
        if let Some((advance, _)) = &self.0 {
            // Ignore errors: the thread has read everything.
            let _ = advance.send(bytes);
        }
    }
}

impl Drop for ReadAhead {
    fn drop(&mut self) {
        if let Some((advance, thread)) = self.0.take() {
            drop(advance);
            let _ = thread.join();
        }
    }
}

/// Returns a visitor that waits while it is more than `lead` bytes ahead. It ends the scan when the channel
/// is closed.
fn paced(
    advanced: &mpsc::Receiver<usize>,
    lead: u64,
) -> impl FnMut(&Bytes, Option<&Bytes>) -> ControlFlow<()> {
    let mut read = 0;
    let mut limit = lead;
    move |key, value| {
        read += (key.len() + value.map_or(0, Bytes::len)) as u64;
        loop {
            match advanced.try_recv() {
                Ok(bytes) => limit += bytes as u64,
                Err(mpsc::TryRecvError::Disconnected) => return ControlFlow::Break(()),
                Err(mpsc::TryRecvError::Empty) if read <= limit => return ControlFlow::Continue(()),
                Err(mpsc::TryRecvError::Empty) => limit += advanced.recv().unwrap_or(0) as u64,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_thread_keeps_its_lead_and_ends_with_the_view() {
        let value = Bytes::from(vec![0; LEAD_BYTES as usize / 4]);
        let (tell, told) = mpsc::channel();
        let ahead = ReadAhead::start(move |visit| {
            while visit(&Bytes::new(), Some(&value)).is_continue() {
                tell.send(()).expect("the test waits");
            }
        });
        assert_eq!(told.iter().take(4).count(), 4);
        ahead.advance(LEAD_BYTES as usize / 2);
        assert_eq!(told.iter().take(2).count(), 2);
        drop(ahead);
        assert_eq!(told.iter().count(), 0, "it has read no further");
    }
}
