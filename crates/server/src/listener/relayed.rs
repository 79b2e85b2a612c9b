//! The first group's end of [tunnels](tunnel).

use super::{Api, SNIFF_TIMEOUT, serve_api};
use crate::api::http::Audience;
use crate::host::Member;
use crate::host::tunnel::{self, Carried, Introduction};
use crate::net::Caller;
use crate::transactions::Transactions;
use std::rc::Rc;
use synod_keyspaces::GroupKey;
use synod_runtime::tls::Stream;
use tokio::io::AsyncBufReadExt;
use tokio::time::timeout;

/// A connection on which another group speaks for one client.
pub(super) struct Tunnel {
    stream: Stream,
    client: Introduction,
    sender: GroupKey,
}

/// Waits for the first byte of a connection, without consuming it. Returns `None` if none arrives.
pub(super) async fn is_tunnel(stream: &mut Stream) -> Option<bool> {
    let mut byte = [0];
    let first = match stream {
        // The detection of HTTP/2 has already waited.
        Stream::Plain(socket) => socket.peek(&mut byte).await.map(|count| &byte[..count]),
        Stream::Tls(stream) => timeout(SNIFF_TIMEOUT, stream.fill_buf()).await.ok()?,
    };
    Some(*first.ok()?.first()? == tunnel::MARK)
}

impl Tunnel {
    pub(super) async fn accept(member: &Member, mut stream: Stream) -> Option<Tunnel> {
        let (client, sender) =
            timeout(SNIFF_TIMEOUT, tunnel::accept(member, &mut stream)).await.ok()?.ok()?;
        Some(Tunnel { stream, client, sender })
    }

    /// Serves the client with its own identity and limits, and not with those of the connection.
    pub(super) async fn serve(self, transactions: &Transactions) {
        let member = &transactions.member;
        let Introduction { protocol, address, common_name, subject } = self.client;
        let clients = Rc::clone(&member.service().clients);
        let Some(admitted) = clients.admit(address.ip()) else { return };
        let common_name = common_name.filter(|_| member.config.certificate_login).map(Rc::from);
        let caller = Caller { common_name, is_relayed: true, ..Caller::at(Some(address), admitted.client()) };
        let api = match protocol {
            Carried::Grpc => (Api::Etcd(Audience::Clients), true),
            Carried::Http => (Api::Etcd(Audience::Clients), false),
            Carried::Consul => (Api::Etcd(Audience::Consul), false),
            Carried::ZooKeeper => (Api::ZooKeeper, false),
        };
        tokio::select! {
            () = admitted.must_close() => {}
            () = tunnel::revoked(member, self.sender) => {}
            () = serve_api(transactions, api, self.stream, caller, subject) => {}
        }
    }
}
