//! Relays DNS queries. They have no tokens, so they get the permissions of the agent.

use super::Shared;
use super::members::relay;
use crate::api::consul::datagrams::{BUFFER_BYTES, Bound, Datagrams};
use crate::api::consul::dns::{PACKET_BYTES_MAX, decode, serve_stream};
use crate::net::ClientConnection;
use hickory_proto::op::{Message, ResponseCode};
use http::{Method, StatusCode};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use synod_consul::agent::RelayKind;
use synod_consul::api::relayed;
use synod_http_client::http1::Request;
use synod_runtime::task::spawn_connection;
use synod_runtime::tls::Stream;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;

/// Maximum number of queries over UDP that wait for a member. Additional ones stay in the socket.
const WAITING_MAX: usize = 32;

/// Answers packets, for ever.
pub(super) async fn serve_udp(shared: &Rc<Shared>, socket: Bound) {
    let socket = Rc::new(Datagrams::new(socket));
    let permits = Arc::new(Semaphore::new(WAITING_MAX));
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let Ok((route, packets)) = socket.receive(&mut buffer).await else { continue };
        for packet in packets.filter(|packet| packet.len() <= PACKET_BYTES_MAX.into()) {
            let permit = Arc::clone(&permits).acquire_owned().await;
            let packet = packet.to_vec();
            let shared = Rc::clone(shared);
            let socket = Rc::clone(&socket);
            spawn_connection(async move {
                if let Some(response) = respond(&shared, Some(route.client), packet, "?udp").await {
                    socket.answer(route, &response).await;
                }
                drop(permit);
            });
        }
    }
}

pub(super) async fn serve_tcp(shared: Rc<Shared>, socket: TcpStream, _: Arc<ClientConnection>) {
    let client = socket.peer_addr().ok();
    serve_stream(Stream::Plain(socket), async |packet| respond(&shared, client, packet, "").await).await;
}

async fn respond(
    shared: &Shared,
    client: Option<SocketAddr>,
    packet: Vec<u8>,
    parameters: &str,
) -> Option<Vec<u8>> {
    let query = decode(&packet)?;
    let request = Request {
        method: &Method::PUT,
        path: &format!("{}{parameters}", relayed::DNS),
        headers: &shared.own_headers(),
        body: &packet.into(),
    };
    if !shared.serves(client) {
        return failure(&query, ResponseCode::Refused);
    }
    match relay(shared, RelayKind::Lookup, &request, None).await.map(|it| it.answer) {
        Ok(answer) if answer.status == StatusCode::OK => Some(answer.body.into()),
        Ok(answer) if answer.status == StatusCode::FORBIDDEN => failure(&query, ResponseCode::Refused),
        _ => failure(&query, ResponseCode::ServFail),
    }
}

fn failure(query: &Message, code: ResponseCode) -> Option<Vec<u8>> {
    let mut response = Message::error_msg(query.metadata.id, query.metadata.op_code, code);
    response.queries.extend(query.queries.first().cloned());
    response.to_vec().ok()
}
