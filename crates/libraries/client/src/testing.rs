//! Temporary clusters for the tests of an application.

use crate::request::Effect;
use crate::{Client, Config, Error, Method, Request, Result};
use serde::de::IgnoredAny;
use std::io::{self, BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::{env, thread};
use tempfile::TempDir;

/// The member chooses free ports, elects itself soon, and stops even if the tests are killed.
const OPTIONS: [&str; 4] = [
    "--member=n1=127.0.0.1:0",
    "--listen-clients=127.0.0.1:0",
    "--election-timeout=200ms",
    "--until-stdin-closes",
];

/// An empty cluster of one member, without logins. Dropping it stops it, and deletes its data.
#[derive(Debug)]
pub struct Cluster {
    /// A client of this cluster.
    pub client: Client,
    _member: Member,
}

#[derive(Debug)]
struct Member {
    process: Child,
    _directory: TempDir,
}

impl Cluster {
    /// Starts the program `synod` from `PATH`, and waits until it serves requests.
    ///
    /// # Errors
    /// [`Error::Invalid`] if it cannot be started, and those of [`Client::call`].
    pub async fn start() -> Result<Cluster> {
        Cluster::start_program("synod").await
    }

    /// Same as [`Cluster::start`], with the path of that program.
    ///
    /// # Errors
    /// As [`Cluster::start`].
    pub async fn start_program(program: &str) -> Result<Cluster> {
        let failed =
            |why| Error::Invalid(format!("cannot start `{program}` ({why}): check that it is installed"));
        let mut member = Member::spawn(program).map_err(failed)?;
        let client = Client::new(Config::new([member.endpoint().map_err(failed)?]))?;
        // A new cluster would accept the newest features only a moment later.
        let finalize = Request::new(Method::POST, "/v1/upgrade/finalize");
        client.call::<IgnoredAny>(&finalize.effect(Effect::Idempotent)).await?;
        Ok(Cluster { client, _member: member })
    }
}

impl Member {
    fn spawn(program: &str) -> io::Result<Member> {
        let directory = TempDir::with_prefix("synod-test-")?;
        let mut command = Command::new(program);
        command.arg("serve").args(OPTIONS).arg("--data-dir").arg(directory.path().join("data"));
        // Settings for another cluster must not apply to this one.
        command
            .env_clear()
            .envs(env::vars_os().filter(|(name, _)| !name.as_encoded_bytes().starts_with(b"SYNOD_")));
        let process = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
        Ok(Member { process, _directory: directory })
    }

    /// Reads the log up to the client address, and discards the rest in the background.
    fn endpoint(&mut self) -> io::Result<String> {
        let mut log = BufReader::new(self.process.stderr.take().expect("it is piped"));
        let mut text = String::new();
        while log.read_line(&mut text)? > 0 {
            if let Some((endpoint, _)) =
                text.split_once("clients at ").and_then(|(_, rest)| rest.split_once(','))
            {
                thread::spawn(move || io::copy(&mut log, &mut io::sink()));
                return Ok(endpoint.to_owned());
            }
        }
        Err(io::Error::other(text))
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // Ignore errors: the member has stopped already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
