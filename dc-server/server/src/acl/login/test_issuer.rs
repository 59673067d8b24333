//! Signs tokens with generated keys, without the library that verifies them. For tests of this crate, and
//! of others with the feature `fixtures`.

#![allow(clippy::unwrap_used, reason = "only tests use this module")]

use aws_lc_rs::{
    encoding::AsDer,
    rand::SystemRandom,
    rsa::KeySize,
    signature::{
        ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair, RSA_PKCS1_SHA256,
        RsaKeyPair,
    },
};
use base64::{
    Engine,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD},
};
use serde_json::{Value, json};

type Signer<'a> = &'a dyn Fn(&[u8]) -> Vec<u8>;

pub enum TestKey {
    Rsa(Box<RsaKeyPair>),
    Ec(EcdsaKeyPair),
    Ed(Ed25519KeyPair),
}

impl TestKey {
    pub fn rsa() -> Self {
        Self::Rsa(Box::new(RsaKeyPair::generate(KeySize::Rsa2048).unwrap()))
    }

    pub fn ec() -> Self {
        Self::Ec(EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap())
    }

    pub fn ed() -> Self {
        Self::Ed(Ed25519KeyPair::generate().unwrap())
    }

    /// Signs a token; `id` is empty for a header without key ID.
    pub fn sign(&self, id: &str, claims: &Value) -> String {
        let (algorithm, sign): (_, Signer<'_>) = match self {
            Self::Rsa(key) => ("RS256", &|message| {
                let mut signature = vec![0; key.public_modulus_len()];
                key.sign(&RSA_PKCS1_SHA256, &SystemRandom::new(), message, &mut signature).unwrap();
                signature
            }),
            Self::Ec(key) => ("ES256", &|message| {
                key.sign(&SystemRandom::new(), message).unwrap().as_ref().to_vec()
            }),
            Self::Ed(key) => ("EdDSA", &|message| key.sign(message).as_ref().to_vec()),
        };
        let mut header = json!({ "alg": algorithm, "typ": "JWT" });
        if !id.is_empty() {
            header["kid"] = id.into();
        }
        encode(&header, claims, sign)
    }

    pub fn pem(&self) -> String {
        let der = match self {
            Self::Rsa(key) => key.public_key().as_der(),
            Self::Ec(key) => key.public_key().as_der(),
            Self::Ed(key) => key.public_key().as_der(),
        };
        to_pem("PUBLIC KEY", der.unwrap().as_ref())
    }

    /// Returns the private key. Only for ECDSA.
    pub fn private_pem(&self) -> String {
        let Self::Ec(key) = self else { panic!("an ECDSA key") };
        to_pem("PRIVATE KEY", key.to_pkcs8v1().unwrap().as_ref())
    }

    /// Returns the public key as in a JWKS document. Only for ECDSA.
    pub fn jwk(&self, id: &str) -> Value {
        let Self::Ec(key) = self else { panic!("an ECDSA key") };
        let (x, y) = key.public_key().as_ref()[1..].split_at(32);
        let [x, y] = [x, y].map(|part| URL_SAFE_NO_PAD.encode(part));
        json!({ "kty": "EC", "crv": "P-256", "use": "sig", "kid": id, "x": x, "y": y })
    }
}

fn to_pem(label: &str, der: &[u8]) -> String {
    let text = STANDARD.encode(der);
    let lines: Vec<&str> =
        text.as_bytes().chunks(64).map(|line| str::from_utf8(line).unwrap()).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}

/// Encodes a token with any header and signature.
pub fn encode(header: &Value, claims: &Value, sign: impl Fn(&[u8]) -> Vec<u8>) -> String {
    let [header, claims] = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
    let message = format!("{header}.{claims}");
    let signature = URL_SAFE_NO_PAD.encode(sign(message.as_bytes()));
    format!("{message}.{signature}")
}
