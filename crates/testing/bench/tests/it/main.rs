//! Integration tests of the load generator. They are one program, because each program takes a minute to
//! build.

mod etcd;
mod etcd_process;
mod server;
