//! Tests tokens and keys without a server. The keys are made from fixed secrets.

use std::fs;
use std::path::PathBuf;

use p256::elliptic_curve::pkcs8::{EncodePrivateKey, EncodePublicKey, LineEnding};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::*;

const NOW: u64 = 2_000_000_000;
const CURVES: [&str; 3] = ["ES256", "ES384", "ES512"];

/// Files of one key: PKCS#8, SEC1 and SPKI.
struct Files {
    private: PathBuf,
    sec1: PathBuf,
    public: PathBuf,
    _dir: TempDir,
}

/// Writes the files of a curve's key, or of a secret. Another `byte` makes another key.
fn files(method: &str, byte: u8) -> Files {
    macro_rules! pem {
        ($curve:ident, $bytes:literal) => {{
            let mut secret = [1; $bytes];
            secret[$bytes - 1] = byte;
            let key = $curve::SecretKey::from_slice(&secret).unwrap();
            [
                key.to_pkcs8_pem(LineEnding::LF).unwrap().to_string(),
                key.to_sec1_pem(LineEnding::LF).unwrap().to_string(),
                key.public_key().to_public_key_pem(LineEnding::LF).unwrap(),
            ]
        }};
    }
    let pem = match method {
        "ES256" => pem!(p256, 32),
        "ES384" => pem!(p384, 48),
        "ES512" => pem!(p521, 66),
        secret => ["private", "sec1", "public"].map(|part| format!("{secret} {part} {byte}")),
    };
    let dir = tempfile::tempdir().unwrap();
    let [private, sec1, public] = ["private", "sec1", "public"].map(|name| dir.path().join(name));
    for (path, pem) in [&private, &sec1, &public].into_iter().zip(pem) {
        fs::write(path, pem).unwrap();
    }
    Files { private, sec1, public, _dir: dir }
}

fn jwt(
    method: &str,
    public: Option<&PathBuf>,
    private: Option<&PathBuf>,
) -> anyhow::Result<JwtTokens> {
    let files =
        KeyFiles { public: public.map(PathBuf::as_path), private: private.map(PathBuf::as_path) };
    JwtTokens::new(method, files, Duration::from_secs(60))
}

fn error_text(jwt: anyhow::Result<JwtTokens>) -> String {
    format!("{:#}", jwt.err().expect("the keys are refused"))
}

fn token(jwt: &JwtTokens, header: &Value, claims: &Value) -> String {
    signed(header, claims, jwt.private.as_ref().unwrap()).unwrap()
}

#[test]
fn keys_in_every_format_sign_and_verify() {
    for method in CURVES {
        let files = files(method, 1);
        let signers = [
            jwt(method, Some(&files.public), Some(&files.private)).unwrap(),
            jwt(method, Some(&files.public), Some(&files.sec1)).unwrap(),
            jwt(method, None, Some(&files.private)).unwrap(),
        ];
        let verifier = jwt(method, Some(&files.public), None).unwrap();
        assert_eq!(verifier.sign("u", 7), Err(VerifyOnly));
        for signer in &signers {
            let token = signer.sign("u", 7).unwrap();
            let caller = Caller { user: "u".into(), auth_revision: 7 };
            for other in signers.iter().chain([&verifier]) {
                assert_eq!(other.caller(&token), Some(caller.clone()), "{method}");
            }
        }
    }
}

#[test]
fn a_token_has_a_header_claims_and_a_signature() {
    let files = files("ES512", 1);
    let jwt = jwt("ES512", None, Some(&files.private)).unwrap();
    let token = jwt.sign("u", 7).unwrap();
    let parts: Vec<_> =
        token.split('.').map(|part| URL_SAFE_NO_PAD.decode(part).unwrap()).collect();
    let [header, claims, signature] = &parts[..] else { panic!("{token}") };
    let header: Value = serde_json::from_slice(header).unwrap();
    assert_eq!(header, json!({"alg": "ES512", "typ": "JWT"}));
    let claims: Value = serde_json::from_slice(claims).unwrap();
    assert_eq!((&claims["username"], &claims["revision"]), (&json!("u"), &json!(7)));
    assert!(claims["exp"].as_u64() > Some(since_epoch().as_secs()));
    assert_eq!(signature.len(), 2 * 66);
}

#[test]
fn invalid_claims_are_refused_with_every_signing_method() {
    let whole = json!({"username": "u", "revision": 7});
    let good = [
        json!({}),
        json!({"exp": NOW + 1}),
        json!({"exp": NOW as f64 + 1.5, "nbf": NOW}),
        json!({"exp": 0, "nbf": 0}),
        json!({"iss": 1, "aud": ["a"], "iat": NOW + 9}),
    ];
    let bad = [
        (json!({"exp": NOW}), "it has expired"),
        (json!({"exp": NOW as f64 + 0.5}), "it has expired"),
        (json!({"exp": -1}), "it has expired"),
        (json!({"nbf": NOW + 1}), "it is not valid yet"),
        (json!({"exp": (NOW + 1).to_string()}), "its claims cannot be decoded"),
        (json!({"nbf": null}), "its claims cannot be decoded"),
        (json!({"username": null}), "its claims cannot be decoded"),
        (json!({"revision": "7"}), "its claims cannot be decoded"),
    ];
    let with = |more: &Value| {
        let mut claims = whole.clone();
        claims.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        claims
    };
    for method in ["HS256", "ES256", "ES512"] {
        let files = files(method, 1);
        let jwt = jwt(method, None, Some(&files.private)).unwrap();
        let check = |claims: &Value| {
            let token = token(&jwt, &json!({"alg": method}), claims);
            jwt.check(&token, NOW).map(|claims| (claims.username, claims.revision))
        };
        for more in &good {
            assert_eq!(check(&with(more)), Ok(("u".to_owned(), 7.0)), "{method} {more}");
        }
        for (more, why) in &bad {
            assert_eq!(check(&with(more)), Err(*why), "{method} {more}");
        }
        for part in [json!({"username": "u"}), json!({"revision": 7}), json!([])] {
            assert_eq!(check(&part), Err("its claims cannot be decoded"), "{method} {part}");
        }
    }
}

#[test]
fn a_token_signed_with_another_method_is_refused() {
    let claims = json!({"username": "u", "revision": 7});
    for method in ["HS512", "ES384", "ES512"] {
        let files = files(method, 1);
        let jwt = jwt(method, None, Some(&files.private)).unwrap();
        for alg in ["none", "HS256", "RS512", "es512", "ES512 ", ""] {
            let token = token(&jwt, &json!({"alg": alg, "typ": "JWT"}), &claims);
            let why = "it is signed with another method";
            assert_eq!(jwt.check(&token, NOW), Err(why), "{method} {alg:?}");
        }
        for header in [json!({"typ": "JWT"}), json!({"alg": [method]}), json!(method)] {
            let token = token(&jwt, &header, &claims);
            assert_eq!(jwt.check(&token, NOW), Err("its header cannot be decoded"), "{header}");
        }
    }
}

#[test]
fn a_signature_of_another_key_or_text_is_refused() {
    for method in ["HS256", "ES256", "ES384", "ES512"] {
        let (ours, other) = (files(method, 1), files(method, 2));
        let ours = jwt(method, None, Some(&ours.private)).unwrap();
        let other = jwt(method, None, Some(&other.private)).unwrap();
        let token = ours.sign("u", 7).unwrap();
        assert!(ours.caller(&token).is_some());
        assert_eq!(other.caller(&token), None, "{method}");

        let parts: Vec<_> = token.split('.').collect();
        let [header, claims, signature] = parts[..] else { panic!("{token}") };
        let mut bytes = URL_SAFE_NO_PAD.decode(signature).unwrap();
        let longer = URL_SAFE_NO_PAD.encode([&bytes[..], &[0]].concat());
        let zero = URL_SAFE_NO_PAD.encode(vec![0; bytes.len()]);
        let shorter = URL_SAFE_NO_PAD.encode(&bytes[..bytes.len() - 1]);
        *bytes.last_mut().unwrap() ^= 1;
        let changed = URL_SAFE_NO_PAD.encode(&bytes);
        for invalid in [&longer, &zero, &shorter, &changed, "", "=", &format!("{signature}=")] {
            let token = format!("{header}.{claims}.{invalid}");
            assert_eq!(
                ours.check(&token, NOW),
                Err("its signature is invalid"),
                "{method} {invalid}"
            );
        }
        let root = URL_SAFE_NO_PAD.encode(r#"{"username":"root","revision":7}"#);
        let token = format!("{header}.{root}.{signature}");
        assert_eq!(ours.check(&token, NOW), Err("its signature is invalid"), "{method}");
        for invalid in ["", ".", "a.b", header, &format!("{header}.{claims}")] {
            assert!(ours.check(invalid, NOW).is_err(), "{method} {invalid:?}");
        }
        let four = format!("{header}.{claims}.{claims}.{signature}");
        assert!(ours.check(&four, NOW).is_err(), "{method}");
    }
}

#[test]
fn unsuitable_keys_are_refused_at_the_start() {
    for method in CURVES {
        let (ours, other) = (files(method, 1), files(method, 2));
        let mismatch = error_text(jwt(method, Some(&other.public), Some(&ours.private)));
        assert_eq!(mismatch, "pub-key= is not the public key of priv-key=");
        for foreign in CURVES.into_iter().filter(|foreign| *foreign != method) {
            let files = files(foreign, 1);
            let private = error_text(jwt(method, None, Some(&files.private)));
            let unusable = format!("the private key cannot be used with {method} (");
            assert!(private.starts_with(&unusable), "{private}");
            let sec1 = error_text(jwt(method, None, Some(&files.sec1)));
            assert!(sec1.contains(&format!("is not a private key for {method} (")), "{sec1}");
            assert!(sec1.contains("openssl pkcs8 -topk8 -nocrypt"), "{sec1}");
            for private in [None, Some(&ours.private)] {
                let public = error_text(jwt(method, Some(&files.public), private));
                assert!(
                    public.contains(&format!("is not a public key for {method} (")),
                    "{public}"
                );
            }
        }
        // Private and public key are swapped.
        assert!(
            error_text(jwt(method, None, Some(&ours.public))).contains("is not a private key for")
        );
        assert!(
            error_text(jwt(method, Some(&ours.private), None)).contains("is not a public key for")
        );
        assert!(error_text(jwt(method, None, None)).contains("needs a key: priv-key="));
    }
    assert_eq!(error_text(jwt("ES521", None, None)), "unknown sign-method \"ES521\"");
}
