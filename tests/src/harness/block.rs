//! Reserves a block of loopback addresses for a test: 127.x.y.0/24.
//!
//! Listening on a port of the last address reserves the block, so the reservation ends with the
//! process. The search starts at a position derived from the process ID, to avoid conflicts between
//! tests that start together.

use std::{
    net::{IpAddr, Ipv4Addr, TcpListener},
    process,
    sync::atomic::{AtomicU32, Ordering},
};

/// The port that reserves a block. Nothing else uses it.
const CLAIM_PORT: u16 = 47_999;

/// Number of blocks, from 127.64.0.0 to 127.127.255.0. People rarely use these manually.
const BLOCKS: u32 = 64 * 256;

/// The addresses 127.x.y.1 to 127.x.y.253, reserved until it is dropped.
#[derive(Debug)]
pub struct Block {
    high: u8,
    low: u8,
    _claim: TcpListener,
}

impl Block {
    pub fn claim() -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let begin = process::id().wrapping_mul(2_654_435_761) >> 8; // Knuth's multiplicative hash
        for _ in 0..BLOCKS {
            let number = (begin + NEXT.fetch_add(1, Ordering::Relaxed)) % BLOCKS;
            let [_, _, high, low] = number.to_be_bytes();
            let high = 64 + high;
            let last = Ipv4Addr::new(127, high, low, 254);
            if let Ok(claim) = TcpListener::bind((last, CLAIM_PORT)) {
                return Self { high, low, _claim: claim };
            }
        }
        panic!("no free block of loopback addresses among {BLOCKS}");
    }

    pub fn host(&self, number: u8) -> IpAddr {
        assert!((1..254).contains(&number), "invalid host number {number}");
        Ipv4Addr::new(127, self.high, self.low, number).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claimed_blocks_are_distinct() {
        let one = Block::claim();
        let other = Block::claim();
        assert_ne!(one.host(1), other.host(1));
    }
}
