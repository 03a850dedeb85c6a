//! A bundle remembers the chains that it accepted, but only for the same inputs.

use std::time::{Duration, UNIX_EPOCH};

use rustls::pki_types::UnixTime;

use super::{Pki, now};
use crate::{
    Role, Usage,
    authority::Purpose,
    chain::{Chain, Leaves},
    pem, roots,
};

#[test]
fn an_accepted_chain_is_still_rejected_at_other_times_and_for_other_uses() {
    let (pki, other) = (Pki::new(), Pki::new());
    let bundle = roots::load(&pki.bundle()).unwrap();
    let issue = |pki: &Pki| {
        pem::certificates(&pki.issue("ann", &[], Purpose::Person(Role::Reader)).certificate)
            .unwrap()
    };
    let (own, foreign) = (issue(&pki), issue(&other));
    let (start, day) = (now().duration_since(UNIX_EPOCH).unwrap(), Duration::from_secs(86_400));
    let accepts = |leaf, usage, time| {
        let chain = Chain { leaf, intermediates: &[], usage, leaves: Leaves::Strict };
        chain.verify(&bundle, UnixTime::since_unix_epoch(time)).is_ok()
    };
    for _ in 0..2 {
        assert!(accepts(&own[0], Usage::Client, start));
        assert!(!accepts(&own[0], Usage::Client, start + day));
        assert!(!accepts(&own[0], Usage::Client, start - day));
        assert!(!accepts(&own[0], Usage::Server, start));
        assert!(!accepts(&foreign[0], Usage::Client, start));
    }
}
