//! `synod snapshot save` with a member that sends damaged data.

use crate::support::{Demo, NO_ANSWER};
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::{fs, thread};

/// Text in which the proxy flips a bit.
const MARKER: &str = "damage me";

/// Starts a proxy that damages the answers of a member. Returns its endpoint.
fn damaging_proxy(member: String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let endpoint = listener.local_addr().expect("an address").to_string();
    thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            let server = TcpStream::connect(&member).expect("the member listens");
            let [mut from, mut to] = [&client, &server].map(|stream| stream.try_clone().expect("a socket"));
            thread::spawn(move || io::copy(&mut from, &mut to));
            thread::spawn(move || copy_with_damage(server, client));
        }
    });
    endpoint
}

fn copy_with_damage(mut from: TcpStream, mut to: TcpStream) -> io::Result<()> {
    let mut buffer = [0_u8; 4096];
    loop {
        let len = from.read(&mut buffer)?;
        if len == 0 {
            return Ok(());
        }
        if let Some(at) = buffer[..len].windows(MARKER.len()).position(|bytes| bytes == MARKER.as_bytes()) {
            buffer[at] ^= 1;
        }
        to.write_all(&buffer[..len])?;
    }
}

#[test]
fn a_damaged_snapshot_is_discarded_and_the_next_member_is_asked() {
    let demo = Demo::steady("damaged-snapshot");
    demo.surely(&["put", "--etcd", "k", &MARKER.repeat(10)]);
    let bad = damaging_proxy(demo.endpoints.split(',').next().expect("an endpoint").to_owned());
    let folder = tempfile::tempdir().expect("a directory");
    let file = folder.path().join("a.snapshot").display().to_string();
    let files = || fs::read_dir(folder.path()).expect("a directory").count();

    let error = demo.eventually("the member sends a snapshot", || {
        let (code, _, error) = demo.synod_said(&["snapshot", "save", &file, "--endpoints", &bad]);
        (code != NO_ANSWER).then_some(error)
    });
    assert!(error.contains(&format!("The snapshot from {bad} is damaged")), "{error}");
    assert_eq!(files(), 0);

    let all = format!("{bad},{}", demo.endpoints);
    let output = demo.surely(&["snapshot", "save", &file, "--endpoints", &all]);
    assert!(output.contains("is intact"), "{output}");
    assert_eq!(files(), 1);
}
