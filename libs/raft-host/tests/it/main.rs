//! Integration tests of the raft host.

mod bootstrap;
mod chaos;
mod checkpoints;
mod cluster;
mod disks;
mod groups;
mod grpc;
mod load;
mod moves;
mod narrow;
mod pipeline;
mod recover;
mod resign;
mod sleep;
mod support;
mod surplus;
mod transfer;
