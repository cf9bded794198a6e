//! The identity in a certificate: its name and serial number.

use std::fmt;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Serial numbers have at most 20 bytes (RFC 5280, section 4.1.2.2).
const MAX_DIGITS: usize = 40;

/// The text is not a valid serial number.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a serial number is 1 to 40 hex digits, as in 3f9a07c2")]
pub struct SerialError;

/// The serial number of a certificate: lower-case hex without leading zeros.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
#[schemars(inline)]
pub struct Serial(Arc<str>);

impl Serial {
    /// Parses a serial number. Also accepts upper case and colons, as other tools print them.
    ///
    /// # Errors
    /// [`SerialError`] unless it is 1 to 40 hex digits.
    pub fn new(text: &str) -> Result<Self, SerialError> {
        let digits: String = text.chars().filter(|c| *c != ':').collect();
        let is_hex = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
        let digits = digits.trim_start_matches('0').to_ascii_lowercase();
        if !is_hex || digits.len() > MAX_DIGITS {
            return Err(SerialError);
        }
        Ok(Self(if digits.is_empty() { "0".into() } else { digits.into() }))
    }

    /// Converts big-endian bytes. Only the first 20 significant bytes are used.
    pub fn from_bytes(bytes: &[u8]) -> Self {
        let first = bytes.iter().position(|byte| *byte != 0).unwrap_or(bytes.len());
        let digits: String =
            bytes[first..].iter().take(MAX_DIGITS / 2).map(|byte| format!("{byte:02x}")).collect();
        let digits = digits.trim_start_matches('0');
        Self(if digits.is_empty() { "0".into() } else { digits.into() })
    }

    /// The digits.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for Serial {
    type Error = SerialError;

    fn try_from(text: String) -> Result<Self, SerialError> {
        Self::new(&text)
    }
}

impl std::str::FromStr for Serial {
    type Err = SerialError;

    fn from_str(text: &str) -> Result<Self, SerialError> {
        Self::new(text)
    }
}

impl From<Serial> for String {
    fn from(serial: Serial) -> Self {
        serial.0.as_ref().into()
    }
}

impl fmt::Display for Serial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Serial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A client certificate that was verified against the cluster's certificate authority.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientCertificate {
    /// The client's name in the certificate.
    pub name: String,
    pub serial: Serial,
}

#[cfg(test)]
mod tests {
    use super::Serial;

    #[test]
    fn serial_numbers_are_normalized() {
        let serial = Serial::new("3f9a07c2").expect("valid");
        for same in ["3F:9A:07:C2", "003f9a07c2", "00:3F:9a:07:c2"] {
            assert_eq!(Serial::new(same).as_ref(), Ok(&serial), "{same}");
        }
        assert_eq!(Serial::from_bytes(&[0, 0x3f, 0x9a, 0x07, 0xc2]), serial);
        assert_eq!(Serial::from_bytes(&[0x0a, 0]).as_str(), "a00");
        assert_eq!(Serial::new("A00"), Ok(Serial::from_bytes(&[0x0a, 0])));
        assert_eq!(Serial::from_bytes(&[]).as_str(), "0");
    }

    #[test]
    fn other_texts_are_refused() {
        for wrong in ["", ":", "xyz", "3f 9a", "-1", &"f".repeat(41)] {
            assert!(Serial::new(wrong).is_err(), "{wrong:?}");
        }
    }
}
