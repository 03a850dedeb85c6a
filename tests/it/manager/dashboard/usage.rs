//! The key space panel.

use anyhow::{Result, ensure};

use super::{BACKUP, page::Page};
use crate::harness::{ctl, manager::Managed, oracle::Version};

#[test]
fn soak_the_largest_prefixes_are_charted_on_request() -> Result<()> {
    let managed = Managed::new(1, BACKUP)?;
    managed.ended(&["apply"], 0)?;
    for (key, bytes) in [("/app/a/1", 9000), ("/app/a/1", 9000), ("/<em>/x", 5000), ("flat", 900)] {
        ctl::ok(Version::V35, &managed.endpoints(), &["put", key, &"v".repeat(bytes)])?;
    }
    managed.ended(&["backup", "create"], 0)?;
    let mut page = Page::open(&managed.spec(), &[])?;
    page.shows(1, "#usage .empty")?;
    for width in ["1280", "360"] {
        page.run("resize", "", width)?;
        page.run("press", "#usage button", "Enter")?;
        assert_eq!(page.shows(3, ".usage-name")?, ["/app/a/", "/<em>/", "(keys without a slash)"]);
        page.shows(1, "#usage button:enabled")?;
        page.check(&format!("usage-{width}"))?;
    }
    let audit = managed.ended(&["events", "--audit"], 0)?;
    let runs = audit.lines().filter(|line| line.contains("backup-usage") && line.contains("done"));
    ensure!(runs.count() == 1, "the second request must reuse the result: {audit}");
    Ok(())
}
