//! Clients without a login hold little memory, and take none from users.

use super::*;
use crate::limits::figure;
use std::io::Write;
use std::net::TcpStream;

#[test]
fn bodies_without_a_login_are_not_kept() {
    let (_cluster, root) = single();
    let send = |line: &str| {
        let mut socket = TcpStream::connect(&root.endpoint).expect("it listens");
        write!(socket, "{line} HTTP/1.1\r\nhost: localhost\r\ncontent-length: 3000000\r\n\r\n")
            .expect("sent");
        // Ignore errors: on a slow machine, the time for a login may be over.
        let _ = socket.write_all(&vec![b' '; 1_400_000]);
        socket
    };
    let lines = ["POST /v3/kv/put", "POST /v1/transactions", "GET /consul/v1/kv/k"];
    let _strangers = Vec::from_iter(lines.repeat(2).into_iter().map(send));

    assert_eq!(root.status("POST", "/v3/kv/put", &json!({"key": "aw==", "value": "A".repeat(400_000)})), 200);
    assert!(figure(&root.endpoint, "synod_incoming_request_bytes") < 1 << 20);
}
