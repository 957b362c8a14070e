//! Parser of `--auth-token`: the kind of token, and after commas the options of a JWT.

use std::path::PathBuf;
use std::time::Duration;

use super::value;

/// Kind of tokens, as set by `--auth-token`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum TokenKind {
    /// Random letters that every member stores until they expire.
    #[default]
    Simple,
    /// Signed claims, which any member can verify without storing them.
    Jwt { method: String, public_key: Option<PathBuf>, private_key: Option<PathBuf>, ttl: Duration },
    /// No tokens: only certificates authenticate clients.
    None,
}

const SIMPLE_TTL_DEFAULT: Duration = Duration::from_secs(300);
const JWT_TTL_DEFAULT: Duration = Duration::from_secs(300);

/// TTL of simple tokens. 0 means the default, as in etcd.
pub fn ttl(seconds: i64) -> Duration {
    match u64::try_from(seconds) {
        Ok(seconds @ 1..) => Duration::from_secs(seconds),
        _ => SIMPLE_TTL_DEFAULT,
    }
}

pub fn parse(text: &str) -> Result<TokenKind, String> {
    let (kind, options) = text.split_once(',').unwrap_or((text, ""));
    match kind {
        "" => Ok(TokenKind::None),
        "simple" => Ok(TokenKind::Simple),
        "jwt" => jwt(options),
        other => Err(format!("must be simple or jwt, not \"{other}\"")),
    }
}

fn jwt(options: &str) -> Result<TokenKind, String> {
    let (mut method, mut public_key, mut private_key) = (None, None, None);
    let mut ttl = JWT_TTL_DEFAULT;
    let mut seen = Vec::new();
    for option in options.split(',').filter(|option| !option.is_empty()) {
        let (name, value) = option
            .split_once('=')
            .ok_or_else(|| format!("must have options like sign-method=RS256, not \"{option}\""))?;
        if seen.contains(&name) {
            return Err(format!("has {name}= twice"));
        }
        seen.push(name);
        match name {
            "sign-method" => method = Some(value.to_owned()),
            "pub-key" => public_key = Some(PathBuf::from(value)),
            "priv-key" => private_key = Some(PathBuf::from(value)),
            "ttl" => {
                ttl = value::duration(value).map_err(|why| format!("has a ttl= that {why}"))?
            }
            other => return Err(format!("has the unknown option {other}=")),
        }
    }
    let method = method.ok_or("needs sign-method=, as in jwt,sign-method=RS256,priv-key=FILE")?;
    Ok(TokenKind::Jwt { method, public_key, private_key, ttl })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn auth_token_types_and_options_are_parsed() {
        assert_eq!(parse("simple"), Ok(TokenKind::Simple));
        assert_eq!(parse(""), Ok(TokenKind::None));
        let jwt = TokenKind::Jwt {
            method: "RS512".into(),
            public_key: Some("a.pub".into()),
            private_key: Some("a".into()),
            ttl: Duration::from_secs(600),
        };
        assert_eq!(parse("jwt,pub-key=a.pub,priv-key=a,sign-method=RS512,ttl=10m"), Ok(jwt));
        for invalid in ["plain", "jwt", "jwt,sign-method", "jwt,sign-method=a,sign-method=b"] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
        assert_eq!(ttl(0), SIMPLE_TTL_DEFAULT);
        assert_eq!(ttl(7), Duration::from_secs(7));
    }
}
