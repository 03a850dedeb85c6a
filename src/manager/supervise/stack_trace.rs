//! Recognises Go's stack traces in a node's log.

/// Whether this line starts a Go stack trace.
pub(crate) fn is_trace_head(line: &[u8]) -> bool {
    line.starts_with(b"goroutine ") && line.ends_with(b"]:")
}

/// Whether this line continues a Go stack trace: a call, its location, or the closing blank line.
pub(crate) fn is_frame(line: &[u8]) -> bool {
    line.is_empty()
        || line.starts_with(b"\t")
        || line.starts_with(b"created by ")
        || line.ends_with(b")")
}
