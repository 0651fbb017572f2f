//! duramen's promises, tested from outside its modules: one file for each promise, one binary.

#![allow(clippy::disallowed_methods, reason = "tests use real files and clocks")]
#![allow(missing_docs)]
#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod access;
mod alerts;
mod backup;
mod bad_days;
mod bench;
mod cluster;
mod compaction;
mod confirmation;
mod controller;
mod crash_loops;
mod crash_reports;
mod damage;
mod deleted_records;
mod diagnosis;
mod dns;
mod dry_run;
mod duplicates;
mod edge;
mod every_command;
mod fault_domains;
mod files_in;
mod filters;
mod frontends;
mod full_disk;
mod groups;
mod harness;
mod holes;
mod hostile;
mod http_api;
mod journal;
mod log_lines;
mod mcp;
mod mirror;
mod observe;
mod open_files;
mod panic_storm;
mod partition_transactions;
mod partitions;
mod plugins;
mod producers;
mod queue;
mod queue_answers;
mod queue_dead_letters;
mod queue_faults;
mod queue_program;
mod queue_shards;
mod queue_workers;
mod read_limits;
mod readers;
mod real_input;
mod restore;
mod services;
mod shards;
mod telemetry;
mod tidy;
mod tiering;
mod tls;
mod typed;
mod untrusted;
mod upgrade;
mod verify;
mod wildcard;
