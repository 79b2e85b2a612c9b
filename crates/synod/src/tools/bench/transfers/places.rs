//! Accounts in keyspaces and in PostgreSQL databases.

use crate::common::failure::Failure;
use serde_json::Value;
use std::time::Duration;
use synod_api::transactions::{self as api, Operation};
use tokio_postgres::{Client, NoTls, Statement};

/// Initial balance of every account: more than any run can move.
const BALANCE: i64 = 1_000_000_000;
/// Table of accounts in each database.
const TABLE: &str = "synod_bench_accounts";
/// Timeout for connecting to a database.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A transaction participant that holds accounts.
#[derive(Clone, Debug)]
pub enum Place {
    /// A keyspace, of this cluster or of another one.
    Keyspace(String),
    Database(Database),
}

/// A PostgreSQL database.
#[derive(Clone, Debug)]
pub struct Database {
    /// Name of the participant in transactions.
    pub name: String,
    /// Connection URL; it may contain a password.
    pub url: String,
}

impl Place {
    /// Name of the participant in transactions.
    pub fn name(&self) -> &str {
        match self {
            Place::Keyspace(name) => name,
            Place::Database(database) => &database.name,
        }
    }

    /// Returns the operation that adds `by` to an account, as part of a transaction.
    pub fn add(&self, account: u32, by: i64) -> Value {
        match self {
            Place::Keyspace(_) => {
                Operation::Add { key: format!("a{account}"), by: by.into(), at_least: Some(0) }.into()
            }
            Place::Database(_) => api::Statement {
                sql: update(),
                parameters: vec![by.to_string().into(), format!("a{account}").into()],
                rows: Some(1),
            }
            .into(),
        }
    }

    /// Returns the operations that set the initial balances of accounts in a keyspace.
    pub fn first_balances(accounts: std::ops::Range<u32>) -> Vec<Operation> {
        let put = |account| Operation::Put { key: format!("a{account}"), value: BALANCE.to_string().into() };
        accounts.map(put).collect()
    }
}

fn update() -> String {
    format!("update {TABLE} set balance = balance + $1::text::bigint where name = $2")
}

/// A direct connection to a database, without Synod.
pub struct Direct {
    client: Client,
    update: Option<Statement>,
}

impl Direct {
    pub async fn connect(url: &str) -> Result<Direct, tokio_postgres::Error> {
        let mut config: tokio_postgres::Config = url.parse()?;
        config.connect_timeout(TIMEOUT);
        let (client, connection) = config.connect(NoTls).await?;
        // The task ends with the client, which receives every error.
        tokio::task::spawn_local(connection);
        Ok(Direct { client, update: None })
    }

    /// Recreates the table and fills it.
    pub async fn fill(&self, accounts: u32) -> Result<(), tokio_postgres::Error> {
        let statements = format!(
            "drop table if exists {TABLE};
             create table {TABLE} (name text primary key, balance bigint not null);
             insert into {TABLE} select 'a' || n, {BALANCE} from generate_series(0, {}) n",
            i64::from(accounts) - 1
        );
        self.client.batch_execute(&statements).await
    }

    pub async fn drop_table(&self) -> Result<(), tokio_postgres::Error> {
        self.client.batch_execute(&format!("drop table if exists {TABLE}")).await
    }

    /// Adds `by` to an account and commits.
    pub async fn add(&mut self, account: u32, by: i64) -> Result<(), String> {
        let statement = match &self.update {
            Some(statement) => statement.clone(),
            None => {
                let prepared =
                    self.client.prepare(&update()).await.map_err(|error| describe_error(&error))?;
                self.update.insert(prepared).clone()
            }
        };
        let by = by.to_string();
        let name = format!("a{account}");
        match self.client.execute(&statement, &[&by, &name]).await {
            Ok(1) => Ok(()),
            Ok(rows) => Err(format!("{rows} rows were changed, not one")),
            Err(error) => Err(describe_error(&error)),
        }
    }
}

/// Formats an error with the database's own message, which `Display` omits.
pub fn describe_error(error: &tokio_postgres::Error) -> String {
    match error.as_db_error() {
        Some(error) => format!("{}: {}", error.severity(), error.message()),
        None => error.to_string(),
    }
}

/// Returns the failure that ends the measurement after a database error.
pub fn unusable(name: &str, error: &tokio_postgres::Error) -> Failure {
    Failure::No(format!("Cannot use the database {name}: {}.", describe_error(error)))
}
