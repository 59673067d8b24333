//! The names of the data that drills write. Servers leave this data out when they record what callers use.

/// Prefix of all keys that drills write.
pub const KEY_PREFIX: &str = "drill/";

/// The service whose instances drills register and deregister.
pub const TEST_SERVICE: &str = "drill-visitor";
