//! Compressed requests. Responses are never compressed, which gRPC leaves to the server.

use bytes::Bytes;
use flate2::bufread::MultiGzDecoder;
use http::HeaderMap;
use std::io::Read;
use synod_etcd::{Code, Limit, Refusal};

/// Compression of those messages of a call that are marked as compressed.
#[derive(Clone, Copy)]
pub(super) enum Encoding {
    Gzip,
    Other,
}

impl Encoding {
    pub(super) fn of(headers: &HeaderMap) -> Encoding {
        if headers.get("grpc-encoding").is_some_and(|name| name == "gzip") {
            Encoding::Gzip
        } else {
            Encoding::Other
        }
    }

    /// Decompresses a message of at most `bytes_max` bytes.
    pub(super) fn decompress(self, message: &[u8], bytes_max: usize) -> Result<Bytes, Refusal> {
        let Encoding::Gzip = self else {
            let text = "grpc: the message's compression is not supported: use gzip, or none";
            return Err(Refusal::new(Code::Unimplemented, text));
        };
        let mut plain = Vec::new();
        match MultiGzDecoder::new(message).take(bytes_max as u64 + 1).read_to_end(&mut plain) {
            Ok(len) if len > bytes_max => {
                let text = format!("grpc: received message after decompression larger than max {bytes_max}");
                Err(Refusal::exhausted(Limit::RequestSize, text))
            }
            Ok(_) => Ok(plain.into()),
            Err(error) => {
                Err(Refusal::new(Code::Internal, format!("grpc: failed to decompress the message: {error}")))
            }
        }
    }
}
