//! A few long bodies, of which the least recently used one is dropped first.

use std::{collections::VecDeque, sync::Arc};

use parking_lot::Mutex;

const BODIES_MAX: usize = 64;

/// For all bodies together. Beside them, there may be one body that is longer than this.
const BYTES_MAX: usize = 32 << 20;

/// With their lengths; the last used one first.
pub struct RecentBodies<T>(Mutex<VecDeque<(Arc<T>, usize)>>);

impl<T> RecentBodies<T> {
    pub(crate) fn find(&self, is_wanted: impl Fn(&T) -> bool) -> Option<Arc<T>> {
        let mut recent = self.0.lock();
        let position = recent.iter().position(|(body, _)| is_wanted(body))?;
        let (body, len) = recent.remove(position)?;
        recent.push_front((body.clone(), len));
        Some(body)
    }

    pub(crate) fn add(&self, body: Arc<T>, len: usize, is_replaced: impl Fn(&T) -> bool) {
        let mut recent = self.0.lock();
        let mut total = 0;
        let mut has_oversized = false;
        recent.retain(|(body, _)| !is_replaced(body));
        recent.push_front((body, len));
        recent.truncate(BODIES_MAX);
        recent.retain(|(_, len)| {
            if *len > BYTES_MAX {
                return !std::mem::replace(&mut has_oversized, true);
            }
            total += len;
            total <= BYTES_MAX
        });
    }
}

impl<T> Default for RecentBodies<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_recently_used_body_is_dropped_at_either_limit() {
        for (len, fitting) in [(1, BODIES_MAX), (BYTES_MAX / 4, 4)] {
            let bodies = RecentBodies::default();
            let has = |number| bodies.find(|it| *it == number).is_some();
            for number in 0..=fitting {
                bodies.add(Arc::new(number), len, |_| false);
                assert!(has(0));
            }
            assert!(!has(1) && (2..=fitting).all(has));
        }
    }

    #[test]
    fn one_oversized_body_stays_beside_the_others() {
        let bodies = RecentBodies::default();
        for (number, len) in [(0, 1), (1, BYTES_MAX + 1), (2, BYTES_MAX + 1), (3, 1)] {
            bodies.add(Arc::new(number), len, |_| false);
        }
        let kept = [0, 1, 2, 3].map(|number| bodies.find(|it| *it == number).is_some());
        assert_eq!(kept, [true, false, true, true]);
    }
}
