//! The replicated logs: golden scripts and seeded random runs.

mod cluster;
mod host;
mod hostile;
mod multi_paxos;
mod oracle;
mod random;
mod random_runs;
mod recovery;
mod schedules;
mod script;
mod scripts;
mod segments;
mod subjects;
mod topologies;
mod viewstamped;
mod wire;
mod zab;
