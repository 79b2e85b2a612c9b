//! Calls that another server executes. Their bytes are passed on unread, with flow control on both sides.

use super::{GRPC_STATUS, Incoming, Messages, refuse_counted};
use crate::net::call_counts::CountedCall;
use crate::net::limits::ClientConnection;
use bytes::Bytes;
use h2::client::SendRequest;
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use http::header::{HeaderMap, ORIGIN};
use http::{Request, Response};
use std::future::{pending, poll_fn};
use std::rc::Rc;
use synod_etcd::{Code, Refusal};

/// A call whose headers have arrived, and whose origin was checked.
pub(crate) struct ForeignCall {
    request: Request<RecvStream>,
    respond: SendResponse<Bytes>,
    counted: CountedCall,
    is_streamed: bool,
}

impl ForeignCall {
    pub(super) fn new<M>(
        call: Incoming<M>,
        request: Request<RecvStream>,
        is_streamed: bool,
    ) -> Box<ForeignCall> {
        Box::new(ForeignCall { request, respond: call.respond, counted: call.counted, is_streamed })
    }

    /// Passes the call to a server that is ready for it. The client gets `lost` if that connection breaks.
    pub(crate) async fn pass_on(
        self,
        client: &Rc<ClientConnection>,
        server: impl Future<Output = Result<SendRequest<Bytes>, Refusal>>,
        lost: &Refusal,
    ) {
        let ForeignCall { request, mut respond, mut counted, is_streamed } = self;
        let (head, body) = request.into_parts();
        let begin = async {
            let in_progress = if is_streamed { client.begin_stream() } else { client.begin() }?;
            let request = Request::post(format!("http://localhost{}", head.uri.path())).body(());
            let mut request = request.expect("the path is that of a method");
            *request.headers_mut() = head.headers;
            request.headers_mut().remove(ORIGIN);
            Ok((in_progress, server.await?.send_request(request, false).map_err(|_| lost.clone())?))
        };
        let (request, (response, upstream)) = match unless_cancelled(&mut respond, begin).await {
            Some(Ok(begun)) => begun,
            Some(Err(refusal)) => return refuse_counted(respond, counted, &refusal),
            None => return,
        };
        let answer = async {
            let (head, body) = match unless_cancelled(&mut respond, response).await {
                Some(Ok(response)) => response.into_parts(),
                Some(Err(_)) => return refuse_counted(respond, counted, lost),
                None => return,
            };
            let is_complete = count_status(&mut counted, &head.headers);
            let stream = respond.send_response(Response::from_parts(head, ()), is_complete);
            if let (Ok(stream), false) = (stream, is_complete) {
                download(body, Messages { stream, request, counted }, lost).await;
            }
        };
        // The answer decides, also if the server has not read all of the request.
        let upload = async {
            upload(body, upstream).await;
            pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = upload => {}
            () = answer => {}
        }
    }
}

async fn unless_cancelled<T>(respond: &mut SendResponse<Bytes>, work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        _ = poll_fn(|cx| respond.poll_reset(cx)) => None,
        result = work => Some(result),
    }
}

async fn upload(mut body: RecvStream, mut upstream: SendStream<Bytes>) -> Option<()> {
    while let Some(mut data) = body.data().await.transpose().ok()? {
        while !data.is_empty() {
            upstream.reserve_capacity(data.len());
            while upstream.capacity() == 0 {
                poll_fn(|cx| upstream.poll_capacity(cx)).await?.ok()?;
            }
            let piece = data.split_to(upstream.capacity().min(data.len()));
            body.flow_control().release_capacity(piece.len()).ok()?;
            let is_last = data.is_empty() && body.is_end_stream();
            upstream.send_data(piece, is_last).ok().filter(|()| !is_last)?;
        }
    }
    upstream.send_data(Bytes::new(), true).ok()
}

async fn download(mut body: RecvStream, mut messages: Messages, lost: &Refusal) {
    loop {
        let data = tokio::select! {
            biased;
            data = body.data() => data,
            () = messages.disconnected() => return,
        };
        let Some(Ok(data)) = data else { break };
        let bytes = data.len();
        let counted = messages.request.connection().count_streamed(data);
        if messages.send_frame(counted).await.is_err() {
            return;
        }
        // Ignore errors: the next read reports them.
        let _ = body.flow_control().release_capacity(bytes);
    }
    let Ok(Some(trailers)) = body.trailers().await else { return messages.fail(lost) };
    count_status(&mut messages.counted, &trailers);
    // Ignore send errors: the client has disconnected.
    let _ = messages.stream.send_trailers(trailers);
}

/// Returns false if the headers have no status.
fn count_status(counted: &mut CountedCall, headers: &HeaderMap) -> bool {
    let number = headers.get(GRPC_STATUS).and_then(|status| status.to_str().ok()?.parse().ok());
    number.inspect(|number| counted.set_status(Code::from_number(*number))).is_some()
}
