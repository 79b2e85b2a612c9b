//! The API server of Kubernetes, for a command that runs in a pod of the Helm chart.

use super::http::{Answer, HttpClient};
use super::runtime::block_on;
use http::{Method, StatusCode};
use serde_json::Value;
use std::error::Error;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;
use std::{env, fs};
use synod_server::tls::{Client, ClientFiles};

/// Directory in which Kubernetes provides the pod's credentials.
const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// Timeout of all requests of one [`with_api`].
const API_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of a request to the API server.
pub type Asked<T> = Result<T, Box<dyn Error>>;

/// A connection with the pod's service account.
pub struct Api {
    client: HttpClient,
    namespace: String,
    bearer: String,
}

/// Makes requests to the API server.
///
/// # Errors
/// This is not a pod, the time is up, or `work` has failed.
pub fn with_api<T>(work: impl AsyncFnOnce(&mut Api) -> Asked<T>) -> Asked<T> {
    let mut api = Api::new()?;
    block_on(async { tokio::time::timeout(API_TIMEOUT, work(&mut api)).await })?
}

/// True if the StatefulSet of a pod lacks a later pod. Its controller creates that only once this one is
/// ready, but this one may need it for a quorum.
///
/// # Errors
/// The API server cannot be asked.
pub fn holds_up_later_pod(pod: &str) -> Asked<bool> {
    let (set, ordinal) = pod.rsplit_once('-').ok_or("the pod's name has no number")?;
    let ordinal: u64 = ordinal.parse()?;
    with_api(async |api| {
        let found = api.get("/apis/apps/v1", &format!("statefulsets/{set}")).await?;
        for later in ordinal + 1..found["spec"]["replicas"].as_u64().unwrap_or(0) {
            let found = api.get("/api/v1", &format!("pods/{set}-{later}")).await?;
            // A pod that has ended, as at the shutdown of its node, must be created again too.
            if found.is_null() || matches!(found["status"]["phase"].as_str(), Some("Failed" | "Succeeded")) {
                return Ok(true);
            }
        }
        Ok(false)
    })
}

impl Api {
    fn new() -> Asked<Api> {
        let account = Path::new(SERVICE_ACCOUNT);
        let namespace = fs::read_to_string(account.join("namespace"))?.trim().to_owned();
        let bearer = format!("Bearer {}", fs::read_to_string(account.join("token"))?.trim());
        let trusted_ca = Some(account.join("ca.crt"));
        let tls = Client::new(&ClientFiles { trusted_ca, identity: None, skip_verification: false });

        let host = env::var("KUBERNETES_SERVICE_HOST")?;
        let port: u16 = env::var("KUBERNETES_SERVICE_PORT")?.parse()?;
        let server = match host.parse::<IpAddr>() {
            Ok(ip) => format!("https://{}", SocketAddr::new(ip, port)),
            Err(_) => format!("https://{host}:{port}"),
        };
        Ok(Api { client: HttpClient::new(&server).with_tls(tls), namespace, bearer })
    }

    /// Makes a server-side apply of an object in the pod's namespace, such as `configmaps/NAME`.
    ///
    /// # Errors
    /// The API server does not respond.
    pub async fn apply(&mut self, object: &str, body: &Value) -> Asked<Answer> {
        let path = format!("/api/v1/namespaces/{}/{object}?fieldManager=synod", self.namespace);
        let headers = [("authorization", &*self.bearer), ("content-type", "application/apply-patch+yaml")];
        Ok(self.client.ask(&Method::PATCH, &path, &headers, body.to_string()).await?)
    }

    /// Returns an object in the pod's namespace, or null if it does not exist.
    async fn get(&mut self, group: &str, object: &str) -> Asked<Value> {
        let path = format!("{group}/namespaces/{}/{object}", self.namespace);
        let answer =
            self.client.ask(&Method::GET, &path, &[("authorization", &self.bearer)], String::new()).await?;
        match answer.status {
            StatusCode::OK => Ok(answer.json()),
            StatusCode::NOT_FOUND => Ok(Value::Null),
            _ => Err(refusal(&answer)),
        }
    }
}

/// Returns the error for an unexpected response.
pub fn refusal(answer: &Answer) -> Box<dyn Error> {
    format!("{}: {}", answer.status, answer.json()["message"]).into()
}
