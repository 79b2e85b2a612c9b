//! Lists and accounts in a table of PostgreSQL. Each operation is one transaction.

use super::generated::{self, Driver, Mix};
use super::{RequestError, Route, Workload, decoded};
use crate::tools::test::wait::Boxed;
use serde_json::{Value, json};
use std::error::Error as _;
use synod_check::history::{Call, Header, Reply};
use synod_check::judge::Consistency;
use tokio::task::JoinSet;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Config, Error, NoTls, SimpleQueryMessage};

/// An isolation level of SQL.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum Isolation {
    ReadCommitted,
    RepeatableRead,
    Serializable,
}

pub fn workloads(isolation: Isolation) -> Vec<Workload> {
    let (level, promised) = match isolation {
        Isolation::ReadCommitted => ("read committed", Consistency::ReadCommitted),
        Isolation::RepeatableRead => ("repeatable read", Consistency::SnapshotIsolation),
        Isolation::Serializable => ("serializable", Consistency::Serializable),
    };
    let workload = |mix: Mix, model| Workload {
        model,
        ..mix.workload(move |route, shared| {
            Box::new(Table { route, level, name: shared.identifier(), connection: None })
        })
    };
    vec![workload(Mix::Append, promised), workload(Mix::Bank, Consistency::Conservation)]
}

/// A connection. Dropping it closes the socket, even during a statement.
pub struct Connection {
    client: tokio_postgres::Client,
    _task: JoinSet<Result<(), Error>>,
}

/// Connects to a URL. `PGPASSWORD` has the password if the URL has none.
///
/// # Errors
/// The URL is invalid, or the server is unreachable or refuses the login.
pub async fn connect(url: &str) -> Result<Connection, Error> {
    let mut config: Config = url.parse()?;
    if let (None, Ok(password)) = (config.get_password(), std::env::var("PGPASSWORD")) {
        config.password(password);
    }
    let (client, connection) = config.connect(NoTls).await?;
    let mut task = JoinSet::new();
    task.spawn(connection);
    Ok(Connection { client, _task: task })
}

/// The run's table. Statements contain only names and numbers that the generator has made.
struct Table {
    route: Route,
    level: &'static str,
    name: String,
    connection: Option<Connection>,
}

impl Driver for Table {
    fn route(&mut self) -> &mut Route {
        &mut self.route
    }

    fn disconnect(&mut self) {
        self.connection = None;
    }

    fn prepare<'a>(&'a mut self, header: &'a mut Header) -> Boxed<'a, Result<(), RequestError>> {
        let table = &self.name;
        let mut sql = format!(
            "create table if not exists {table} (key text primary key, balance bigint, list bigint[]);"
        );
        for (account, balance) in header.initial.as_object().into_iter().flatten() {
            sql += &format!("insert into {table} values ('{account}', {balance}) on conflict do nothing;");
        }
        Box::pin(async move { self.query(&sql).await.map(drop) })
    }

    fn execute<'a>(&'a mut self, call: &'a Call) -> Boxed<'a, Result<Reply, RequestError>> {
        Box::pin(async move {
            // Without a commit, the server undoes everything.
            let answer = self.statements(call).await.map_err(RequestError::into_definite)?;
            self.query("commit").await?;
            Ok(Reply::value(answer))
        })
    }

    fn clean_up(&mut self) -> Boxed<'_, Result<(), RequestError>> {
        Box::pin(async move { self.query(&format!("drop table if exists {}", self.name)).await.map(drop) })
    }
}

impl Table {
    async fn statements(&mut self, call: &Call) -> Result<Value, RequestError> {
        let table = self.name.clone();
        self.query(&format!("begin isolation level {}", self.level)).await?;
        match &*call.op {
            "read" => self.query(&format!("select json_object_agg(key, balance) from {table}")).await,
            "transfer" => {
                let generated::Transfer { from, to, amount } = generated::transfer(call);
                let add = |account: &str, by: i64| {
                    format!(
                        "update {table} set balance = balance + {by} \
                         where key = '{account}' and balance + {by} >= 0 returning balance"
                    )
                };
                let is_covered = !self.query(&add(from, -amount)).await?.is_null();
                if is_covered {
                    self.query(&add(to, amount)).await?;
                }
                Ok(is_covered.into())
            }
            _ => {
                let mut answers = Vec::new();
                for (list, appended) in generated::steps(call) {
                    answers.push(self.step(list, appended).await?);
                }
                Ok(answers.into())
            }
        }
    }

    async fn step(&mut self, list: &str, appended: Option<&Value>) -> Result<Value, RequestError> {
        let table = &self.name;
        let Some(value) = appended else {
            let found =
                self.query(&format!("select to_json(list) from {table} where key = '{list}'")).await?;
            return Ok(json!(["r", list, if found.is_null() { json!([]) } else { found }]));
        };
        let sql = format!(
            "insert into {table} as stored (key, list) values ('{list}', array[{value}]) \
             on conflict (key) do update set list = stored.list || excluded.list"
        );
        self.query(&sql).await?;
        Ok(json!(["append", list, value]))
    }

    /// Returns the first value of a statement's result, or null. After an error, no transaction is open.
    async fn query(&mut self, sql: &str) -> Result<Value, RequestError> {
        let answer = tokio::time::timeout(self.route.timeout, async {
            let connection = match self.connection.take() {
                Some(connection) => connection,
                None => connect(&self.route.node().address).await?,
            };
            let answer = connection.client.simple_query(sql).await;
            let is_usable = match &answer {
                Ok(_) => true,
                Err(error) if !is_conflict(error) => false,
                Err(_) => sql == "commit" || connection.client.simple_query("rollback").await.is_ok(),
            };
            self.connection = is_usable.then_some(connection);
            answer
        });
        match answer.await {
            Ok(Ok(messages)) => Ok(messages.iter().find_map(first_value).unwrap_or_default()),
            Ok(Err(error)) if is_conflict(&error) => Err(RequestError::definite(message(&error))),
            Ok(Err(error)) => Err(self.route.fail_over(message(&error))),
            Err(_) => Err(self.route.fail_over("no answer before the timeout")),
        }
    }
}

fn first_value(message: &SimpleQueryMessage) -> Option<Value> {
    let SimpleQueryMessage::Row(row) = message else { return None };
    row.try_get(0).ok()?.map(|text| decoded(text.as_bytes()))
}

/// True if the server has aborted the transaction because of another one.
fn is_conflict(error: &Error) -> bool {
    let conflicts = [SqlState::T_R_SERIALIZATION_FAILURE, SqlState::T_R_DEADLOCK_DETECTED];
    error.code().is_some_and(|code| conflicts.contains(code))
}

fn message(error: &Error) -> String {
    match (error.as_db_error(), error.source()) {
        (Some(refusal), _) => refusal.message().to_owned(),
        (None, Some(cause)) => format!("{error}: {cause}"),
        (None, None) => error.to_string(),
    }
}
