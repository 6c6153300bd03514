//! Test servers, workloads and drivers for whole clusters.

pub mod capture;
#[cfg(target_os = "linux")]
pub mod csi;
#[cfg(target_os = "linux")]
pub mod distance;
pub mod intruder;
pub mod kube;
#[cfg(target_os = "linux")]
pub mod limited;
pub mod minio;
pub mod needs;
#[cfg(target_os = "linux")]
pub mod remount;
#[cfg(target_os = "linux")]
pub mod replay;
#[cfg(target_os = "linux")]
pub mod runner;
pub mod s3double;
pub mod secrets;
pub mod shell;
pub mod stack;
pub mod tree;
#[cfg(target_os = "linux")]
pub mod users;
pub mod versitygw;
pub mod wires;
