//! Validates `--auth-token`, `--auth-token-ttl` and `--bcrypt-cost`. Key files are read here,
//! before the node changes anything on disk.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use base::flags;

use super::jwt::{self, Jwt};

const COSTS: std::ops::RangeInclusive<u32> = 4..=31;
const COST_DEFAULT: u32 = 10;
const TTL_DEFAULT: Duration = Duration::from_secs(300);

/// Authentication settings.
#[derive(Debug, Clone)]
pub struct AuthSettings {
    /// `--auth-token`.
    pub tokens: TokenKind,
    /// `--auth-token-ttl`: how long an unused simple token lives.
    pub token_ttl: Duration,
    /// `--bcrypt-cost`, 4 to 31.
    pub bcrypt_cost: u32,
    /// `--client-cert-auth`: a request without a token runs as the user named by its certificate.
    pub certificates_name_users: bool,
}

impl Default for AuthSettings {
    fn default() -> Self {
        Self {
            tokens: TokenKind::Simple,
            token_ttl: TTL_DEFAULT,
            bcrypt_cost: COST_DEFAULT,
            certificates_name_users: false,
        }
    }
}

/// The kind of token that a login returns.
#[derive(Debug, Clone)]
pub enum TokenKind {
    /// `""`: password login is disabled.
    None,
    /// `simple`.
    Simple,
    /// `jwt,…`.
    Jwt(Arc<Jwt>),
}

impl AuthSettings {
    /// Builds the settings from flag values. As in etcd, an out-of-range cost falls back to the
    /// default; a warning is added to `notes`.
    ///
    /// # Errors
    /// etcd's error text, followed by the reason.
    pub fn build(
        token: &str,
        ttl_seconds: u64,
        cost: u64,
        certificates_name_users: bool,
        notes: &mut Vec<String>,
    ) -> Result<Self, String> {
        let bcrypt_cost = match u32::try_from(cost) {
            Ok(cost) if COSTS.contains(&cost) => cost,
            _ => {
                notes.push(format!(
                    "--bcrypt-cost={cost} is outside the range 4 to 31; using {COST_DEFAULT}"
                ));
                COST_DEFAULT
            }
        };
        let token_ttl = match ttl_seconds {
            0 => TTL_DEFAULT,
            seconds => Duration::from_secs(seconds.min(u64::from(u32::MAX))),
        };
        let tokens = parse(token, notes)
            .map_err(|reason| format!("auth: invalid auth options (--auth-token: {reason})"))?;
        Ok(Self { tokens, token_ttl, bcrypt_cost, certificates_name_users })
    }
}

fn parse(text: &str, notes: &mut Vec<String>) -> Result<TokenKind, String> {
    let mut words = text.split(',');
    let kind = words.next().unwrap_or_default();
    let mut options = BTreeMap::new();
    for word in words {
        let (name, value) = word
            .split_once('=')
            .filter(|(_, value)| !value.contains('='))
            .ok_or_else(|| format!("{word:?} is not of the form NAME=VALUE"))?;
        if options.insert(name, value).is_some() {
            return Err(format!("{name} is given twice"));
        }
    }
    match kind {
        "" => Ok(TokenKind::None),
        "simple" => Ok(TokenKind::Simple),
        "jwt" => Ok(TokenKind::Jwt(Arc::new(jwt(&options, notes)?))),
        _ => Err(format!("unknown token type {kind:?}; use simple or jwt")),
    }
}

fn jwt(options: &BTreeMap<&str, &str>, notes: &mut Vec<String>) -> Result<Jwt, String> {
    const KNOWN: [&str; 4] = ["sign-method", "pub-key", "priv-key", "ttl"];
    for name in options.keys().filter(|name| !KNOWN.contains(name)) {
        notes.push(format!("--auth-token has an unknown option: {name}"));
    }
    let given = |name: &str| options.get(name).filter(|value| !value.is_empty());
    let ttl = given("ttl").map_or(Ok(TTL_DEFAULT), |text| {
        flags::parse_duration(text).map_err(|_why| format!("ttl {text:?} is not a duration"))
    })?;
    let file = |name: &str| {
        let path = given(name).map(PathBuf::from);
        path.map(|path| {
            disk::read_small(&path).map_err(|error| format!("{name} {}: {error}", path.display()))
        })
        .transpose()
    };
    let method = given("sign-method").ok_or("sign-method is missing")?;
    let method =
        jwt::Method::find(method).ok_or_else(|| format!("unknown sign-method {method:?}"))?;
    Jwt::new(method, file("pub-key")?.as_deref(), file("priv-key")?.as_deref(), ttl)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build(token: &str, cost: u64) -> Result<(AuthSettings, Vec<String>), String> {
        let mut notes = Vec::new();
        AuthSettings::build(token, 0, cost, false, &mut notes).map(|built| (built, notes))
    }

    #[test]
    fn auth_token_flag_is_parsed() {
        assert!(matches!(build("simple", 10).unwrap().0.tokens, TokenKind::Simple));
        assert!(matches!(build("", 10).unwrap().0.tokens, TokenKind::None));
        for (text, reason) in [
            ("bearer", "unknown token type"),
            ("jwt", "sign-method is missing"),
            ("jwt,sign-method=XX256", "unknown sign-method"),
            ("jwt,sign-method=RS256", "no key"),
            ("jwt,sign-method=RS256,sign-method=RS256", "twice"),
            ("jwt,sign-method", "NAME=VALUE"),
            ("jwt,priv-key=a=b,sign-method=RS256", "NAME=VALUE"),
            ("jwt,sign-method=HS256,priv-key=/does/not/exist", "/does/not/exist"),
            ("jwt,sign-method=HS256,ttl=soon", "not a duration"),
        ] {
            let error = build(text, 10).unwrap_err();
            assert!(error.starts_with("auth: invalid auth options"), "{error}");
            assert!(error.contains(reason), "{text}: {error}");
        }
    }

    #[test]
    fn invalid_cost_falls_back_to_the_default_with_a_warning() {
        for cost in [0, 3, 32, 1 << 40] {
            let (built, notes) = build("simple", cost).unwrap();
            assert!(built.bcrypt_cost == 10 && notes.len() == 1, "{notes:?}");
        }
        let (built, notes) = build("simple", 4).unwrap();
        assert!(built.bcrypt_cost == 4 && notes.is_empty());
    }
}
