//! Hashes that are the same on all nodes and in all versions. They don't protect against attacks.

/// Returns the 64-bit FNV-1a hash, with a final mixing step: the last bytes have little influence on
/// FNV.
pub fn hash(bytes: impl IntoIterator<Item = u8>) -> u64 {
    let add = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    mix(bytes.into_iter().fold(0xcbf2_9ce4_8422_2325, add))
}

/// Returns the 32-bit FNV-1a hash.
pub fn short_hash(bytes: &[u8]) -> u32 {
    let add = |hash: u32, byte: &u8| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
    bytes.iter().fold(0x811c_9dc5, add)
}

/// Returns the place of a server in the order of the node with this seed (rendezvous hashing).
pub fn rank(seed: u64, name: &str) -> u64 {
    mix(seed ^ hash(name.bytes()))
}

/// Lets each bit influence all others: the last steps of SplitMix64 (Steele, Lea and Flood 2014).
pub fn mix(number: u64) -> u64 {
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}
