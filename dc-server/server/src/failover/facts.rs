//! What a decision is about, and what it reads. Nothing here decides who answers.
//!
//! | module | content |
//! | --- | --- |
//! | `subject`, `scope`, `target` | what a caller asks for, the part of a service that it selects, and the instances in one datacenter |
//! | `view` | all inputs of a decision at one moment |
//! | `states` | the local state and the mirrors, loaded once for each request |
//! | `counts`, `size` | how many instances a target has now, and how many it normally has |
//! | `outages` | whether a mirror is confirmed since the last outage of its datacenter |

pub mod counts;
pub mod outages;
pub(super) mod scope;
pub(super) mod size;
pub(super) mod states;
pub mod subject;
pub mod target;
pub mod view;
