//! Encrypts and authenticates the packets of the pool with a shared key.
//!
//! ```text
//! plain  = [0][packet]
//! sealed = [1][nonce 12][AES-GCM ciphertext][tag 16]      AAD = "causeway-lan/1" + datacenter
//! ```
//!
//! A key ring contains the key for encryption and further keys that are still accepted, so that
//! keys can be rotated while members have different ones. An answer is encrypted with the key of the
//! packet that it answers: a node that has only the old key can join, and then get the new one.
//!
//! Half of each nonce is random and new at each start, the rest is a counter: a nonce repeats under
//! one key only if two starts draw the same 64 bits. Nodes with keys accept only encrypted packets,
//! except for what a generated key needs (`driver/clear_text.rs`). Replayed packets can be decrypted,
//! but the gossip engine ignores outdated information.

use std::net::SocketAddr;

use aws_lc_rs::aead::{
    AES_128_GCM, AES_192_GCM, AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey,
};
use base64::{Engine, prelude::BASE64_STANDARD};
use rand::{Rng, SeedableRng, rngs::SmallRng};
use topology::Datacenter;

use api::{catalog::Text, wrapped_base64};

/// Maximum number of keys in a ring: enough for a rotation and a previous one that was not
/// completed.
pub const KEYS_MAX: usize = 8;

/// Start of a key that the servers have generated, in base64. The mark is a part of the key, so that it
/// survives in the files and messages of all versions.
const GENERATED_PREFIX: &str = "Causeway";

const UNENCRYPTED: u8 = 0;
const ENCRYPTED: u8 = 1;
const TAG_LEN: usize = 16;
const CONTEXT: &str = "causeway-lan/1";

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EncryptionKeyError {
    #[error("a gossip key must be base64")]
    Encoding,
    #[error("a gossip key must be 16, 24 or 32 bytes long, not {0}")]
    Length(usize),
    #[error("a key ring holds at most {KEYS_MAX} keys, not {0}")]
    TooMany(usize),
}

/// A key of 16, 24 or 32 bytes. Never logged.
#[derive(Clone, derive_more::Debug)]
#[debug("Key(..)")]
pub struct EncryptionKey(std::sync::Arc<LessSafeKey>);

impl EncryptionKey {
    pub fn new(bytes: &[u8]) -> Result<Self, EncryptionKeyError> {
        let algorithm = match bytes.len() {
            16 => &AES_128_GCM,
            24 => &AES_192_GCM,
            32 => &AES_256_GCM,
            other => return Err(EncryptionKeyError::Length(other)),
        };
        let key = UnboundKey::new(algorithm, bytes)
            .map_err(|_| EncryptionKeyError::Length(bytes.len()))?;
        Ok(Self(std::sync::Arc::new(LessSafeKey::new(key))))
    }

    /// Parses a key in the format of `keygen` and `-encrypt`.
    pub fn parse(text: &str) -> Result<Self, EncryptionKeyError> {
        Self::new(&wrapped_base64::decode(text).map_err(|_| EncryptionKeyError::Encoding)?)
    }
}

/// Returns a marked key of 32 bytes in base64, for a datacenter whose operator has chosen none.
pub fn generated_key(random: [u8; 26]) -> Text {
    format!("{GENERATED_PREFIX}{}", BASE64_STANDARD.encode(random)).into()
}

/// Returns whether the servers have generated the primary key, so that no operator has given it to new agents.
pub fn is_generated<T: AsRef<str>>(keys: &[T]) -> bool {
    keys.first().is_some_and(|key| key.as_ref().starts_with(GENERATED_PREFIX))
}

/// The keys of a pool. The first one encrypts, all of them decrypt. Without keys, packets are not
/// encrypted.
#[derive(Debug, Clone, Default)]
pub struct KeyRing {
    keys: Vec<EncryptionKey>,
    is_generated: bool,
}

impl KeyRing {
    /// Creates an empty key ring: packets are not encrypted.
    pub fn plain() -> Self {
        Self::default()
    }

    /// Creates a key ring that encrypts with `primary` and also accepts the other keys.
    pub fn new(
        primary: EncryptionKey,
        others: Vec<EncryptionKey>,
    ) -> Result<Self, EncryptionKeyError> {
        let mut keys = vec![primary];
        keys.extend(others);
        if keys.len() > KEYS_MAX {
            Err(EncryptionKeyError::TooMany(keys.len()))
        } else {
            Ok(Self { keys, is_generated: false })
        }
    }

    /// Parses keys in the format of `keygen`, the primary one first.
    pub fn parse<T: AsRef<str>>(keys: &[T]) -> Result<Self, EncryptionKeyError> {
        let is_generated = is_generated(keys);
        let keys = keys.iter().map(|key| EncryptionKey::parse(key.as_ref()));
        let mut keys = keys.collect::<Result<Vec<_>, _>>()?.into_iter();
        let Some(primary) = keys.next() else { return Ok(Self::plain()) };
        Ok(Self { is_generated, ..Self::new(primary, keys.collect())? })
    }

    pub fn is_encrypting(&self) -> bool {
        !self.keys.is_empty()
    }

    pub(super) fn is_generated(&self) -> bool {
        self.is_generated
    }
}

/// Why a packet was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PacketError {
    /// Too short, or of an unknown version.
    Malformed,
    /// Not encrypted, although this pool requires it.
    Unencrypted,
    /// Encrypted with an unknown key, modified, or from another datacenter.
    WrongKey,
}

/// Returns whether a packet can be decrypted with a key. For fuzzing.
pub fn can_decrypt(dc: &Datacenter, key: EncryptionKey, packet: &[u8]) -> bool {
    let from = SocketAddr::from(([127, 0, 0, 1], 0));
    let ring = KeyRing { keys: vec![key], is_generated: false };
    PacketCipher::new(dc, ring, 0).decrypt_from(from, packet).is_ok()
}

/// Writes a packet to `out` without encrypting it, replacing its content.
pub(super) fn write_clear_text(packet: &[u8], out: &mut Vec<u8>) {
    out.clear();
    out.push(UNENCRYPTED);
    out.extend_from_slice(packet);
}

/// Returns the content of a packet; `None` if it is encrypted.
pub(super) fn read_clear_text(packet: &[u8]) -> Option<&[u8]> {
    packet.strip_prefix(&[UNENCRYPTED])
}

/// Encrypts and decrypts the packets of a node.
pub(super) struct PacketCipher {
    ring: KeyRing,
    context: Vec<u8>,
    rng: SmallRng,
    /// Random half of the nonce, new at each start.
    start: u64,
    count: u32,
    /// The sender of the last packet, and the position of its key in the ring.
    last_sender: Option<(SocketAddr, usize)>,
}

impl PacketCipher {
    pub(super) fn new(dc: &Datacenter, ring: KeyRing, seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let start = rng.next_u64();
        let context = format!("{CONTEXT}{dc}").into_bytes();
        Self { ring, context, rng, start, count: 0, last_sender: None }
    }

    pub(super) fn ring(&self) -> &KeyRing {
        &self.ring
    }

    pub(super) fn set_ring(&mut self, ring: KeyRing) {
        self.ring = ring;
        self.last_sender = None;
    }

    /// Writes the encrypted packet to `out`, replacing its content.
    pub(super) fn encrypt_for(&mut self, to: SocketAddr, packet: &[u8], out: &mut Vec<u8>) {
        let nonce = self.next_nonce();
        let answered = self.last_sender.filter(|(sender, _)| *sender == to);
        let Some(EncryptionKey(key)) = self.ring.keys.get(answered.map_or(0, |(_, key)| key))
        else {
            return write_clear_text(packet, out);
        };
        out.clear();
        out.push(ENCRYPTED);
        out.extend_from_slice(&nonce);
        let at = out.len();
        out.extend_from_slice(packet);
        let nonce = Nonce::assume_unique_for_key(nonce);
        let sealed = key.seal_in_place_separate_tag(
            nonce,
            Aad::from(self.context.as_slice()),
            &mut out[at..],
        );
        let tag = sealed.expect("AES-GCM encrypts up to 64 GiB");
        out.extend_from_slice(tag.as_ref());
    }

    pub(super) fn decrypt_from(
        &mut self,
        from: SocketAddr,
        packet: &[u8],
    ) -> Result<Vec<u8>, PacketError> {
        let (version, rest) = packet.split_first().ok_or(PacketError::Malformed)?;
        match *version {
            UNENCRYPTED if self.ring.is_encrypting() => Err(PacketError::Unencrypted),
            UNENCRYPTED => Ok(rest.to_vec()),
            ENCRYPTED => {
                let (key, packet) = self.decrypt_sealed(rest)?;
                self.last_sender = Some((from, key));
                Ok(packet)
            }
            _ => Err(PacketError::Malformed),
        }
    }

    /// Returns the position of the key in the ring, and the packet.
    fn decrypt_sealed(&self, sealed: &[u8]) -> Result<(usize, Vec<u8>), PacketError> {
        let (nonce, sealed) =
            sealed.split_first_chunk::<NONCE_LEN>().ok_or(PacketError::Malformed)?;
        let len = sealed.len().checked_sub(TAG_LEN).ok_or(PacketError::Malformed)?;
        let (ciphertext, tag) = sealed.split_at(len);
        let mut packet = vec![0; len];
        for (position, EncryptionKey(key)) in self.ring.keys.iter().enumerate() {
            let nonce = Nonce::assume_unique_for_key(*nonce);
            let aad = Aad::from(self.context.as_slice());
            if key.open_separate_gather(nonce, aad, ciphertext, tag, &mut packet).is_ok() {
                return Ok((position, packet));
            }
        }
        Err(PacketError::WrongKey)
    }

    fn next_nonce(&mut self) -> [u8; NONCE_LEN] {
        let mut nonce = [0; NONCE_LEN];
        nonce[..8].copy_from_slice(&self.start.to_be_bytes());
        nonce[8..].copy_from_slice(&self.count.to_be_bytes());
        self.count = match self.count.checked_add(1) {
            Some(count) => count,
            None => {
                self.start = self.rng.next_u64();
                0
            }
        };
        nonce
    }
}

#[cfg(test)]
mod tests {
    use std::{
        collections::BTreeSet,
        net::{IpAddr, Ipv4Addr},
    };

    use proptest::prelude::*;

    use super::*;

    fn key(byte: u8, len: usize) -> EncryptionKey {
        EncryptionKey::new(&vec![byte; len]).unwrap()
    }

    fn ring(keys: &[u8]) -> KeyRing {
        let mut keys = keys.iter().map(|byte| key(*byte, 32));
        KeyRing::new(keys.next().unwrap(), keys.collect()).unwrap()
    }

    fn cipher(dc: &str, ring: KeyRing, seed: u64) -> PacketCipher {
        PacketCipher::new(&dc.parse().unwrap(), ring, seed)
    }

    const PEER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 8301);

    impl PacketCipher {
        fn open(mut self, packet: &[u8]) -> Result<Vec<u8>, PacketError> {
            self.decrypt_from(PEER, packet)
        }
    }

    fn encrypted_packet(cipher: &mut PacketCipher, packet: &[u8]) -> Vec<u8> {
        let mut out = vec![9; 3];
        cipher.encrypt_for(PEER, packet, &mut out);
        out
    }

    #[test]
    fn members_decrypt_each_others_packets() {
        for len in [16, 24, 32] {
            let ring = KeyRing::new(key(1, len), Vec::new()).unwrap();
            let packet = encrypted_packet(&mut cipher("dc1", ring.clone(), 1), b"hello");
            assert_eq!(packet.len(), 1 + NONCE_LEN + 5 + TAG_LEN);
            assert_eq!(cipher("dc1", ring, 2).open(&packet), Ok(b"hello".to_vec()));
        }
    }

    #[test]
    fn other_key_or_datacenter_cannot_decrypt() {
        let packet = encrypted_packet(&mut cipher("dc1", ring(&[1]), 1), b"hello");
        assert_eq!(cipher("dc1", ring(&[2]), 1).open(&packet), Err(PacketError::WrongKey));
        assert_eq!(cipher("dc2", ring(&[1]), 1).open(&packet), Err(PacketError::WrongKey));
        assert_eq!(cipher("dc1", KeyRing::plain(), 1).open(&packet), Err(PacketError::WrongKey));
    }

    #[test]
    fn unencrypted_packets_are_rejected_with_a_key() {
        let packet = encrypted_packet(&mut cipher("dc1", KeyRing::plain(), 1), b"hello");
        assert_eq!(packet, b"\0hello");
        assert_eq!(cipher("dc1", KeyRing::plain(), 1).open(&packet), Ok(b"hello".to_vec()));
        assert_eq!(cipher("dc1", ring(&[1]), 1).open(&packet), Err(PacketError::Unencrypted));
    }

    #[test]
    fn key_rotation_keeps_members_connected() {
        // Old key only, new key accepted, new key used, old key removed. Adjacent steps are
        // compatible.
        let steps = [ring(&[1]), ring(&[1, 2]), ring(&[2, 1]), ring(&[2])];
        for pair in steps.windows(2) {
            for (from, to) in [(0, 1), (1, 0)] {
                let packet = encrypted_packet(&mut cipher("dc1", pair[from].clone(), 1), b"hello");
                let decrypted = cipher("dc1", pair[to].clone(), 2).open(&packet);
                assert_eq!(decrypted, Ok(b"hello".to_vec()));
            }
        }
    }

    #[test]
    fn answers_use_the_key_of_the_request() {
        let request = encrypted_packet(&mut cipher("dc1", ring(&[1]), 1), b"hello");
        let mut member = cipher("dc1", ring(&[2, 1]), 2);
        member.decrypt_from(PEER, &request).unwrap();
        let answer = encrypted_packet(&mut member, b"welcome");
        assert_eq!(cipher("dc1", ring(&[1]), 3).open(&answer), Ok(b"welcome".to_vec()));
        let mut other = Vec::new();
        member.encrypt_for(SocketAddr::new(PEER.ip(), 9), b"ping", &mut other);
        assert_eq!(cipher("dc1", ring(&[1]), 3).open(&other), Err(PacketError::WrongKey));
        member.set_ring(ring(&[2]));
        let packet = encrypted_packet(&mut member, b"ping");
        assert_eq!(cipher("dc1", ring(&[2]), 3).open(&packet), Ok(b"ping".to_vec()));
    }

    #[test]
    fn nonces_do_not_repeat_when_their_count_ends() {
        let mut cipher = cipher("dc1", ring(&[1]), 7);
        let mut seen = BTreeSet::new();
        for _ in 0..3 {
            cipher.count = u32::MAX - 1;
            for _ in 0..3 {
                seen.insert(cipher.next_nonce());
            }
        }
        assert!(seen.len() >= 8, "only the count that the test set back may repeat");
    }

    #[test]
    fn keys_have_the_lengths_of_ciphers() {
        assert_eq!(EncryptionKey::new(&[0; 20]).unwrap_err(), EncryptionKeyError::Length(20));
        assert_eq!(EncryptionKey::parse("***").unwrap_err(), EncryptionKeyError::Encoding);
        assert!(EncryptionKey::parse(" pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s=\n").is_ok());
        let many = vec![key(1, 16); KEYS_MAX];
        assert_eq!(KeyRing::new(key(0, 16), many).unwrap_err(), EncryptionKeyError::TooMany(9));
    }

    proptest! {
        #[test]
        fn modified_packets_are_rejected(packet: Vec<u8>, at: usize, flip in 1u8..) {
            let mut encrypted = encrypted_packet(&mut cipher("dc1", ring(&[1]), 1), &packet);
            let at = at % encrypted.len();
            encrypted[at] ^= flip;
            prop_assert!(cipher("dc1", ring(&[1]), 1).open(&encrypted).is_err());
        }

        #[test]
        fn invalid_packets_are_rejected(bytes: Vec<u8>) {
            prop_assert!(cipher("dc1", ring(&[1, 2]), 1).open(&bytes).is_err());
        }
    }
}
