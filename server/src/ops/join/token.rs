//! The text of a join token: `K1`, the fingerprint of the CA, and a secret, in hexadecimal digits.

use std::fmt;

use crate::net::tls::device::Fingerprint;
use crate::net::tls::pki::Authority;

const PREFIX: &str = "K1";
/// Digits of the fingerprint, and of the secret.
const DIGITS: usize = 32;
/// Digits of the hash that identify a token in lists.
const ID_DIGITS: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    pub authority: Fingerprint,
    secret: u128,
}

impl Token {
    pub fn generate(authority: Fingerprint) -> Self {
        Self { authority, secret: rand::random() }
    }

    /// Returns the token of a machine that has the key of the CA. It is valid for `--auto-replace` and
    /// `kvd up` only.
    pub fn of_authority(authority: &Authority) -> anyhow::Result<Self> {
        Ok(Self { authority: authority.fingerprint()?, secret: authority.secret() })
    }

    /// Parses a token in either case, with or without white space in it.
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = text.split_whitespace().collect::<String>().to_ascii_uppercase();
        let digits = text.strip_prefix(PREFIX).ok_or(format!("it does not begin with {PREFIX}"))?;
        if let Some(other) = digits.chars().find(|it| !it.is_ascii_hexdigit()) {
            return Err(format!("it contains {other:?}"));
        }
        if digits.len() != 2 * DIGITS {
            let (has, needs) = (text.len(), PREFIX.len() + 2 * DIGITS);
            return Err(format!("it has {has} characters instead of {needs}"));
        }
        let number = |digits| u128::from_str_radix(digits, 16).expect("the digits were checked");
        let (authority, secret) = digits.split_at(DIGITS);
        Ok(Self { authority: number(authority).to_be_bytes(), secret: number(secret) })
    }

    /// The SHA-256 of the token, which the cluster stores.
    pub fn hash(&self) -> String {
        let digest = ring::digest::digest(&ring::digest::SHA256, self.to_string().as_bytes());
        digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

/// Returns the ID of the token with this hash.
pub fn id(hash: &str) -> &str {
    hash.get(..ID_DIGITS).unwrap_or(hash)
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (authority, secret) = (u128::from_be_bytes(self.authority), self.secret);
        write!(f, "{PREFIX}{authority:0DIGITS$x}{secret:0DIGITS$x}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_parsed_in_any_case_and_with_white_space() {
        let token = Token { authority: [0; 16], secret: 0xab };
        let text = token.to_string();
        let wrapped = format!(" {}\r\n{}\n", &text[..40], &text[40..]);
        for copy in [text.clone(), text.to_lowercase(), text.to_uppercase(), wrapped] {
            assert_eq!(Token::parse(&copy), Ok(token.clone()));
        }
        let error = |text: &str| Token::parse(text).unwrap_err();
        assert_eq!(error(&text[..65]), "it has 65 characters instead of 66");
        assert_eq!(error(&text[1..]), "it does not begin with K1");
        assert_eq!(error("K1…"), "it contains '…'");
    }
}
