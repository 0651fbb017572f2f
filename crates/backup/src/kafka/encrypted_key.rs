//! Decrypts a PKCS #8 private key with `ssl.key.password`, as Kafka's tools do.

use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockModeDecrypt, KeyIvInit};
use pkcs5::der::asn1::{AnyRef, OctetStringRef};
use pkcs5::der::{self, Decode};
use pkcs5::{AlgorithmIdentifierRef, EncryptionScheme, ObjectIdentifier};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::pki_types::pem::PemObject;

const LABEL: &str = "ENCRYPTED PRIVATE KEY-----";
/// The OID of the PKCS #12 encryption scheme of `openssl pkcs8 -v1 PBE-SHA1-3DES`, which the `pkcs5` crate lacks. Keys
/// for Kafka often use this scheme, because older versions of Java cannot read OpenSSL's default one.
const PBE_SHA1_3DES: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.12.1.3");
const SHA1_BLOCK_BYTES: usize = 64;
/// The PKCS #12 purpose id that makes [`derive`] produce an encryption key.
const KEY_PURPOSE: u8 = 1;
const KEY_BYTES: usize = 24;
/// The PKCS #12 purpose id that makes `derive` produce an initialisation vector.
const IV_PURPOSE: u8 = 2;
const IV_BYTES: usize = 8;

const UNSUPPORTED: &str = "the key is damaged, or encrypted with neither PBES2 nor PBE-SHA1-3DES: \
    convert it with `openssl pkcs8 -topk8 -v2 aes256 -in FILE -out key.pem`";
const WRONG_PASSWORD: &str = "ssl.key.password does not decrypt the key";

/// Decrypts the first encrypted private key in `pem`. Returns `None` if there is no encrypted key.
pub(super) fn decrypt(
    pem: &[u8],
    password: Option<&str>,
) -> Result<Option<PrivatePkcs8KeyDer<'static>>, &'static str> {
    let pem = String::from_utf8_lossy(pem);
    let Some(begin) = pem.find(&format!("-----BEGIN {LABEL}")) else { return Ok(None) };
    let password = password.ok_or("the key is encrypted: give its password in ssl.key.password")?;
    // The PEM parser skips `ENCRYPTED PRIVATE KEY` sections, so relabel this one as a plain private key.
    let relabelled = pem[begin..].replace(LABEL, "PRIVATE KEY-----");
    let section = PrivatePkcs8KeyDer::from_pem_slice(relabelled.as_bytes());
    let section = section.map_err(|_| UNSUPPORTED)?;
    let (algorithm, ciphertext) = split(section.secret_pkcs8_der()).map_err(|_| UNSUPPORTED)?;
    let key = if algorithm.oid == PBE_SHA1_3DES {
        decrypt_sha1_3des(algorithm.parameters.ok_or(UNSUPPORTED)?, password, ciphertext)?
    } else {
        let scheme = EncryptionScheme::try_from(algorithm).map_err(|_| UNSUPPORTED)?;
        scheme.decrypt(password, ciphertext).map_err(|error| match error {
            pkcs5::Error::DecryptFailed => WRONG_PASSWORD,
            _ => UNSUPPORTED,
        })?
    };
    // One wrong password in 256 yields valid padding, so check that the result is valid DER too.
    AnyRef::from_der(&key).map_err(|_| WRONG_PASSWORD)?;
    Ok(Some(key.into()))
}

/// Splits an `EncryptedPrivateKeyInfo` (RFC 5958) into its algorithm and its ciphertext.
fn split(info: &[u8]) -> der::Result<(AlgorithmIdentifierRef<'_>, &[u8])> {
    AnyRef::from_der(info)?.sequence(|fields| {
        let algorithm = AlgorithmIdentifierRef::decode(fields)?;
        Ok((algorithm, <&OctetStringRef>::decode(fields)?.as_bytes()))
    })
}

fn decrypt_sha1_3des(
    parameters: AnyRef<'_>,
    password: &str,
    ciphertext: &[u8],
) -> Result<Vec<u8>, &'static str> {
    let parameters: der::Result<(&[u8], u32)> = parameters.sequence(|fields| {
        let salt = <&OctetStringRef>::decode(fields)?.as_bytes();
        Ok((salt, u32::decode(fields)?))
    });
    let (salt, iterations) = parameters.map_err(|_| UNSUPPORTED)?;
    let password: Vec<u8> = password.encode_utf16().chain([0]).flat_map(u16::to_be_bytes).collect();
    let key = derive(&password, salt, iterations, KEY_PURPOSE, KEY_BYTES);
    let iv = derive(&password, salt, iterations, IV_PURPOSE, IV_BYTES);
    let cipher = cbc::Decryptor::<des::TdesEde3>::new_from_slices(&key, &iv);
    let cipher = cipher.map_err(|_| UNSUPPORTED)?;
    let mut buffer = ciphertext.to_vec();
    cipher.decrypt_padded::<Pkcs7>(&mut buffer).map(<[u8]>::to_vec).map_err(|_| WRONG_PASSWORD)
}

/// The key derivation of PKCS #12 (RFC 7292, B.2) with SHA-1.
fn derive(password: &[u8], salt: &[u8], iterations: u32, purpose: u8, length: usize) -> Vec<u8> {
    let whole_blocks = |bytes: &[u8]| -> Vec<u8> {
        bytes.iter().copied().cycle().take(bytes.len().next_multiple_of(SHA1_BLOCK_BYTES)).collect()
    };
    let mut input =
        [vec![purpose; SHA1_BLOCK_BYTES], whole_blocks(salt), whole_blocks(password)].concat();
    let mut output = Vec::new();
    while output.len() < length {
        let mut hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, &input);
        for _ in 1..iterations {
            hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, hash.as_ref());
        }
        output.extend_from_slice(hash.as_ref());
        // Treat each block of the salt and password as a big-endian integer, and add `addend + 1` to it.
        let addend = whole_blocks(hash.as_ref());
        for block in input.chunks_mut(SHA1_BLOCK_BYTES).skip(1) {
            let mut carry = 1;
            for (byte, added) in block.iter_mut().zip(&addend).rev() {
                let sum = u16::from(*byte) + u16::from(*added) + carry;
                *byte = sum as u8;
                carry = sum >> 8;
            }
        }
    }
    output.truncate(length);
    output
}
