//! The fuzz target `jwt`. It signs the input, so that the claims are parsed.

use std::time::{Duration, UNIX_EPOCH};

use aws_lc_rs::hmac;
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use fuzzer::Outcome;
use serde_json::Value;

use super::jwt::{Jwt, Method};

const SECRET: &[u8] = b"a secret";
const NOW_SECONDS: u32 = 1000;

#[test]
fn jwt_is_accepted_only_if_signed_and_current() {
    fuzzer::run("jwt", check);
}

/// Checks the token whose header is the first line, and whose claims are the rest.
fn check(input: &[u8]) -> Outcome {
    let now = UNIX_EPOCH + Duration::from_secs(NOW_SECONDS.into());
    let method = Method::find("HS256").unwrap();
    let jwt = Jwt::new(method, None, Some(SECRET), Duration::from_secs(300)).unwrap();
    let (header, claims) = fuzzer::split_line(input);
    let text = format!("{}.{}", URL_SAFE_NO_PAD.encode(header), URL_SAFE_NO_PAD.encode(claims));
    let signed = |secret: &[u8]| {
        let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), text.as_bytes());
        format!("{text}.{}", URL_SAFE_NO_PAD.encode(signature))
    };
    for forged in [&*String::from_utf8_lossy(input), &format!("{text}."), &signed(b"another")] {
        assert_eq!(jwt.verify(forged, now), None, "{forged}");
    }

    let Some(identity) = jwt.verify(&signed(SECRET), now) else { return Outcome::Refused };
    let user = str::from_utf8(&identity.user).unwrap();
    if let Ok(Value::Object(header)) = serde_json::from_slice(header) {
        assert_eq!(header["alg"], "HS256");
    }
    if let Ok(Value::Object(claims)) = serde_json::from_slice(claims) {
        let time = |name| claims.get(name).and_then(Value::as_f64);
        assert_eq!(claims["username"], user);
        assert!(time("exp").is_none_or(|ends| ends > NOW_SECONDS.into()));
        assert!(time("nbf").is_none_or(|begins| begins <= NOW_SECONDS.into()));
    }
    // With `exp` added, the token of a long name may be over the limit.
    if input.len() < 4096 {
        let again = jwt.sign(user, identity.revision, now).unwrap();
        assert_eq!(jwt.verify(&again, now), Some(identity));
    }
    Outcome::Accepted
}
