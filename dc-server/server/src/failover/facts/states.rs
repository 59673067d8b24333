//! The states that one request reads. Each mirror is loaded once: with a later state, an answer could
//! lack the instances that its decision has counted.

use std::sync::Arc;

use state::view::CurrentState;
use topology::Datacenter;

use crate::federation::mirror::Mirrors;

pub(crate) struct RequestStates<'a> {
    pub(crate) local: Arc<CurrentState>,
    mirrors: &'a Mirrors,
    loaded: Vec<(Datacenter, Option<Arc<CurrentState>>)>,
}

impl<'a> RequestStates<'a> {
    pub(crate) fn new(local: Arc<CurrentState>, mirrors: &'a Mirrors) -> Self {
        Self { local, mirrors, loaded: Vec::new() }
    }

    /// Returns the mirrored state of a datacenter as it was when this request first read it; `None` if there
    /// is no mirror.
    pub(crate) fn mirror(&mut self, dc: &Datacenter) -> Option<Arc<CurrentState>> {
        if let Some((_, state)) = self.loaded.iter().find(|(name, _)| name == dc) {
            return state.clone();
        }
        let state = self.mirrors.get(dc).map(|mirror| mirror.view().load());
        self.loaded.push((dc.clone(), state.clone()));
        state
    }
}
