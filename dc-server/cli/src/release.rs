//! Version of this program and, for `make release`, the commit that it was built from.

pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The commit of a build. `main` passes it down, so that a new commit recompiles no library.
#[derive(Debug, Clone, Copy, Default)]
pub struct Revision {
    /// Ends with `+CHANGES` if the sources were modified, as in Consul; empty if unknown.
    pub commit: &'static str,
    /// Date of the commit (RFC 3339); `None` if unknown.
    pub date: Option<&'static str>,
}
