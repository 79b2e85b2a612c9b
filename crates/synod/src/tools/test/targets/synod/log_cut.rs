//! Damage to the end of a member's log.

use std::path::{Path, PathBuf};
use std::{fs, io};
use synod_protocols::rng::Rng;
use synod_replica::frame::{SEGMENT_HEADER_BYTES, peek_frame_header};

/// A way in which a log loses its end.
#[derive(Clone, Copy, Debug)]
pub enum Cut {
    /// Up to 4,096 bytes become zeros. Only peers can detect that.
    Overwrite,
    /// The file loses up to 4,096 bytes of its frames.
    Truncate,
    /// The last segment is deleted.
    Delete,
}

impl Cut {
    pub const ALL: [Cut; 3] = [Cut::Overwrite, Cut::Truncate, Cut::Delete];
}

/// # Errors
/// A segment cannot be read or written.
pub fn cut_log(log: &Path, cut: Cut, rng: &mut Rng) -> io::Result<()> {
    let mut segments: Vec<PathBuf> =
        fs::read_dir(log)?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
    segments.retain(|path| path.extension().is_some_and(|extension| extension == "log"));
    segments.sort();
    for segment in segments.iter().rev() {
        let mut bytes = fs::read(segment)?;
        // The next segment is prepared in advance, and has no header yet.
        if bytes.first().is_some_and(|byte| *byte != 0) {
            let end = end_of_frames(&bytes);
            let from = end.saturating_sub(rng.between(1, 4096) as usize);
            match cut {
                Cut::Overwrite => bytes[from..end].fill(0),
                Cut::Truncate => bytes.truncate(from),
                Cut::Delete => return fs::remove_file(segment),
            }
            return fs::write(segment, bytes);
        }
    }
    Ok(())
}

/// Returns the end of a segment's frames. A reused file has older ones after them.
fn end_of_frames(segment: &[u8]) -> usize {
    let mut end = SEGMENT_HEADER_BYTES;
    let mut sequence = 0;
    while let Some(rest) = segment.get(end..)
        && let Some(header) = peek_frame_header(rest).ok().filter(|header| header.sequence > sequence)
    {
        (end, sequence) = (end + header.frame_len(), header.sequence);
    }
    end.min(segment.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_protocols::NodeId;
    use synod_replica::frame::{FRAME_HEADER_BYTES, FrameKind, Place, seal_frame};
    use synod_replica::{ClusterId, SegmentId};

    #[test]
    fn a_cut_changes_the_newest_frames_and_not_a_prepared_segment() {
        const FRAME_BYTES: usize = 8192;
        let place =
            Place { cluster: ClusterId(1), node: NodeId(1), salt: 1, segment: SegmentId(1), offset: 0 };
        let mut segment = vec![1; SEGMENT_HEADER_BYTES];
        // The last frame is from an earlier use of the file.
        for sequence in [8, 9, 3] {
            let mut frame = vec![1; FRAME_BYTES];
            seal_frame(&mut frame, &place, FrameKind::Records, FRAME_BYTES - FRAME_HEADER_BYTES, sequence, 0);
            segment.extend(frame);
        }
        let log = tempfile::tempdir().expect("a directory");
        fs::write(log.path().join("00000001.log"), &segment).expect("written");
        fs::write(log.path().join("00000002.log"), [0; 4096]).expect("written");
        cut_log(log.path(), Cut::Overwrite, &mut Rng::new(1)).expect("cut");
        let cut = fs::read(log.path().join("00000001.log")).expect("read");
        let last_change = cut.iter().zip(&segment).rposition(|(new, old)| new != old);
        assert_eq!(last_change, Some(SEGMENT_HEADER_BYTES + 2 * FRAME_BYTES - 1));
    }
}
