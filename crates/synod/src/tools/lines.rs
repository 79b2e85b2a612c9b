//! The protocol of users' programs, both clients and models: each line of input gets one line of output.

use std::io;
use synod_launcher::Pipes;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};

/// Maximum length of an answer in bytes. A longer one is an error of the program.
const ANSWER_BYTES_MAX: usize = 8 << 20;

/// Sends a line and reads its answer. After an error, or if the future is dropped, the pipes are unusable.
/// The error has the kind `UnexpectedEof` if the program has ended.
pub async fn exchange(pipes: &mut Pipes, request: &str) -> io::Result<String> {
    let ended = || io::Error::new(io::ErrorKind::UnexpectedEof, "it has ended");
    let sent = pipes.input.write_all(format!("{request}\n").as_bytes()).await;
    sent.map_err(|error| if error.kind() == io::ErrorKind::BrokenPipe { ended() } else { error })?;

    let mut line = String::new();
    match (&mut pipes.output).take(ANSWER_BYTES_MAX as u64).read_line(&mut line).await? {
        0 => Err(ended()),
        ANSWER_BYTES_MAX => Err(io::Error::other(format!("its answer exceeds {ANSWER_BYTES_MAX} bytes"))),
        // The next line would be taken for the answer to the next request.
        _ if !pipes.output.buffer().is_empty() => Err(io::Error::other(format!(
            "it printed more than one line, beginning with `{:.100}`; use standard error for other output",
            line.trim()
        ))),
        _ => Ok(line),
    }
}
