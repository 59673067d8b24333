//! Drills, and the local federations that they run on.

mod applications;
mod mesh;
mod production;
mod runs;
mod topology_runs;
