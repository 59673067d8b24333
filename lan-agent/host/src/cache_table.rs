//! A lock-free cache.
