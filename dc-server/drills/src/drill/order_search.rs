//! Searches an order of concurrent calls that explains all their outcomes.
//!
//! The search of Wing and Gong with Lowe's memoisation ("Testing for linearizability", 2017): try
//! each call that may come next, and remember the pairs of (executed calls, state) that led
//! nowhere. What the calls do, and which ones may come next, is up to a [`CallModel`].

use std::{collections::HashSet, hash::Hash};

/// Number of calls that an explanation shows before and after the point where no call fits.
const EXPLAINED_MAX: usize = 12;

/// Calls in the order of their begin, and what they do to a state.
pub trait CallModel {
    type State: Clone + Default + Eq + Hash;

    /// Returns the number of calls.
    fn count(&self) -> usize;

    /// Whether the outcome of a call is known. Others can be omitted.
    fn is_known(&self, call: usize) -> bool;

    /// Applies a call to a state. Returns `None` if its outcome is impossible there.
    fn apply(&self, call: usize, placed: &PlacedCalls, state: &Self::State) -> Option<Self::State>;

    /// Returns the candidates for the next call, best last.
    fn candidates(&self, placed: &PlacedCalls, state: &Self::State) -> Vec<usize>;

    /// Describes a call in one line.
    fn describe(&self, call: usize) -> String;
}

/// Why no order was found, with the end of the longest valid order, then the calls that cannot follow
/// it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SearchFailure {
    /// There is none.
    NoValidOrder(String),
    /// The search exceeded its limit.
    Undecided(String),
}

/// The executed calls, as a bit set without the words at its start that are full.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct PlacedCalls {
    full_words: usize,
    words: Vec<u64>,
}

/// A node of the search: executed calls, resulting state, candidates for the next call.
struct SearchFrame<S> {
    placed: PlacedCalls,
    state: S,
    next: Vec<usize>,
}

impl PlacedCalls {
    pub fn contains(&self, call: usize) -> bool {
        let Some(word) = (call / 64).checked_sub(self.full_words) else { return true };
        self.words.get(word).is_some_and(|word| word >> (call % 64) & 1 == 1)
    }

    /// Returns the calls that were not executed, of `count` calls.
    pub fn open(&self, count: usize) -> impl Iterator<Item = usize> {
        (self.full_words * 64..count).filter(|call| !self.contains(*call))
    }

    /// Returns the set with another call.
    pub fn with(&self, call: usize) -> Self {
        let Self { mut full_words, mut words } = self.clone();
        let word = call / 64 - full_words;
        words.resize(words.len().max(word + 1), 0);
        words[word] |= 1 << (call % 64);
        while words.first() == Some(&u64::MAX) {
            words.remove(0);
            full_words += 1;
        }
        Self { full_words, words }
    }
}

/// Searches an order with all calls whose outcome is known, in a limited number of steps.
pub fn find_order<M: CallModel>(model: &M, steps_max: usize) -> Result<(), SearchFailure> {
    let is_known = |call| usize::from(model.is_known(call));
    let known: usize = (0..model.count()).map(is_known).sum();
    let frame = |placed: PlacedCalls, state: M::State| {
        let next = model.candidates(&placed, &state);
        SearchFrame { placed, state, next }
    };
    let mut order = Vec::new();
    let mut longest = Vec::new();
    let mut placed_known = 0;
    let mut visited = HashSet::new();
    let mut stack = vec![frame(PlacedCalls::default(), M::State::default())];
    for _ in 0..=steps_max {
        if placed_known == known {
            return Ok(());
        }
        let Some(top) = stack.last_mut() else {
            return Err(SearchFailure::NoValidOrder(explanation(model, &longest)));
        };
        let Some(call) = top.next.pop() else {
            stack.pop();
            placed_known -= order.pop().map_or(0, is_known);
            continue;
        };
        let Some(state) = model.apply(call, &top.placed, &top.state) else { continue };
        let placed = top.placed.with(call);
        if !visited.insert((placed.clone(), state.clone())) {
            continue;
        }
        stack.push(frame(placed, state));
        order.push(call);
        placed_known += is_known(call);
        if order.len() > longest.len() {
            longest.clone_from(&order);
        }
    }
    Err(SearchFailure::Undecided(explanation(model, &longest)))
}

fn explanation(model: &impl CallModel, longest: &[usize]) -> String {
    let shown = longest.len().saturating_sub(EXPLAINED_MAX);
    let placed = longest[shown..].iter().map(|call| format!("    {}\n", model.describe(*call)));
    let open = (0..model.count()).filter(|call| !longest.contains(call)).take(EXPLAINED_MAX);
    placed.chain(open.map(|call| format!("  ? {}\n", model.describe(call)))).collect()
}
