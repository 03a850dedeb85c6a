//! Human-readable byte sizes.

/// Formats a size with a binary unit, for example `20.5 MiB`.
#[must_use]
pub fn shown_bytes(bytes: u64) -> String {
    const UNITS: [&str; 4] = ["KiB", "MiB", "GiB", "TiB"];
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    let mut unit = 0;
    let mut tenths = u128::from(bytes) * 10 / 1024;
    while tenths >= 10240 && unit + 1 < UNITS.len() {
        tenths /= 1024;
        unit += 1;
    }
    format!("{}.{} {}", tenths / 10, tenths % 10, UNITS[unit])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_use_binary_units() {
        assert_eq!(shown_bytes(1023), "1023 B");
        assert_eq!(shown_bytes(20_480), "20.0 KiB");
        assert_eq!(shown_bytes(1_572_864), "1.5 MiB");
    }
}
