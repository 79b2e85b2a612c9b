//! Logins over gRPC, and the memory of calls that wait for theirs.

use crate::client::metric;
use crate::common::*;
use synod_etcd::proto::etcdserverpb as pb;

/// Calls a method of the Auth service whose response has only a header.
pub(crate) fn change(endpoint: &str, method: &str, request: &impl prost::Message) {
    let path = format!("/etcdserverpb.Auth/{method}");
    let _: pb::AuthEnableResponse = call(endpoint, &path, request, CALL).expect(method);
}

pub(crate) fn enable(endpoint: &str) {
    let root =
        pb::AuthUserAddRequest { name: "root".into(), password: "secret".into(), ..Default::default() };
    change(endpoint, "UserAdd", &root);
    change(endpoint, "UserGrantRole", &pb::AuthUserGrantRoleRequest { user: root.name, role: "root".into() });
    change(endpoint, "AuthEnable", &pb::AuthEnableRequest {});
}

#[test]
#[cfg(target_os = "linux")]
fn transactions_with_a_false_token_are_not_kept_decoded() {
    use pb::request_op::Request;
    const CALLS: usize = 40;
    let cluster = processes::Processes::start("raft", 1);
    let endpoint = cluster.endpoint(0);
    put_surely(&endpoint, "ready", "yes");
    let txn = |request| pb::TxnRequest {
        success: vec![pb::RequestOp { request: Some(request) }; 40],
        ..Default::default()
    };
    let read = Request::RequestRange(pb::RangeRequest { key: "k".into(), ..Default::default() });
    let body = synod_http_client::grpc::frame(&txn(Request::RequestTxn(txn(Request::RequestTxn(txn(read))))));
    let decoded_bytes = CALLS * 40 * 40 * 40 * size_of::<pb::RequestOp>();
    let call = || async {
        let stream = tokio::net::TcpStream::connect(&endpoint).await.expect("the member listens");
        // The member waits for the entry that the token names.
        let token = [("token", "false.999999")];
        call_with_metadata(stream, "/etcdserverpb.KV/Txn", &token, body.clone(), TIMEOUT)
            .await
            .expect("a status")
    };
    let resident = || until("metrics", || metric(&endpoint, "process_resident_memory_bytes"));
    let before = resident();
    let mut growth_max = 0;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    std::thread::scope(|scope| {
        let calls: Vec<_> =
            (0..CALLS).map(|_| scope.spawn(|| assert!(runtime.block_on(call()).is_err()))).collect();
        until("all calls end", || {
            growth_max = resident().saturating_sub(before).max(growth_max);
            calls.iter().all(|call| call.is_finished()).then_some(())
        });
    });
    assert!(growth_max < decoded_bytes as u64 / 2, "{growth_max} of {decoded_bytes} bytes were kept");
}

pub(crate) fn authenticate(endpoint: &str, name: &str, password: &str) -> Answer<String> {
    let request = pb::AuthenticateRequest { name: name.into(), password: password.into() };
    call(endpoint, "/etcdserverpb.Auth/Authenticate", &request, CALL)
        .map(|response: pb::AuthenticateResponse| response.token)
}
