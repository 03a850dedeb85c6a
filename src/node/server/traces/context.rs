//! Parses the W3C `traceparent` and `tracestate` headers, and samples calls that have none.

use http::HeaderMap;

/// The caller's trace context.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Parent {
    pub(super) trace_id: [u8; 16],
    pub(super) span_id: [u8; 8],
    /// Whether the caller's span is sampled.
    pub(super) sampled: bool,
    /// `tracestate`, passed on.
    pub(super) state: String,
}

impl Parent {
    /// Returns `None` if `traceparent` is missing or invalid.
    pub(super) fn of(headers: &HeaderMap) -> Option<Self> {
        let text = headers.get("traceparent")?.to_str().ok()?;
        let mut parts = text.split('-');
        let [version, trace, span, flags] =
            [parts.next()?, parts.next()?, parts.next()?, parts.next()?];
        let version: [u8; 1] = hex(version)?;
        // Only versions after the first may have more parts.
        if version[0] == 0xff || (version[0] == 0 && parts.next().is_some()) {
            return None;
        }
        let (trace_id, span_id): ([u8; 16], [u8; 8]) = (hex(trace)?, hex(span)?);
        let flags: [u8; 1] = hex(flags)?;
        if trace_id == [0; 16] || span_id == [0; 8] {
            return None;
        }
        let state = headers.get("tracestate").and_then(|state| state.to_str().ok());
        let state = state.unwrap_or_default().to_owned();
        Some(Self { trace_id, span_id, sampled: flags[0] & 1 == 1, state })
    }
}

/// The header allows only lowercase digits.
fn hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    ::hex::decode_to_slice(text, &mut bytes).ok()?;
    (!text.bytes().any(|byte| byte.is_ascii_uppercase())).then_some(bytes)
}

/// OpenTelemetry's `TraceIDRatioBased` sampler, so that all members make the same decision for a
/// trace.
pub(super) fn is_sampled(trace_id: [u8; 16], per_million: u32) -> bool {
    let [first, ..] = trace_id.as_chunks::<8>().0 else { return false };
    let number = u128::from(u64::from_be_bytes(*first) >> 1);
    number * 1_000_000 < u128::from(per_million) << 63
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parent(text: &str) -> Option<Parent> {
        let mut headers = HeaderMap::new();
        headers.insert("traceparent", text.parse().unwrap());
        headers.insert("tracestate", "a=b".parse().unwrap());
        Parent::of(&headers)
    }

    #[test]
    fn a_caller_s_trace_is_read_as_the_standard_has_it() {
        let (trace, span) = ("0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331");
        let read = parent(&format!("00-{trace}-{span}-01")).unwrap();
        assert!(read.sampled && read.trace_id[0] == 0x0a && read.span_id[7] == 0x31);
        assert_eq!(read.state, "a=b");
        assert!(!parent(&format!("00-{trace}-{span}-00")).unwrap().sampled);
        assert!(parent(&format!("01-{trace}-{span}-01-more")).is_some());
        for wrong in [
            format!("00-{trace}-{span}-01-more"),
            format!("ff-{trace}-{span}-01"),
            format!("00-{}-{span}-01", "0".repeat(32)),
            format!("00-{trace}-{}-01", "0".repeat(16)),
            format!("00-{}-{span}-01", trace.to_uppercase()),
            format!("00-{trace}-{span}"),
            format!("00-{trace}-{span}-+1"),
            format!("00-{trace}x-{span}-01"),
            String::new(),
        ] {
            assert_eq!(parent(&wrong), None, "{wrong}");
        }
    }

    #[test]
    fn as_many_of_a_million_are_kept_as_was_asked() {
        let id = |first: u64| {
            let mut id = [7; 16];
            id[..8].copy_from_slice(&first.to_be_bytes());
            id
        };
        assert!(!is_sampled(id(0), 0));
        assert!(is_sampled(id(u64::MAX), 1_000_000));
        assert!(is_sampled(id(u64::MAX / 2), 500_001) && !is_sampled(id(u64::MAX / 2), 499_999));
    }
}
