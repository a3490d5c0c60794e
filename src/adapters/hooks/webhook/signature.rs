//! Signs requests, so that a receiver knows that they come from a node: HMAC-SHA256 with a shared secret.
//!
//! The signed text is the time of sending in seconds since 1970, a full stop, and the body. The header is
//! `t=<time>,v1=<64 hexadecimal digits>`, a form that is known from Stripe. With the time, a receiver can detect
//! replayed requests.

use std::fmt;
use std::fmt::Write;
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use arc_swap::ArcSwap;
use ring::hmac;

/// The name of the header.
pub(super) const HEADER: &str = "lally-signature";

/// The minimum length of a secret. Shorter ones can be guessed.
const MIN_BYTES: usize = 16;

/// The maximum length of a secret. It guards against reading a device or a log that was given by mistake.
const MAX_BYTES: usize = 4_096;

/// A secret that signs requests. All clones change when it is replaced.
#[derive(Clone)]
pub struct Secret(Arc<ArcSwap<hmac::Key>>);

impl Secret {
    /// Reads the secret from a file. White space at both ends is ignored.
    ///
    /// # Errors
    /// What is wrong with the file. The message never contains any of its contents.
    pub fn read(path: &Path) -> Result<Self, String> {
        let says = |wrong: &dyn fmt::Display| format!("{}: {wrong}", path.display());
        let mut bytes = Vec::new();
        let file = File::open(path).map_err(|error| says(&error))?;
        let read = file.take(MAX_BYTES as u64 + 1).read_to_end(&mut bytes);
        read.map_err(|error| says(&error))?;
        let secret = bytes.trim_ascii();
        if bytes.len() > MAX_BYTES || secret.len() < MIN_BYTES {
            let expected = format!("expected a secret of {MIN_BYTES} to {MAX_BYTES} bytes");
            return Err(says(&format!("{expected}; `openssl rand -hex 32` makes a good one")));
        }
        Ok(Self::new(secret))
    }

    /// Creates a secret from these bytes.
    pub fn new(secret: &[u8]) -> Self {
        Self(Arc::new(ArcSwap::from_pointee(hmac::Key::new(hmac::HMAC_SHA256, secret))))
    }

    /// Replaces the secret, also in all clones.
    pub fn replace_key(&self, new: &Self) {
        self.0.store(new.0.load_full());
    }

    /// The value of the header for a body that is sent at this time.
    pub(super) fn sign(&self, unix_seconds: u64, body: &[u8]) -> String {
        let mut signing = hmac::Context::with_key(&self.0.load());
        signing.update(format!("{unix_seconds}.").as_bytes());
        signing.update(body);
        let mut header = format!("t={unix_seconds},v1=");
        for byte in signing.sign().as_ref() {
            // Writing to a string cannot fail.
            write!(header, "{byte:02x}").ok();
        }
        header
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_matches_openssl() {
        // printf '1500000000.{"a":1}' | openssl dgst -sha256 -hmac 0123456789abcdef
        let secret = Secret::new(b"0123456789abcdef");
        assert_eq!(
            secret.sign(1_500_000_000, br#"{"a":1}"#),
            "t=1500000000,v1=720fddae9c1cfb782bef3881b394b42e14b8e145d361faadb19801b2e34f7846"
        );
    }

    #[test]
    fn replacing_secret_updates_all_clones() {
        let (secret, new) = (Secret::new(b"0123456789abcdef"), Secret::new(b"fedcba9876543210"));
        let used = secret.clone();
        assert_ne!(used.sign(1, b"b"), new.sign(1, b"b"));
        secret.replace_key(&new);
        assert_eq!(used.sign(1, b"b"), new.sign(1, b"b"));
    }

    #[test]
    fn secret_is_trimmed_and_never_printed() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("secret");
        std::fs::write(&file, "0123456789abcdef\n").unwrap();
        let secret = Secret::read(&file).unwrap();
        assert_eq!(secret.sign(1, b"b"), Secret::new(b"0123456789abcdef").sign(1, b"b"));
        assert_eq!(format!("{secret:?}"), "Secret");
        for wrong in ["", "short\n", &"x".repeat(MAX_BYTES + 1)] {
            std::fs::write(&file, wrong).unwrap();
            let said = Secret::read(&file).unwrap_err();
            assert!(said.contains("16 to 4096 bytes") && !said.contains("short"), "{said}");
        }
        assert!(Secret::read(&dir.path().join("none")).unwrap_err().contains("none"));
    }
}
