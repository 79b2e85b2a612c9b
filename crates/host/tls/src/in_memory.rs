//! Handshakes without sockets, for tests.

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, Connection, Error, ServerConfig, ServerConnection};
use std::sync::Arc;

/// Connects to a server with the name `n1.example`.
pub(crate) fn handshake(dialling: ClientConfig, accepting: ServerConfig) -> Result<(), Error> {
    let name = ServerName::try_from("n1.example").expect("a name");
    let client = ClientConnection::new(Arc::new(dialling), name)?;
    let server = ServerConnection::new(Arc::new(accepting))?;
    let mut client = Connection::from(client);
    let mut server = Connection::from(server);
    while client.is_handshaking() || server.is_handshaking() {
        carry(&mut client, &mut server)?;
        carry(&mut server, &mut client)?;
    }
    Ok(())
}

/// Carries everything that one side has to say to the other.
fn carry(from: &mut Connection, to: &mut Connection) -> Result<(), Error> {
    let mut wire = Vec::new();
    while from.wants_write() {
        from.write_tls(&mut wire).expect("a vector grows as needed");
    }
    let mut rest = wire.as_slice();
    while !rest.is_empty() {
        to.read_tls(&mut rest).expect("a slice is readable");
        to.process_new_packets()?;
    }
    Ok(())
}
