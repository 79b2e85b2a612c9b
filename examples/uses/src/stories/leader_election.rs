//! Leader election: one of several workers leads, and the others wait.
//!
//! It needs *linearizable* consistency. A worker works only if it has just read that it is the leader, and
//! stops when it cannot read that. (It can still lose the leadership between the read and the work; `lock`
//! shows that problem.)
//!
//! One level below, *sequential*, a partitioned member still answers with the old leader.
//!
//! Synod has no leases yet, so another worker deposes a leader that seems to have crashed. It uses a
//! compare-and-set on the leader that it knew, so only one of several candidates succeeds.

use crate::{Client, Cluster, Ending, Error, N1, N3, eventually, say, tell};
use std::process::ExitCode;

/// Key of the current leader. Its value is the number of the term and a name.
const OFFICE: &str = "leader";

pub fn run() -> ExitCode {
    tell(
        "Two workers, of whom one leads",
        ("Linearizable: who cannot be told that they lead, do not", |cluster| {
            hand_over(cluster, "office", "linearizable")
        }),
        ("sequential: who are not told otherwise, lead", |cluster| {
            hand_over(cluster, "office-below", "sequential")
        }),
    )
}

/// A worker, and the value that makes it the leader.
struct Worker {
    entry: &'static str,
    client: Client,
}

impl Worker {
    /// Becomes the leader if the current leader is `before`. Returns false otherwise.
    fn stand(&mut self, before: Option<&str>) -> Result<bool, Error> {
        self.client.put_if(OFFICE, before, self.entry)
    }

    /// True if the worker may work, because it has just read that it is the leader.
    fn leads(&mut self) -> Result<bool, Error> {
        match self.client.get(OFFICE) {
            Ok(leader) => {
                let leader = leader.unwrap_or_else(|| "nobody".into());
                say!("{} asks who leads: {leader}.", self.entry);
                Ok(leader == self.entry)
            }
            Err(Error::Refused { message, .. }) => {
                say!("{} asks who leads: no answer ({message}).", self.entry);
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }
}

fn hand_over(cluster: &Cluster, keyspace: &str, model: &str) -> Result<Ending, Error> {
    cluster.create(keyspace, model)?;
    let mut ann = Worker { entry: "1 ann", client: cluster.client(N3, keyspace) };
    let mut ben = Worker { entry: "2 ben", client: cluster.client(N1, keyspace) };
    if !ann.stand(None)? {
        return Err(Error::Broken("nobody led, and yet Ann could not".into()));
    }
    // Ann's session includes her election, so this waits until n3 has applied it.
    eventually("Ann leads", || Ok(ann.leads()?.then_some(())))?;

    cluster.cut_n3_off()?;
    say!("n3, where Ann asks, is cut off. Ben, at n1, hears nothing of her and stands for leader.");
    if !ben.stand(Some("1 ann"))? {
        return Err(Error::Broken("Ben knew who led, and yet could not depose her".into()));
    }
    let ann_works = ann.leads()?;
    let ben_works = ben.leads()?;
    cluster.heal()?;
    Ok(match (ann_works, ben_works) {
        (false, true) => {
            Ending::Kept("one worker works, and the one that might have been deposed has stopped")
        }
        (true, true) => Ending::Broken("two workers work, and each believes that it is alone"),
        _ => Ending::Broken("nobody works"),
    })
}
