//! Tests of every signing method and of invalid tokens.

use disk::RealDisk;
use tls::token_key::TokenKey;

use super::*;

const TTL: Duration = Duration::from_secs(300);
const NOW: SystemTime = UNIX_EPOCH;

/// Generates the private and public key files for `method`.
fn keys(method: Method) -> (Vec<u8>, Option<Vec<u8>>) {
    let TokenKey { private, public } = TokenKey::generate(method.name()).unwrap().unwrap();
    (private.into_bytes(), (!method.name().starts_with("HS")).then(|| public.into_bytes()))
}

fn method(name: &str) -> Method {
    Method::find(name).unwrap()
}

fn jwt(name: &str) -> Jwt {
    let (private, _) = keys(method(name));
    Jwt::new(method(name), None, Some(&private), TTL).unwrap()
}

const NAMES: [&str; 13] = [
    "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "HS256",
    "HS384", "HS512", "EdDSA",
];

#[test]
fn each_method_verifies_its_tokens_with_either_key() {
    for name in NAMES {
        let (private, public) = keys(method(name));
        let signer = Jwt::new(method(name), public.as_deref(), Some(&private), TTL).unwrap();
        let token = signer.sign("ann", 7, NOW).unwrap();
        let ann = Identity { user: "ann".into(), revision: 7 };
        assert_eq!(signer.verify(&token, NOW), Some(ann.clone()), "{name}");
        // A different key must not verify the token. RSA key generation is slow, so test one method
        // per key type.
        if matches!(name, "RS256" | "ES256" | "EdDSA") {
            assert_eq!(jwt(name).verify(&token, NOW), None, "{name}");
        }
        let Some(public) = public else { continue };
        let verifier = Jwt::new(method(name), Some(&public), None, TTL).unwrap();
        assert_eq!(verifier.verify(&token, NOW), Some(ann), "{name}");
        let error = verifier.sign("ann", 7, NOW).unwrap_err();
        assert_eq!(error.to_string(), "auth: token signing attempted with verify-only key");
    }
}

#[test]
fn certificate_is_accepted_as_public_key() {
    let dir = tempfile::tempdir().unwrap();
    let hosts = ["localhost".to_owned()];
    let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_700_000_000);
    let files = tls::self_signed::ensure(&RealDisk, dir.path(), &hosts, 1, now).unwrap();
    let read = |file| std::fs::read(file).unwrap();
    let (certificate, private) = (read(files.certificate), read(files.key));
    let signer = Jwt::new(method("ES256"), Some(&certificate), Some(&private), TTL).unwrap();
    let token = signer.sign("ann", 7, NOW).unwrap();
    assert!(signer.verify(&token, NOW).is_some());
}

#[test]
fn mismatched_keys_are_rejected() {
    for name in ["RS256", "ES256", "EdDSA"] {
        let ((private, _), (_, public)) = (keys(method(name)), keys(method(name)));
        let error = Jwt::new(method(name), public.as_deref(), Some(&private), TTL).unwrap_err();
        assert!(error.contains("don't match"), "{error}");
    }
    let (ec, _) = keys(method("ES256"));
    for name in ["RS256", "ES384", "EdDSA"] {
        let error = Jwt::new(method(name), None, Some(&ec), TTL).unwrap_err();
        assert!(error.contains("not a valid key for"), "{error}");
    }
    assert!(Jwt::new(method("RS256"), None, None, TTL).unwrap_err().contains("missing key"));
    assert!(Jwt::new(method("HS256"), None, Some(b""), TTL).unwrap_err().contains("missing key"));
    assert!(Jwt::new(method("ES256"), None, Some(b"no pem"), TTL).unwrap_err().contains("PEM"));
}

#[test]
fn token_expires_after_its_ttl() {
    let signer = jwt("HS256");
    let token = signer.sign("ann", 7, NOW).unwrap();
    assert!(signer.verify(&token, NOW + Duration::from_secs(299)).is_some());
    assert!(signer.verify(&token, NOW + Duration::from_secs(300)).is_none());
}

/// Signs any claims with the test's secret.
fn forged(header: &str, claims: &str) -> String {
    let text = format!("{}.{}", URL_SAFE_NO_PAD.encode(header), URL_SAFE_NO_PAD.encode(claims));
    let key = aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, b"a secret\n");
    let signature = aws_lc_rs::hmac::sign(&key, text.as_bytes());
    format!("{text}.{}", URL_SAFE_NO_PAD.encode(signature))
}

#[test]
fn wrong_algorithm_and_invalid_claims_are_rejected() {
    let signer = Jwt::new(method("HS256"), None, Some(b"a secret\n"), TTL).unwrap();
    let header = r#"{"alg":"HS256","typ":"JWT"}"#;
    let claims = r#"{"username":"ann","revision":7,"exp":100}"#;
    assert!(signer.verify(&forged(header, claims), NOW).is_some());
    for (header, claims) in [
        (r#"{"alg":"none"}"#, claims),
        (r#"{"alg":"HS384"}"#, claims),
        (r#"{}"#, claims),
        (header, r#"{"revision":7}"#),
        (header, r#"{"username":"ann"}"#),
        (header, r#"{"username":7,"revision":7}"#),
        (header, r#"{"username":"ann","revision":"7"}"#),
        (header, r#"{"username":"ann","revision":-1}"#),
        (header, r#"{"username":"ann","revision":7,"nbf":1}"#),
        (header, r#"{"username":"ann","revision":7,"iat":1}"#),
        (header, "no json"),
    ] {
        assert!(signer.verify(&forged(header, claims), NOW).is_none(), "{header} {claims}");
    }
    let token = forged(header, claims);
    for text in [
        "",
        ".",
        "..",
        "a.b",
        &token.replace('.', "_"),
        token.trim_end_matches(char::is_alphanumeric),
    ] {
        assert!(signer.verify(text, NOW).is_none(), "{text}");
    }
    assert!(signer.verify(&"x".repeat(TOKEN_BYTES_MAX + 1), NOW).is_none());
}

#[test]
fn debug_output_redacts_keys() {
    assert_eq!(format!("{:?}", jwt("HS256")), r#"Jwt { method: "HS256", ttl: 300s, .. }"#);
}
