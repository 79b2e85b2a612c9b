//! Integration tests of the simulator. They are one program, because each program takes a minute to build.

mod adversary;
mod bank;
mod coordination;
mod effort;
mod figures;
mod flp;
mod golden_trace;
mod groups;
mod health;
mod identity;
mod keyspaces;
mod leases;
mod locks;
mod members;
mod proofs;
mod repairs;
mod services;
mod space;
mod swarm;
mod topologies;
mod upgrades;
mod watches;
mod weak;
mod work;
mod world;
mod zookeeper;
