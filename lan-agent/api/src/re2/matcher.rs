//! Matches many texts with a bounded amount of work.
//!
//! In general, a search takes the size of the expression times the length of the text: seconds for `a[ab]{400}c` in the
//! notes of some checks. A lazy DFA only needs that time for each new state, and then one step for each byte. So the
//! room for its states bounds the work of all searches together.

use parking_lot::Mutex;
use regex_automata::{
    Input,
    hybrid::dfa::{Cache, DFA},
    nfa::thompson::{Compiler, NFA, WhichCaptures},
};

use super::{classes, syntax, translate};

#[derive(Debug)]
pub struct Matcher {
    dfa: DFA,
    /// `None` after it was full.
    states: Mutex<Option<Cache>>,
}

impl Matcher {
    /// Compiles an expression within `len_max` bytes, with `states_len_max` more for searches. The error has one line.
    pub(crate) fn new(
        pattern: &str,
        len_max: usize,
        states_len_max: usize,
    ) -> Result<Self, String> {
        syntax(pattern)?;
        let translated = translate(pattern);
        classes::check(&translated, len_max)?;
        let hir = regex_syntax::parse(&translated).map_err(super::reason)?;
        let config = NFA::config().nfa_size_limit(Some(len_max));
        let nfa = Compiler::new()
            .configure(config.which_captures(WhichCaptures::None))
            .build_from_hir(&hir)
            .map_err(|_| format!("Compiled regex exceeds size limit of {len_max} bytes."))?;
        let config = DFA::config().minimum_cache_clear_count(Some(0));
        let len_min = config.get_minimum_cache_capacity(&nfa).map_err(super::reason)?;
        let config = config.cache_capacity(len_min + states_len_max);
        let dfa = DFA::builder().configure(config).build_from_nfa(nfa).map_err(super::reason)?;
        Ok(Self { states: Mutex::new(Some(dfa.create_cache())), dfa })
    }

    /// Returns `None` if the work is used up, also for all further texts.
    pub fn matches(&self, text: &str) -> Option<bool> {
        let mut states = self.states.lock();
        let found = self.dfa.try_search_fwd(states.as_mut()?, &Input::new(text).earliest(true));
        if found.is_err() {
            *states = None;
        }
        found.ok().map(|end| end.is_some())
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        self.states.lock().is_none()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::re2::{COMPILED_LEN_MAX, compile};

    const STATES_LEN: usize = 16 * 1024;

    #[test]
    fn usual_expressions_match_any_number_of_texts() {
        for pattern in [r"(?i)^(web|api)-[^-]+-\d+$", r".*\bprod\b.*", r"^\pL+-.{1,20}$"] {
            let matcher = Matcher::new(pattern, COMPILED_LEN_MAX, STATES_LEN * 8).unwrap();
            assert!((0..20_000).all(|n| matcher.matches(&format!("Web-prod-{n}")) == Some(true)));
        }
    }

    #[test]
    fn an_expression_with_too_many_states_gives_up() {
        let matcher = Matcher::new("a[ab]{400}c", COMPILED_LEN_MAX, STATES_LEN).unwrap();
        let text: String = (0..500).map(|n| format!("{n:b}")).collect();
        assert_eq!(matcher.matches("abc"), Some(false));
        assert_eq!(matcher.matches(&text.replace('0', "a").replace('1', "b")), None);
        assert!(matcher.is_exhausted() && matcher.matches("abc").is_none());
    }

    proptest! {
        #[test]
        fn matches_like_a_complete_engine(
            pattern in r"(a|é|\.|\\b|\\B|\\w|\^|\$|\||\*|\?|\(\?i\)|\(\?m\)|\[\^a\]){0,6}",
            text in "[aAé \n]{0,6}",
        ) {
            let matcher = Matcher::new(&pattern, COMPILED_LEN_MAX, STATES_LEN);
            let complete = compile(&pattern, COMPILED_LEN_MAX);
            prop_assert_eq!(
                matcher.ok().map(|it| it.matches(&text)),
                complete.ok().map(|it| Some(it.is_match(&text)))
            );
        }
    }
}
