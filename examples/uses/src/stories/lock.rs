//! A lock, and a document that only the holder of the lock may write.
//!
//! It needs *linearizable* consistency and a *fencing token*. A holder that was paused, for example by
//! garbage collection, cannot know that somebody else has the lock now. Checking before the write does not
//! help, because the answer may be outdated by the time of the write. Therefore each holder gets a larger
//! number, and the document refuses writes with an old number. Lock and document are in one keyspace, so one
//! transaction can check the number and write.
//!
//! One level below, *sequential* and without the number, the holder only asks its member whether it still has
//! the lock.

use crate::{Client, Cluster, Ending, Error, N1, N3, say, tell};
use std::process::ExitCode;

pub fn run() -> ExitCode {
    tell(
        "A holder of a lock falls asleep, and wakes up after it was taken from her",
        ("Linearizable, with a fencing token in every write", fenced),
        ("sequential, with a look at the lock before every write", looked_at),
    )
}

/// Takes the lock from `before`. Returns the lock's new value, whose number is one larger.
fn take(client: &mut Client, before: Option<&str>, person: &str) -> Result<String, Error> {
    let number = before.and_then(|held| held.split(' ').next()?.parse::<u64>().ok()).unwrap_or(0) + 1;
    let held = format!("{number} {person}");
    match client.put_if("lock", before, &held)? {
        true => Ok(held),
        false => Err(Error::Broken(format!("the lock was not held by {before:?}"))),
    }
}

fn fenced(cluster: &Cluster) -> Result<Ending, Error> {
    cluster.create("office", "linearizable")?;
    let mut ann = cluster.client(N3, "office");
    let mut ben = cluster.client(N1, "office");
    let anns = take(&mut ann, None, "ann")?;
    say!("Ann, at n3, takes the lock: \"{anns}\". She begins to write, and falls asleep; n3 is cut off.");
    cluster.cut_n3_off()?;

    let bens = take(&mut ben, Some(&anns), "ben")?;
    say!("Ben, at n1, takes the lock from her: \"{bens}\".");
    let write =
        |client: &mut Client, held: &str, words: &str| client.put_while(("lock", held), "document", words);
    let ben_wrote = write(&mut ben, &bens, "by ben")?;
    say!("Ben writes, if the lock is \"{bens}\": {}.", done(ben_wrote));

    cluster.heal()?;
    let ann_wrote = write(&mut ann, &anns, "by ann")?;
    say!("The link is mended, Ann wakes up and writes, if the lock is \"{anns}\": {}.", done(ann_wrote));
    ending(&mut ben, ben_wrote && !ann_wrote)
}

fn looked_at(cluster: &Cluster) -> Result<Ending, Error> {
    cluster.create("office-below", "sequential")?;
    let mut ann = cluster.client(N3, "office-below");
    let mut ben = cluster.client(N1, "office-below");
    let anns = take(&mut ann, None, "ann")?;
    // Ann's session includes her write, so n3 has applied it once it answers.
    ann.get("lock")?;
    say!("Ann, at n3, takes the lock. She begins to write, and falls asleep; n3 is cut off.");
    cluster.cut_n3_off()?;

    take(&mut ben, Some(&anns), "ben")?;
    ben.put("document", "by ben")?;
    say!("Ben, at n1, takes the lock from her, and writes.");

    let is_hers = ann.get("lock")?.as_deref() == Some(&anns);
    say!("Ann wakes up and asks n3 whether the lock is hers: {}.", if is_hers { "yes" } else { "no" });
    cluster.heal()?;
    if is_hers {
        ann.put("document", "by ann")?;
        say!("The link is mended, and Ann writes: done.");
    }
    // Ann's session includes the last write. Ben's member may not have it yet, which is allowed at this
    // level.
    ending(&mut ann, true)
}

fn ending(reader: &mut Client, as_told: bool) -> Result<Ending, Error> {
    let document = reader.get("document")?.unwrap_or_default();
    say!("The document is \"{document}\".");
    Ok(match document.as_str() {
        "by ben" if as_told => Ending::Kept("only who held the lock has written"),
        _ => Ending::Broken("what the holder of the lock wrote was lost to somebody who did not hold it"),
    })
}

fn done(done: bool) -> &'static str {
    if done { "done" } else { "not done, it is not" }
}
