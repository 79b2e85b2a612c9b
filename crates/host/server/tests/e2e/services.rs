//! HTTP services in sagas that answer late, receive duplicates, or crash after they have acted.

use crate::external::bank::{Bank, Mishap};
use crate::external::orchestrator::Host;
use crate::external::web::Web;
use bytes::Bytes;
use serde_json::json;
use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use synod_protocols::NodeId;
use synod_protocols::saga::{
    Failure, Given, Intervention, Message, Outcome, PauseReason, Plan, Retry, SagaId, ServiceFloor, Step,
};
use synod_server::participants::{HttpService, OUTPUT_BYTES_MAX, service_work};

const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);
/// Timeout of a request. Short, because some requests are left without an answer. The others are repeated if
/// a busy machine needs longer.
const TIMEOUT: Duration = Duration::from_millis(150);

/// Two banks as HTTP services: a has 1,000 at the first, b has 0 at the second.
struct Banks {
    one: Arc<Bank>,
    two: Arc<Bank>,
    services: BTreeMap<NodeId, Arc<HttpService>>,
    _webs: [Web; 2],
    _folder: tempfile::TempDir,
}

impl Banks {
    fn open() -> Banks {
        let folder = tempfile::tempdir().expect("a directory");
        let one = Bank::open(folder.path().join("one"), &[("a", 1_000)]);
        let two = Bank::open(folder.path().join("two"), &[("b", 0)]);
        let webs = [&one, &two].map(|bank| {
            let bank = Arc::clone(bank);
            Web::start(move |asked| Arc::clone(&bank).serve(asked))
        });
        let adapter = |web: &Web| Arc::new(HttpService::new(&web.url(), "c1").expect("an address"));
        let services = BTreeMap::from([(ONE, adapter(&webs[0])), (TWO, adapter(&webs[1]))]);
        Banks { one, two, services, _webs: webs, _folder: folder }
    }

    fn balances(&self) -> (u64, u64) {
        (self.one.balance("a"), self.two.balance("b"))
    }
}

fn post(path: &str, body: serde_json::Value) -> Bytes {
    Bytes::from(json!({"post": {"path": path, "body": body}}).to_string())
}

/// A transfer of $100 from a at the first bank to b at the second. The second step uses the amount that the
/// first one returned.
fn transfer() -> Plan {
    let body = json!({"account": "a", "amount": 100});
    let debit = Step::new("debit", ONE, post("/debit", body.clone()), post("/credit", body));
    let body = json!({"account": "b"});
    let credit =
        Step::new("credit", TWO, post("/credit", body.clone()), post("/debit", body)).after(&["debit"]);
    let retry = Retry { timeout: TIMEOUT, backoff: Duration::from_millis(30), ..Retry::default() };
    Plan::new([debit, credit].map(|step| Step { retry, ..step }).into())
}

async fn handle(service: &HttpService, message: Message) -> Message {
    service.handle(message, Duration::from_secs(30), "", 1, None).await.expect("the service answers")
}

fn run(test: impl Future<Output = ()>) {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime")
        .block_on(async { tokio::time::timeout(Duration::from_secs(60), test).await.expect("it ends") });
}

#[test]
fn each_step_is_one_request_with_the_earlier_outputs() {
    run(async {
        let banks = Banks::open();
        let mut host = Host::start(Vec::new(), &banks.services);
        host.begin(transfer());
        assert_eq!(host.until_over().await, Outcome::Done);
        assert_eq!(banks.balances(), (900, 100));
        let requests = banks.two.requests.lock().expect("no panic");
        let (key, body) = &requests[0];
        assert_eq!(key, "c1/s1/credit/act");
        assert_eq!(body["given"], json!({"debit": {"moved": 100, "balance": 900}}));
    });
}

#[test]
fn a_service_that_crashes_after_acting_acts_only_once() {
    run(async {
        let banks = Banks::open();
        banks.one.will([Mishap::DiesAfterActing, Mishap::Down]);
        banks.two.will([Mishap::Down, Mishap::DiesAfterActing]);
        let mut host = Host::start(Vec::new(), &banks.services);
        host.begin(transfer());
        assert_eq!(host.until_over().await, Outcome::Done);
        assert_eq!(banks.balances(), (900, 100));
        assert!(banks.one.requests.lock().expect("no panic").len() >= 3, "it was asked again");
    });
}

#[test]
fn late_and_repeated_responses_are_harmless() {
    run(async {
        let banks = Banks::open();
        banks.one.will([Mishap::Late(3 * TIMEOUT), Mishap::Late(2 * TIMEOUT)]);
        // Temporary refusals of every kind, including those of a gateway and of a wrong address.
        banks.two.will([503, 429, 401, 404, 423, 499].map(Mishap::Says));
        let mut host = Host::start(Vec::new(), &banks.services);
        host.begin(transfer());
        assert_eq!(host.until_over().await, Outcome::Done);
        assert_eq!(banks.balances(), (900, 100));
    });
}

#[test]
fn a_refusal_compensates_the_saga_once_with_the_services_reason() {
    run(async {
        let banks = Banks::open();
        // The answer to the compensation is lost, too.
        let mut plan = transfer();
        plan.steps[1].action = post("/credit", json!({"account": "nobody"}));
        banks.one.will([Mishap::Late(Duration::ZERO), Mishap::DiesAfterActing]);
        let mut host = Host::start(Vec::new(), &banks.services);
        host.begin(plan);
        let Outcome::Compensated { why } = host.until_over().await else { panic!("it cannot be done") };
        assert!(why.contains("there is no account nobody"), "{why}");
        assert_eq!(banks.balances(), (1_000, 0));
    });
}

#[test]
fn an_action_after_its_compensation_has_no_effect() {
    run(async {
        let banks = Banks::open();
        // The request is delayed. The step is given up and compensated, although it never acted.
        banks.two.will([Mishap::HeldBack]);
        let mut host = Host::start(Vec::new(), &banks.services);
        let mut plan = transfer();
        plan.steps[1].retry = Retry::default();
        host.begin(plan);
        while banks.two.requests.lock().expect("no panic").is_empty() {
            host.pass(Duration::from_millis(10)).await;
        }
        host.intervene(Intervention::Cancel);
        assert!(matches!(host.until_over().await, Outcome::Compensated { .. }));
        assert_eq!(banks.two.release(), [409]);
        assert_eq!(banks.balances(), (1_000, 0));
    });
}

#[test]
fn the_next_orchestrator_completes_sagas_after_a_crash() {
    run(async {
        for records in 1..=4 {
            let banks = Banks::open();
            banks.one.will([Mishap::Late(Duration::from_millis(20))]);
            let mut host = Host::start(Vec::new(), &banks.services);
            host.begin(transfer());
            let disk = host.until_dead_after(records).await;
            let mut host = Host::start(disk, &banks.services);
            assert_eq!(host.until_over().await, Outcome::Done, "after {records} records");
            assert_eq!(banks.balances(), (900, 100), "after {records} records");
        }
    });
}

#[test]
fn after_the_pivot_a_refused_step_can_be_resumed() {
    run(async {
        let banks = Banks::open();
        let mut plan = transfer();
        plan.steps[0].is_pivot = true;
        plan.steps[1].action = post("/debit", json!({"account": "b", "amount": 5}));
        let mut host = Host::start(Vec::new(), &banks.services);
        host.begin(plan);
        let (step, why) = host.until_paused().await;
        assert_eq!((step.as_str(), why), ("credit", PauseReason::Forward { why: "b has only 0".into() }));
        // A deposit that does not belong to the saga.
        let deposit = Message::Act {
            floor: SagaId(1),
            service_floor: ServiceFloor::LOWEST,
            saga: SagaId(99),
            step: "deposit".into(),
            work: post("/credit", json!({"account": "b", "amount": 5})),
            given: Vec::new(),
            is_final: true,
        };
        let acted = handle(&banks.services[&TWO], deposit).await;
        assert!(matches!(acted, Message::Acted { .. }), "{acted:?}");
        host.intervene(Intervention::Resume { step });
        assert_eq!(host.until_over().await, Outcome::Done);
        assert_eq!(banks.balances(), (900, 0));
    });
}

#[test]
fn any_outputs_and_names_are_sent_within_the_size_limits() {
    run(async {
        let web = Web::start(|asked| async move {
            let key = asked.headers["idempotency-key"].to_str().expect("text").to_owned();
            let head = asked.headers["synod-floor"].to_str().expect("text").to_owned();
            let given = asked.body;
            match asked.path.as_str() {
                "/large" => Some((200, None, "x".repeat(OUTPUT_BYTES_MAX + 1))),
                "/elsewhere" => Some((307, Some("/echo".to_owned()), String::new())),
                _ => Some((200, None, format!("{key} {head} {}", String::from_utf8_lossy(&given)))),
            }
        });
        let service = HttpService::new(&web.url(), "c/1").expect("an address");
        let act = |path: &str, given: Vec<Given>| Message::Act {
            floor: SagaId(3),
            service_floor: ServiceFloor::LOWEST,
            saga: SagaId(4),
            step: "a/b c".into(),
            work: post(path, json!({})),
            given,
            is_final: true,
        };
        let given = [("text", &b"plain"[..]), ("json", b"[123456789012345678901]"), ("bytes", b"\xFF\xFE")];
        let given =
            given.map(|(step, output)| Given { step: step.into(), output: Bytes::from_static(output) });
        let Message::Acted { output, .. } = handle(&service, act("/echo", given.into())).await else {
            panic!("not acted")
        };
        let given = r#"{"text":"plain","json":[123456789012345678901],"bytes":{"base64":"//4="}}"#;
        assert_eq!(output, format!(r#"c%2F1/s4/a%2Fb%20c/act 3 {{"given":{given}}}"#));

        let large = handle(&service, act("/large", Vec::new())).await;
        assert!(matches!(large, Message::ActedWithoutOutput { .. }), "{large:?}");
        let moved = handle(&service, act("/elsewhere", Vec::new())).await;
        assert!(
            matches!(moved, Message::Failed { failure: Failure::Error { status: 307, .. }, .. }),
            "{moved:?}"
        );
    });
}

#[test]
fn invalid_work_and_urls_are_refused_with_advice() {
    assert!(HttpService::new("https://bank.example", "c1").is_ok());
    for url in
        ["bank:80", "http://bank:99999", "ftp://bank", "http://", "http://u:hunter2@bank", "http://bank/?a=b"]
    {
        let error = HttpService::new(url, "c1").expect_err(url).to_string();
        assert!(error.contains("http://HOST:PORT") && !error.contains("hunter2"), "{error}");
    }
    for (work, reason) in [
        (json!({"ops": []}), "is invalid"),
        (json!({"post": {"path": "debit"}}), "begin it with /"),
        (json!({"post": {"path": "/a b"}}), "printable ASCII characters"),
        (json!({"post": {"path": "/x", "body": {"given": 1}}}), "choose another name"),
        (json!({"post": {"path": "/x", "body": []}}), "is invalid"),
    ] {
        let error = service_work::check(work.to_string().as_bytes()).expect_err("it is wrong");
        assert!(error.to_string().contains(reason), "{error}");
    }
    assert_eq!(service_work::check(&post("/debit", json!({"account": "a"}))).map(drop), Ok(()));
}

#[test]
fn a_path_cannot_leave_the_registered_url() {
    let check =
        |path: &str| service_work::check(&post(path, json!({}))).map(drop).map_err(|error| error.to_string());
    for path in [
        "/..",
        "/a/../../b",
        "/%2e%2E/b",
        "/..%2fb",
        "/%252e%252e/b",
        "/a\\..\\b",
        "/..;/b",
        "//host/b",
        "/..?a",
    ] {
        assert!(check(path).is_err_and(|why| why.contains("leave the registered URL")), "{path}");
    }
    for path in ["/", "/a/", "/a..b", "/..a", "/a?next=../b", "/100%"] {
        assert_eq!(check(path), Ok(()), "{path}");
    }
}

#[test]
fn a_step_cannot_send_a_phase_of_two_phase_commit() {
    let check = |path: &str| service_work::check_beside_transactions(&post(path, json!({})));
    for path in ["/abort", "/Commit/", "/./prepare?a=b", "/%61bort", "/abort;x", "/abort.json"] {
        assert!(check(path).is_err(), "{path}");
    }
    for path in ["/", "/abort-order", "/orders/commit"] {
        assert_eq!(check(path), Ok(()), "{path}");
    }
}
