//! The engines against real servers in this process, and in-memory stores that fail.

mod copy;
mod restore;
mod rig;
mod verify;
