//! Work of a transaction in a database: SQL statements, with the expected number of rows.

use super::session::{Session, failure_of};
use super::syntax;
use bytes::{BufMut, Bytes, BytesMut};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::pin::pin;
use synod_database::Failure;
use synod_protocols::commit::{Refusal, one_line};
use tokio_postgres::types::{Format, IsNull, ToSql, Type, to_sql_checked};
use tokio_postgres::{SimpleQueryMessage, Statement};

/// Maximum number of statements in a piece of work.
const STATEMENTS_MAX: usize = 64;
/// Maximum number of rows that a statement can return.
const ROWS_MAX: usize = 1_000;
/// Maximum size of the JSON result of a piece of work, in bytes.
const ANSWER_BYTES_MAX: usize = 256 << 10;
/// Number of decimal digits that a floating-point number always keeps.
const EXACT_DIGITS: usize = f64::DIGITS as usize;
/// Allowed first keywords of a statement. None of them can begin or end a transaction.
const ALLOWED: [&str; 8] = ["SELECT", "INSERT", "UPDATE", "DELETE", "MERGE", "WITH", "VALUES", "TABLE"];

/// Returns a row for each table of the open transaction that was rewritten after its snapshot was taken, for
/// example by `ALTER TABLE`. Such a table appears empty ("Caveats" of MVCC in PostgreSQL's manual). Ids below
/// 16384 belong to the system.
const REWRITTEN: &str = "\
SELECT l.relation::regclass AS rewritten FROM pg_locks l LEFT JOIN pg_class c ON c.oid = l.relation
WHERE l.pid = pg_backend_pid() AND l.locktype = 'relation' AND l.mode <> 'SIReadLock' AND l.relation >= 16384
  AND pg_relation_filenode(l.relation) <> coalesce(c.relfilenode, 0)";

/// A statement from a client.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Sql {
    sql: String,
    /// Values for `$1`, `$2` and so on, as text in PostgreSQL's notation.
    #[serde(default)]
    parameters: Vec<Value>,
    /// Required number of changed or returned rows. Any number is accepted if it is missing.
    rows: Option<u64>,
}

/// Parses a piece of work: a JSON list of statements.
pub(super) fn parse(work: &[u8]) -> Result<Vec<Sql>, Failure> {
    let form = r#"[{"sql":"update accounts set balance = balance - $1 where name = $2","parameters":["100","a"],"rows":1}]"#;
    let statements: Vec<Sql> = serde_json::from_slice(work).map_err(|error| {
        Failure::invalid(format!("the work for a database is invalid ({error}): send {form}"))
    })?;
    if statements.is_empty() || statements.len() > STATEMENTS_MAX {
        return Err(Failure::invalid(format!("wrong number of statements: use 1 to {STATEMENTS_MAX}")));
    }
    for statement in &statements {
        if statement.sql.contains('\0') {
            return Err(Failure::invalid("a statement contains a zero byte: remove it"));
        }
        let word = syntax::first_word(&statement.sql);
        if !ALLOWED.iter().any(|allowed| allowed.eq_ignore_ascii_case(word)) {
            let why = format!("a statement cannot begin with {word:?}: use one of {}", ALLOWED.join(", "));
            return Err(Failure::invalid(why));
        }
    }
    Ok(statements)
}

/// Executes work inside the session's open transaction. Returns a JSON list with the number of rows and the
/// returned rows of each statement. After an error, the transaction can only be rolled back.
///
/// The work may take another role, which would then own the prepared transaction, or turn off synchronous
/// commits. So it ends with its deferred triggers, and the session's role and settings are restored.
pub(super) async fn run(
    session: &mut Session,
    work: &[Sql],
    is_aborted: impl Fn() -> bool,
) -> Result<Bytes, Failure> {
    let mut answers = Vec::with_capacity(work.len());
    let mut bytes = 0;
    session.has_worked = true;
    for (place, statement) in work.iter().enumerate() {
        if is_aborted() {
            return Err(Failure::Work(Refusal::Over));
        }
        session.renew_limit().await?;
        let (rows, values) = run_one(session, statement, &mut bytes).await?;
        if statement.rows.is_some_and(|expected| expected != rows) {
            check_snapshot(session, REWRITTEN).await?;
            let expected = statement.rows.unwrap_or_default();
            let why = format!(
                "statement {} affected {rows} rows instead of {expected}: {}",
                place + 1,
                statement.sql
            );
            return Err(Failure::Work(Refusal::Declined { why: one_line(&why) }));
        }
        answers.push(match values {
            Some(values) => json!({"rows": rows, "values": values}),
            None => json!({"rows": rows}),
        });
    }

    let ending = format!("SET CONSTRAINTS ALL IMMEDIATE; {}; {REWRITTEN}", session.restoration());
    check_snapshot(session, &ending).await?;
    Ok(Bytes::from(Value::Array(answers).to_string()))
}

/// Executes statements that end with [`REWRITTEN`], and fails if that finds a table.
async fn check_snapshot(session: &Session, statements: &str) -> Result<(), Failure> {
    let messages = session.within(session.client().simple_query(statements)).await?;
    let rewritten = messages.iter().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => row.try_get("rewritten").ok()?,
        _ => None,
    });
    let Some(table) = rewritten else { return Ok(()) };
    let why = one_line(&format!("{table} was rewritten during the transaction: try again"));
    Err(Failure::Work(Refusal::Conflict { why }))
}

async fn run_one(
    session: &Session,
    statement: &Sql,
    bytes: &mut usize,
) -> Result<(u64, Option<Vec<Value>>), Failure> {
    let parameters = statement.parameters.iter().map(Parameter::of).collect::<Result<Vec<_>, _>>()?;
    let prepared = prepare(session, &statement.sql).await?;
    let expected = prepared.params().len();
    if expected != parameters.len() {
        let given = parameters.len();
        return Err(Failure::invalid(format!(
            "the statement takes {expected} parameters, but {given} were given"
        )));
    }
    let client = session.client();
    if prepared.columns().is_empty() {
        let rows = session.within(client.execute_raw(&prepared, &parameters)).await?;
        return Ok((rows, None));
    }
    let mut rows = pin!(session.within(client.query_raw(&prepared, &parameters)).await?);
    let mut values = Vec::new();
    while let Some(row) = session.within(next(rows.as_mut())).await? {
        let text: String = row.try_get(0).map_err(|error| failure_of(&error))?;
        *bytes += text.len();
        if values.len() >= ROWS_MAX || *bytes > ANSWER_BYTES_MAX {
            let why =
                format!("the result has more than {ROWS_MAX} rows or {ANSWER_BYTES_MAX} bytes: select less");
            return Err(Failure::invalid(why));
        }
        values.push(serde_json::from_str(&quote_long_numbers(&text)).unwrap_or(Value::String(text)));
    }
    Ok((values.len() as u64, Some(values)))
}

/// Prepares a client's statement. Its rows have one column of JSON, so that all types are handled alike.
///
/// It is never cached: PostgreSQL infers the types of parameters once, and would round their values to those
/// types after a column has changed. Until the transaction ends, its locks prevent such a change.
async fn prepare(session: &Session, sql: &str) -> Result<Statement, Failure> {
    let statement = session.within(session.client().prepare(sql)).await?;
    if statement.columns().is_empty() {
        return Ok(statement);
    }
    let mut names = BTreeSet::new();
    if let Some(column) = statement.columns().iter().find(|column| !names.insert(column.name())) {
        let why = format!("two columns have the name {:?}: rename one with AS", column.name());
        return Err(Failure::invalid(why));
    }

    // A row that is too large is cut before it is sent, and then refused.
    let most = ANSWER_BYTES_MAX + 1;
    let with = syntax::as_with_clause(sql, "synod_rows");
    let as_json = format!("{with} SELECT left(row_to_json(synod_rows.*)::text, {most}) FROM synod_rows");
    session.within(session.client().prepare(&as_json)).await
}

/// True if a number in JSON's notation stays the same in a 64-bit integer or a floating-point number.
fn is_exact(number: &str) -> bool {
    let mantissa = number.split(['e', 'E']).next().unwrap_or_default();
    let digits = mantissa.trim_matches(['-', '0', '.']).bytes().filter(u8::is_ascii_digit).count();
    let is_in_range = digits == 0 || number.parse().is_ok_and(f64::is_normal);
    digits <= EXACT_DIGITS && is_in_range || number.parse::<i64>().is_ok()
}

/// Turns the numbers of a JSON text into strings if parsing could round them.
fn quote_long_numbers(json: &str) -> String {
    let mut quoted = String::with_capacity(json.len());
    let mut rest = json;
    while let Some(first) = rest.chars().next() {
        let is_number = first == '-' || first.is_ascii_digit();
        let mut is_escaped = true;
        let len = match first {
            '"' => rest
                .find(|c| {
                    let ends = c == '"' && !is_escaped;
                    is_escaped = c == '\\' && !is_escaped;
                    ends
                })
                .map(|end| end + 1),
            _ if is_number => rest.find(|c: char| !c.is_ascii_digit() && !"+-.eE".contains(c)),
            _ => Some(first.len_utf8()),
        };
        let (token, after) = rest.split_at(len.unwrap_or(rest.len()));
        let quote = if is_number && !is_exact(token) { "\"" } else { "" };
        quoted.extend([quote, token, quote]);
        rest = after;
    }
    quoted
}

async fn next(
    mut rows: std::pin::Pin<&mut tokio_postgres::RowStream>,
) -> Result<Option<tokio_postgres::Row>, tokio_postgres::Error> {
    use futures_util::Stream;
    std::future::poll_fn(|context| rows.as_mut().poll_next(context)).await.transpose()
}

/// A parameter as text. The server converts it to the type that the statement requires.
#[derive(Debug)]
struct Parameter(Option<String>);

impl Parameter {
    fn of(value: &Value) -> Result<Parameter, Failure> {
        match value {
            Value::Null => Ok(Parameter(None)),
            Value::String(text) => Ok(Parameter(Some(text.clone()))),
            // The request was parsed already, so further digits may be lost.
            Value::Number(number)
                if number.is_f64()
                    && (!is_exact(&number.to_string())
                        || number.as_f64().is_some_and(|x| x.abs() >= 1e15)) =>
            {
                Err(Failure::invalid(format!(
                    "the parameter {value} may have been rounded: send it as a string"
                )))
            }
            Value::Bool(_) | Value::Number(_) => Ok(Parameter(Some(value.to_string()))),
            Value::Array(_) | Value::Object(_) => Err(Failure::invalid(format!(
                "the parameter {value} is invalid: use a string, a number, true, false or null"
            ))),
        }
    }
}

impl ToSql for Parameter {
    fn to_sql(
        &self,
        _: &Type,
        out: &mut BytesMut,
    ) -> Result<IsNull, Box<dyn std::error::Error + Sync + Send>> {
        let Some(text) = &self.0 else { return Ok(IsNull::Yes) };
        out.put_slice(text.as_bytes());
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    fn encode_format(&self, _: &Type) -> Format {
        Format::Text
    }

    to_sql_checked!();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_numbers_that_would_be_rounded_become_strings() {
        let row = r#"[12345678901234567.89,-0.5,9223372036854775807,1e+20,"\\\" 0.12345678901234567"]"#;
        assert!(is_exact("1.5000000000000000") && !is_exact("1e-400"));
        assert_eq!(quote_long_numbers(row), row.replace("12345678901234567.89", "\"12345678901234567.89\""));
    }
}
