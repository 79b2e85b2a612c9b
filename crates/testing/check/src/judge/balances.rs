//! Rules for each read of a bank's balances: their total, and the ban of overdrafts.

use serde_json::Value;

use crate::history::{Header, History, Operation};

/// Returns the name of the anomaly and the rest of a sentence about the reader if the balances break a rule.
pub(super) fn broken(header: &Header, balances: &Value) -> Option<(&'static str, String)> {
    if let Some(total) = total(header)
        && sum(balances) != total
    {
        return Some((
            "wrong total",
            format!("read balances that sum up to {} instead of {total}.", sum(balances)),
        ));
    }
    let (account, balance) = overdrawn(header, balances).filter(|_| forbids_overdrafts(header))?;
    let advice = if header.is_of_jepsen() { " Set --allow-overdraft if the bank permits that." } else { "" };
    Some(("negative balance", format!("read {balance} in the account {account}.{advice}")))
}

/// Returns an error if the header's initial balances do not have its total.
pub(super) fn check_total(header: &Header) -> Result<(), String> {
    match total(header) {
        Some(total) if header.initial.is_object() && sum(&header.initial) != total => Err(format!(
            "the total is {total}, but the balances in `initial` sum up to {}",
            sum(&header.initial)
        )),
        _ => Ok(()),
    }
}

/// Describes the rules that the history's header does not allow to check.
pub(super) fn unchecked(History { header, operations, .. }: &History) -> Vec<String> {
    let mut remarks = Vec::new();
    if total(header).is_none() && (header.is_of_jepsen() || header.initial.is_string()) {
        remarks.push("The total is taken from the first read. State it with --total.".to_owned());
    }
    let mut reads = operations.iter().filter_map(Operation::answer);
    if !forbids_overdrafts(header) && reads.any(|balances| overdrawn(header, balances).is_some()) {
        remarks.push("Some balances are negative, which is allowed unless `overdraft` is false.".to_owned());
    }
    remarks
}

fn total(header: &Header) -> Option<i128> {
    header.more.get("total")?.as_i64().map(i128::from)
}

/// Jepsen's bank forbids them by default.
fn forbids_overdrafts(header: &Header) -> bool {
    header
        .more
        .get("overdraft")
        .and_then(Value::as_bool)
        .map_or(header.is_of_jepsen(), |is_allowed| !is_allowed)
}

/// Finds a negative balance that is below the initial one.
fn overdrawn<'a>(header: &Header, balances: &'a Value) -> Option<(&'a String, i64)> {
    each(balances).find(|(account, balance)| *balance < header.initial[account].as_i64().unwrap_or(0).min(0))
}

fn sum(balances: &Value) -> i128 {
    each(balances).map(|(_, balance)| i128::from(balance)).sum()
}

fn each(balances: &Value) -> impl Iterator<Item = (&String, i64)> {
    balances
        .as_object()
        .into_iter()
        .flatten()
        .filter_map(|(account, balance)| Some((account, balance.as_i64()?)))
}
