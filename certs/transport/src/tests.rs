//! Endpoints on an in-memory network with a paused clock.

mod abuse;
mod calls;
mod certificates;
mod channels;
mod crowds;
mod enrolled_agents;
mod enrolments;
mod heartbeats;
mod log;
mod nodes;
mod paths;
mod queues;
mod rare_pings;
mod rejections;
mod repetitions;
mod rotation;
