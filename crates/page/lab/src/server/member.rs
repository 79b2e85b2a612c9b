//! Proxy from the demo's console to the API of a member.
//!
//! A page may only connect to its own server, and the demo's console must outlive each member. The proxy
//! connects only to members of the cluster, follows no redirect, and repeats no request.

use super::live::LiveNode;
use axum::body::{Body, Bytes};
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, Method};
use axum::response::{IntoResponse, Response};
use futures_util::stream;
use synod_http_client::http1::{Connection, NoAnswer, Request};
use tokio::net::TcpStream;

/// Maximum size of a request, of a response, and of one line of a stream, in bytes.
pub(super) const MESSAGE_BYTES_MAX: usize = 32 << 20;
/// Headers that the member receives.
const HEADERS: [&str; 2] = ["authorization", "synod-member"];
/// Paths whose responses are passed on line by line.
const STREAMS: [&str; 2] = ["/v3/watch", "/v3/maintenance/snapshot"];

/// Sends a request on a new connection. It waits for as long as the page does.
pub(super) async fn forward(
    node: &LiveNode,
    (method, path): (&Method, &str),
    headers: &HeaderMap,
    body: &Bytes,
) -> Result<Response, NoAnswer> {
    let headers: Vec<_> =
        HEADERS.into_iter().filter_map(|name| Some((name, headers.get(name)?.to_str().ok()?))).collect();
    let request = Request { method, path, headers: &headers, body };
    let address = node.client.trim_start_matches("http://");
    let socket = TcpStream::connect(address).await.map_err(|error| NoAnswer::NotSent(error.to_string()))?;
    let connection = Connection::new(socket, address).await?;
    let json = [(CONTENT_TYPE, "application/json")];
    if !STREAMS.contains(&path) {
        let (answer, _) = connection.ask(&request, MESSAGE_BYTES_MAX).await?;
        return Ok((answer.status, json, answer.body).into_response());
    }
    let lines = connection.lines(&request, MESSAGE_BYTES_MAX).await?;
    let status = lines.status;
    let lines = stream::try_unfold(lines, |mut lines| async move {
        Ok::<_, NoAnswer>(lines.next_line().await?.map(|line| (line + "\n", lines)))
    });
    Ok((status, json, Body::from_stream(lines)).into_response())
}
