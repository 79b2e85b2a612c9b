//! One replica of the bank, controlled by lines on standard input.

use crate::bank::{Answer, Bank, Query, Refusal};
use std::error::Error;
use std::io::{BufRead, Write};
use synod_embed::{Config, Handle, Member, Replica};

/// Runs the replica `name` with its data in `data_dir` until standard input ends. `members` lists all three
/// members as name and address, such as `n1=127.0.0.1:7001`.
pub fn run(name: &str, data_dir: &str, members: &[String]) -> Result<(), Box<dyn Error>> {
    let mut config = Config::new("bank", name, []);
    config.data_dir = data_dir.into();
    for member in members {
        let (name, address) = member.split_once('=').ok_or("a member is NAME=HOST:PORT")?;
        config.members.push(Member::new(name, address.parse()?));
    }
    let replica = Replica::start(config, Bank::default())?;
    let handle = replica.handle();
    for line in std::io::stdin().lock().lines() {
        match execute(&handle, &line?) {
            Ok(answer) => println!("ok {answer}"),
            Err(error) => println!("error {error}"),
        }
        std::io::stdout().flush()?;
    }
    replica.stop()?;
    Ok(())
}

/// Executes a line and returns its result as one line.
fn execute(handle: &Handle<Bank>, line: &str) -> Result<String, Box<dyn Error>> {
    let words: Vec<&str> = line.split_whitespace().collect();
    Ok(match words[..] {
        // These reads are linearizable at every member.
        ["balance", account] => answer(handle.read(Query::Balance(account.to_owned())).wait()?),
        ["total"] => answer(handle.read(Query::Total).wait()?),
        ["leader"] => handle.status().leader.ok_or("no leader is known")?.to_string(),
        ["id"] => handle.request_id().wait()?.to_string(),
        // Safe to repeat at any member, whatever the error was.
        ["once", id, ref command @ ..] => {
            response(handle.propose_once(id.parse()?, &command.join(" ").parse()?).wait()?)
        }
        _ => response(handle.propose(&line.parse()?).wait()?),
    })
}

fn answer(answer: Answer) -> String {
    match answer {
        Answer::Balance(money) => money.to_string(),
        Answer::Total { money, deposits } => format!("{money} from {deposits} deposits"),
    }
}

fn response(response: Result<u64, Refusal>) -> String {
    match response {
        Ok(balance) => balance.to_string(),
        Err(Refusal::Overdraft { balance }) => format!("refused: the balance is only {balance}"),
        Err(Refusal::TooMuchMoney) => "refused: there is not that much money".to_owned(),
    }
}
