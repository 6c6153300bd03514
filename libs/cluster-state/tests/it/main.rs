//! Random histories of the cluster's state, checked after every command. A failing case prints its seed and commands
//! and is kept in `proptest-regressions/`; `PROPTEST_CASES=N` runs more.

mod families;
mod fixture;
mod golden;
mod heal;
mod history;
mod moves;
mod plan;
mod recover;
mod sources;
mod spread;
mod steps;
mod tokens;
mod volume_keys;
