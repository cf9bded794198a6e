//! Whole processes: the binary, real ports on loopback, real signals, real disks.
//!
//! This is one test binary, so that it links once. Each test has its own [`cluster`]. Dropping the cluster checks every
//! log for panics and internal errors.

mod cluster;
mod collector;
mod http;
mod load;
mod ports;
mod process;

mod access;
mod addresses;
mod audit;
mod backup;
mod bench;
mod bodies;
mod bucket_keys;
mod changes;
mod command_line;
mod connections;
mod copies;
mod crashes;
mod directories;
mod disk_faults;
mod disk_space;
mod edits;
mod exact;
mod exact_commands;
mod examples;
mod failures;
mod garbage;
mod growing;
mod hang_ups;
mod index_commands;
mod indexes;
mod installed;
mod invited;
mod large_values;
mod local_cluster;
mod logs;
mod meeting;
mod mending;
mod overview;
mod parameters;
mod proxies;
mod releases;
mod routes;
mod sales;
mod secured;
mod sessions;
mod settings;
mod siblings;
mod signals;
mod site_commands;
mod sites;
mod tables;
mod tenant_commands;
mod tenants;
mod tls;
mod tokens;
mod top;
mod touch;
mod tracing;
mod verify;
mod watch_command;
mod whole_cluster;
