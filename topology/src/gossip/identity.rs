//! Identity of a member in SWIM: its address and boot number.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// Maximum difference between two boot numbers that count as the same process. A process adds one
/// each time that it rejoins after being marked as failed or rejected. A restart normally adds more
/// than this, because the first boot number of a process is its start time in milliseconds.
const RENEWALS_MAX: u64 = 100;

/// Tells whether two boot numbers for an address count as the same process: they differ by at most
/// `RENEWALS_MAX`, so rejoins can explain the difference.
pub(crate) fn is_same_process(one: u64, other: u64) -> bool {
    one.abs_diff(other) <= RENEWALS_MAX
}

/// Address and boot number of a member. Of two identities with the same address, the one with the
/// higher boot number replaces the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct SwimIdentity {
    pub(crate) addr: SocketAddr,
    /// Increases with every start, and by one when the member rejoins after being marked as failed
    /// or rejected. To refute a record about itself that has a higher boot number, the member takes
    /// that number plus one.
    pub(crate) boot: u64,
}

impl foca::Identity for SwimIdentity {
    type Addr = SocketAddr;

    fn renew(&self) -> Option<Self> {
        Some(Self { boot: self.boot.checked_add(1)?, ..*self })
    }

    fn addr(&self) -> SocketAddr {
        self.addr
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        self.boot > adversary.boot
    }
}
