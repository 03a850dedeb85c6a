//! Human-readable byte sizes.

use std::time::Duration;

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

/// For example `1.0 MiB of 3.0 MiB, 512.0 KiB/s, 4 s left`. The rate is the average over `elapsed`.
#[must_use]
pub fn shown_transfer(bytes: u64, total: u64, elapsed: Duration) -> String {
    let amount = format!("{} of {}", shown_bytes(bytes), shown_bytes(total.max(bytes)));
    let rate = bytes.saturating_mul(1000).checked_div(crate::millis(elapsed));
    let Some(rate) = rate.filter(|rate| *rate > 0 && bytes < total) else { return amount };
    let left = match (total - bytes).div_ceil(rate) {
        seconds @ ..120 => format!("{seconds} s"),
        seconds => format!("{} min", seconds.div_ceil(60)),
    };
    format!("{amount}, {}/s, {left} left", shown_bytes(rate))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_has_an_estimate_only_while_it_runs() {
        let shown = |bytes, seconds| shown_transfer(bytes, 1000, Duration::from_secs(seconds));
        assert_eq!(shown(200, 2), "200 B of 1000 B, 100 B/s, 8 s left");
        assert_eq!(shown(200, 200), "200 B of 1000 B, 1 B/s, 14 min left");
        assert_eq!([shown(0, 2), shown(0, 0)], ["0 B of 1000 B"; 2]);
        assert_eq!(shown(1001, 2), "1001 B of 1001 B");
    }

    #[test]
    fn sizes_use_binary_units() {
        assert_eq!(shown_bytes(1023), "1023 B");
        assert_eq!(shown_bytes(20_480), "20.0 KiB");
        assert_eq!(shown_bytes(1_572_864), "1.5 MiB");
    }
}
