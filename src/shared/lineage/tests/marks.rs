//! R17: detection of stale logs.

use super::{log, mark};
use crate::{Stale, staleness};

#[test]
fn a_log_older_than_a_mark_is_stale() {
    let found = staleness(&log(3, 10), Some(&mark(4, 2, 1)));
    assert!(matches!(found, Some(Stale::Term { .. })), "its term went back: {found:?}");
    let found = staleness(&log(4, 10), Some(&mark(4, 11, 9)));
    assert!(matches!(found, Some(Stale::Acknowledged { .. })), "{found:?}");
    let found = staleness(&log(5, 10), Some(&mark(4, 11, 11)));
    assert!(matches!(found, Some(Stale::Commit { .. })), "committed entries are gone: {found:?}");
}

#[test]
fn a_tail_that_a_later_term_cut_off_is_no_staleness() {
    assert_eq!(staleness(&log(5, 10), Some(&mark(4, 11, 10))), None, "the leader of term 5 cut it");
    assert_eq!(staleness(&log(4, 11), Some(&mark(4, 11, 11))), None);
    assert_eq!(staleness(&log(4, 11), Some(&mark(3, 99, 2))), None);
    assert_eq!(staleness(&log(1, 1), None), None);
}
