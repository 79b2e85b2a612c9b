//! DNS over UDP and TCP. Answers come from this member's state, so they need no quorum. It never recurses.

use super::datagrams::{BUFFER_BYTES, Bound, Datagrams};
use crate::handle::Handle;
use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::opt::EdnsOption;
use hickory_proto::rr::rdata::{CNAME, SOA, SRV};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinEncodable, BinEncoder};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use synod_consul::Refusal;
use synod_consul::dns::{DOMAIN, Lookup, Records, Srv, lookup};
use synod_runtime::os::clock;
use synod_runtime::task::spawn_connection;
use synod_runtime::tls::Stream;
use synod_service::member::sharing::{Host, has_room};
use synod_service::member::standing::GroupRejection;
use synod_service::member::{Caller, ConnectionId, Rejection, Request, Response, consul};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

/// Maximum size of a query, in bytes. Such packets are not fragmented.
pub(crate) const PACKET_BYTES_MAX: u16 = 1_232;
/// Maximum size of an answer over UDP, in bytes, if the client accepts that much. The system sends no more.
const DATAGRAM_BYTES_MAX: u16 = if cfg!(target_vendor = "apple") { 9_216 } else { 65_507 };
/// Minimum size of a record in an answer, in bytes.
const RECORD_BYTES_MIN: u16 = 16;
/// Time for one query and its answer over TCP. The connection is closed then.
const TCP_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of queries over UDP that wait for the member. Those beyond their sender's share are
/// dropped, because a full socket would drop the packets of all senders.
const WAITING_MAX: u64 = 1_024;
/// Time after which a resolver has given up a query over UDP.
const UDP_TIMEOUT: Duration = Duration::from_secs(5);

/// A query over UDP, which counts until this value is dropped.
struct Waiting {
    sender: SocketAddr,
    all: Rc<RefCell<Vec<SocketAddr>>>,
}

impl Waiting {
    fn begin(all: &Rc<RefCell<Vec<SocketAddr>>>, sender: SocketAddr) -> Option<Waiting> {
        let mut senders = all.borrow_mut();
        let host = Host::of(sender.ip());
        let levels = [
            senders.len(),
            senders.iter().filter(|other| Host::of(other.ip()) == host).count(),
            senders.iter().filter(|other| **other == sender).count(),
        ];
        has_room(WAITING_MAX, &levels.map(|count| count as u64), 1).then(|| {
            senders.push(sender);
            Waiting { sender, all: Rc::clone(all) }
        })
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        let mut senders = self.all.borrow_mut();
        if let Some(at) = senders.iter().position(|sender| *sender == self.sender) {
            senders.swap_remove(at);
        }
    }
}

/// Answers packets, for ever.
pub(crate) async fn serve_udp(handle: Handle, socket: Bound) {
    let socket = Rc::new(Datagrams::new(socket));
    let senders = Rc::default();
    let hasher = RandomState::new();
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let Ok((route, packets)) = socket.receive(&mut buffer).await else { continue };
        let client = route.client;
        for packet in packets.filter(|packet| packet.len() <= PACKET_BYTES_MAX.into()) {
            let Some(waiting) = Waiting::begin(&senders, client) else { continue };
            let caller = Caller {
                // Each address takes turns like a connection. The ids of real ones are small.
                connection: ConnectionId(hasher.hash_one(client.ip()) | (1 << 63)),
                address: Some(client),
                needs_authentication: handle.config().needs_authentication(Some(client)),
                deadline: Some(clock::now() + UDP_TIMEOUT),
                ..Caller::default()
            };
            let packet = packet.to_vec();
            let handle = handle.clone();
            let socket = Rc::clone(&socket);
            spawn_connection(async move {
                if let Some(response) = respond(&handle, &caller, &packet, true).await {
                    socket.answer(route, &response).await;
                }
                drop(waiting);
            });
        }
    }
}

/// Serves a connection until it closes.
pub(crate) async fn serve_tcp(handle: &Handle, stream: Stream, caller: Caller) {
    serve_stream(stream, async |packet| respond(handle, &caller, &packet, false).await).await;
}

/// Answers the queries on a connection with `respond`.
pub(crate) async fn serve_stream(mut stream: Stream, respond: impl AsyncFn(Vec<u8>) -> Option<Vec<u8>>) {
    while let Ok(Ok(())) = timeout(TCP_TIMEOUT, exchange(&mut stream, &respond)).await {}
}

async fn exchange(stream: &mut Stream, respond: &impl AsyncFn(Vec<u8>) -> Option<Vec<u8>>) -> io::Result<()> {
    let length = Some(stream.read_u16().await?).filter(|length| *length <= PACKET_BYTES_MAX);
    let mut packet = vec![0; length.ok_or(io::ErrorKind::InvalidData)?.into()];
    stream.read_exact(&mut packet).await?;
    let response = respond(packet).await.ok_or(io::ErrorKind::InvalidData)?;
    stream.write_all(&[&(response.len() as u16).to_be_bytes()[..], &response].concat()).await
}

/// Returns the response to a query. Other packets get none.
pub(super) async fn respond(
    handle: &Handle,
    caller: &Caller,
    packet: &[u8],
    is_udp: bool,
) -> Option<Vec<u8>> {
    let request = decode(packet)?;
    handle.clients().consul.dns_queries.add(1);
    let mut response = Message::response(request.metadata.id, request.metadata.op_code);
    response.metadata.recursion_desired = request.metadata.recursion_desired;
    response.queries.extend(request.queries.first().cloned());
    if request.edns.is_some() {
        response.edns.insert(Edns::new()).set_max_payload(PACKET_BYTES_MAX);
    }
    let bytes_max = if is_udp { request.max_payload().min(DATAGRAM_BYTES_MAX) } else { u16::MAX };
    response.metadata.response_code = match &request.queries[..] {
        _ if request.metadata.op_code != OpCode::Query => ResponseCode::NotImp,
        _ if request.version() > 0 => ResponseCode::BADVERS,
        [query] => resolve(handle, caller, query, bytes_max, &mut response).await,
        _ => ResponseCode::FormErr,
    };
    // The encoder omits the records that do not fit, and sets the flag for truncation.
    let mut bytes = Vec::new();
    let mut encoder = BinEncoder::new(&mut bytes);
    encoder.set_max_size(bytes_max);
    response.emit(&mut encoder).ok()?;
    encoder.trim();
    Some(bytes)
}

/// Decodes a query. The library reserves memory for all records that the header announces. So a query with
/// more than any resolver sends is taken as empty, which is a format error.
pub(crate) fn decode(packet: &[u8]) -> Option<Message> {
    const RECORDS_MAX: u16 = 4;
    let mut header: [u8; 12] = *packet.first_chunk()?;
    let counts = &mut header[4..];
    let is_usual = counts.chunks(2).all(|count| u16::from_be_bytes([count[0], count[1]]) <= RECORDS_MAX);
    counts.fill(0);
    let message = Message::from_vec(if is_usual { packet } else { &header }).ok()?;
    (message.metadata.message_type == MessageType::Query).then_some(message)
}

async fn resolve(
    handle: &Handle,
    caller: &Caller,
    query: &Query,
    bytes_max: u16,
    response: &mut Message,
) -> ResponseCode {
    let name = query.name.to_lowercase();
    let datacenter = &handle.config().consul_datacenter;
    let labels: Vec<&str> = name.iter().map(|label| str::from_utf8(label).unwrap_or("\0")).collect();
    let meaning = lookup(&labels, datacenter);
    let is_transfer = matches!(query.query_type, RecordType::AXFR | RecordType::IXFR);
    let found = match &meaning {
        _ if is_transfer || query.query_class != DNSClass::IN => return ResponseCode::Refused,
        Lookup::Foreign => return ResponseCode::Refused,
        Lookup::Unknown | Lookup::Parent => Arc::default(),
        Lookup::Address(at) => Arc::new(Records::of_address(*at)),
        Lookup::Catalog(query, tag) => {
            let request = consul::Request::Dns { query: query.clone(), tag: tag.clone() };
            match find_records(handle, caller, request, response).await {
                Ok(found) => found,
                Err(code) => return code,
            }
        }
    };
    // So many records never fit, so a sample always has the flag for truncation.
    add_records(query, &found, (bytes_max / RECORD_BYTES_MIN).into(), response);
    if labels == [DOMAIN] && query.query_type == RecordType::SOA {
        response.answers.extend(authority());
    } else if response.answers.is_empty() {
        response.authorities.extend(authority());
    }
    response.metadata.authoritative = true;
    if found.targets.is_empty() && meaning != Lookup::Parent {
        ResponseCode::NXDomain
    } else {
        ResponseCode::NoError
    }
}

async fn find_records(
    handle: &Handle,
    caller: &Caller,
    request: consul::Request,
    response: &mut Message,
) -> Result<Arc<Records>, ResponseCode> {
    match handle.call(caller.clone(), Request::Consul(request)).await {
        Ok(Response::Consul(consul::Response::Records(Ok(found)))) => Ok(found),
        Ok(Response::Consul(consul::Response::Records(Err(Refusal::TooMuch(limit))))) => {
            let why = "Consul's DNS: a service has too many or too large records";
            handle.clients().calls.limits.count(limit.name(), why);
            Err(ResponseCode::ServFail)
        }
        Ok(Response::Consul(consul::Response::DnsDenied)) => Err(ResponseCode::Refused),
        Err(Rejection::Group(why @ GroupRejection::OtherGroup { .. })) => {
            explain(response, &why.to_string());
            Err(ResponseCode::Refused)
        }
        _ => Err(ResponseCode::ServFail),
    }
}

/// Adds the extended error "Not Authoritative" with a text (RFC 8914), if the client supports EDNS.
fn explain(response: &mut Message, text: &str) {
    const EXTENDED_ERROR: u16 = 15;
    const NOT_AUTHORITATIVE: u16 = 20;
    if let Some(edns) = &mut response.edns {
        let data = [&NOT_AUTHORITATIVE.to_be_bytes(), text.as_bytes()].concat();
        edns.options_mut().insert(EdnsOption::Unknown(EXTENDED_ERROR, data));
    }
}

/// Adds up to `count` random records of each type.
fn add_records(query: &Query, found: &Records, count: usize, response: &mut Message) {
    let answer = |data| Record::from_rdata(query.name.clone(), 0, data);
    if query.query_type == RecordType::SRV {
        let mut hosts = BTreeSet::new();
        for target in shuffled(&found.targets).take(count) {
            let (Some(Srv { port, weight }), Some(name)) = (target.service, absolute(&target.name)) else {
                continue;
            };
            response.answers.push(answer(RData::SRV(SRV::new(1, weight, port, name.clone()))));
            let address = target.address.filter(|_| hosts.insert(&target.name));
            response.additionals.extend(address.map(|address| Record::from_rdata(name, 0, address.into())));
        }
    } else if found.ipv4.is_empty() && found.ipv6.is_empty() {
        // A name with an alias can have no other record.
        let alias = shuffled(&found.targets).find_map(|target| absolute(&target.name));
        response.answers.extend(alias.map(|alias| answer(RData::CNAME(CNAME(alias)))));
    } else {
        for (kind, addresses) in [(RecordType::A, &found.ipv4), (RecordType::AAAA, &found.ipv6)] {
            if [kind, RecordType::ANY].contains(&query.query_type) {
                response.answers.extend(shuffled(addresses).take(count).map(|it| answer(RData::from(*it))));
            }
        }
    }
}

/// Returns the elements in a random order, because many clients use the first record. This is the shuffle of
/// Fisher and Yates, with a map of the moved positions instead of a copy.
fn shuffled<T>(all: &[T]) -> impl Iterator<Item = &T> {
    let random = RandomState::new();
    let mut moved = BTreeMap::new();
    (0..all.len()).map(move |first| {
        let drawn = first + random.hash_one(first) as usize % (all.len() - first);
        let replacement = moved.get(&first).copied().unwrap_or(first);
        &all[moved.insert(drawn, replacement).unwrap_or(drawn)]
    })
}

/// Returns the record that tells resolvers not to cache a negative answer.
fn authority() -> Option<Record> {
    let below = |label: &str| absolute(&format!("{label}.{DOMAIN}"));
    let soa = SOA::new(below("consul.service")?, below("hostmaster")?, 1, 3_600, 600, 86_400, 0);
    Some(Record::from_rdata(absolute(DOMAIN)?, 0, RData::SOA(soa)))
}

fn absolute(name: &str) -> Option<Name> {
    Name::from_labels(name.split('.').map(str::as_bytes)).ok()
}
