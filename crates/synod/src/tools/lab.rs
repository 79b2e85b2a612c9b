//! `synod lab`: serves the laboratory page, or exports a run as one HTML file.

use crate::common::failure::{Done, Failure};
use crate::common::runtime::{asked_to_stop, block_on};
use clap::{Args, Subcommand};
use std::net::SocketAddr;
use std::path::PathBuf;
use synod_lab::Lab;

pub const EXAMPLE: &str = "\
Examples:
  synod lab
  # One run as a file that needs no server
  synod sim --nodes 3 --seed 7 --for 5s --print-script > run.synod
  synod lab export run.synod --out run.html";

/// Options of `synod lab`.
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub struct LabOptions {
    #[command(subcommand)]
    pub command: Option<LabCommand>,
    /// Listen address of the page
    #[arg(long = "listen-page", value_name = "HOST:PORT", default_value = "127.0.0.1:8411")]
    pub page: SocketAddr,
}

/// Subcommands of `synod lab`.
#[derive(Subcommand, Debug)]
pub enum LabCommand {
    /// Write a run as one HTML file, which needs neither a server nor a network
    Export(Export),
}

/// Options of `synod lab export`.
#[derive(Args, Debug)]
pub struct Export {
    /// Simulation script: see docs/reference/scripts.md
    pub script: PathBuf,
    /// HTML file to write
    #[arg(long, value_name = "FILE")]
    pub out: PathBuf,
}

pub fn run(options: &LabOptions) -> Done {
    match &options.command {
        Some(LabCommand::Export(options)) => export(options),
        None => serve(options.page),
    }
}

fn export(options: &Export) -> Done {
    let from = options.script.display();
    let to = options.out.display();
    let script = synod_text_file::read(&options.script)
        .map_err(|e| Failure::Usage(format!("Cannot read {from}: {e}.")))?;
    let trace = synod_lab::simulate(&script).map_err(|e| match e.line {
        0 => Failure::Usage(format!("{from}: {}", e.error)),
        line => Failure::Usage(format!("{from}: line {line}: {}", e.error)),
    })?;
    let page = synod_lab::export(&trace).map_err(|e| Failure::Usage(e.to_string()))?;
    std::fs::write(&options.out, page).map_err(|e| Failure::Usage(format!("Cannot write {to}: {e}.")))
}

fn serve(address: SocketAddr) -> Done {
    block_on(async {
        let page = Lab::new(address).bind().await.map_err(|e| Failure::Usage(e.to_string()))?;
        println!("page       {}", page.url());
        println!("stop       Ctrl-C");
        page.serve(asked_to_stop()).await.map_err(|e| Failure::Stopped(e.to_string()))
    })
}
