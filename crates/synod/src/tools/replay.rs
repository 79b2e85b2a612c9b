//! `synod replay`: shows a member's flight recording on the laboratory page or as text.

use crate::common::failure::{Done, Failure};
use crate::tools::lab;
use clap::Args;
use std::net::SocketAddr;
use std::path::PathBuf;
use synod_lab::Lab;

pub const EXAMPLE: &str = "\
Examples:
  synod serve --flight-recorder n1.encoded
  synod replay n1.encoded
  synod replay n1.encoded --text";

/// Options of `synod replay`.
#[derive(Args, Debug)]
pub struct Replay {
    /// Recording of `synod serve --flight-recorder`
    #[arg(value_name = "FILE")]
    pub recording: PathBuf,
    /// Listen address of the page
    #[arg(long = "listen-page", value_name = "HOST:PORT", default_value = "127.0.0.1:8411")]
    pub page: SocketAddr,
    /// Print the events instead of serving the page
    #[arg(long)]
    pub text: bool,
}

pub fn run(options: &Replay) -> Done {
    let path = options.recording.display();
    let bytes = std::fs::read(&options.recording);
    let mut recording =
        bytes::Bytes::from(bytes.map_err(|e| Failure::Usage(format!("Cannot read {path}: {e}.")))?);
    // The first line is the member's configuration in readable form. The recorded inputs follow.
    let encoded = recording.iter().position(|byte| *byte == b'\n').map_or(0, |end| end + 1);
    let encoded = recording.split_off(encoded);
    let mut events = synod_sim::Trace::new();
    let replayed =
        synod_sim::replay(encoded, &mut events).map_err(|e| Failure::Usage(format!("{path}: {e}")))?;
    if options.text {
        println!("{}", replayed.header);
        print!("{}", events.lines());
        return Ok(());
    }
    println!("member     {}, {} inputs", replayed.member, replayed.inputs);
    let lines = events.lines().lines().map(Box::from);
    let trace =
        synod_lab::Trace::new(replayed.header, lines).map_err(|e| Failure::Usage(format!("{path}: {e}")))?;
    lab::serve(Lab::new(options.page).with_trace(trace), "#replay")
}
