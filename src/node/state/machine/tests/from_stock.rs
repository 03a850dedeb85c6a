//! Entries that only a stock member proposes, or that its releases apply differently.

use base::versions::Version;
use wire::etcdserverpb::{
    LoggedName, LoggedUser, LoggedUserRole, RequestOp, TxnRequest, request_op::Request,
};

use super::*;

fn alongside(stock: &[&str], disk: &Arc<SimDisk>) -> Machine {
    let versions: Vec<Version> = stock.iter().map(|it| Version::parse(it).unwrap()).collect();
    open(disk).with_stock_members(versions)
}

fn member_entry(index: u64, kind: ConfChangeType, id: u64) -> Entry {
    let is_learner = kind == ConfChangeType::ConfChangeAddLearnerNode;
    let peer_urls = vec![format!("http://{index}")];
    let member = Member { id: MemberId::new(id), peer_urls, is_learner, ..Member::default() };
    conf(index, &change(kind, id, member.to_json()))
}

#[test]
fn names_that_are_not_utf_8_are_stored_and_stay_distinct() {
    let (disk, base) = (Arc::new(SimDisk::new()), InternalRaftRequest::default);
    let (mut machine, mut indexes) = (open(&disk), 1..);
    for name in [b"r\xe9", b"r\xe8"].map(|it| Bytes::from_static(it)) {
        let user = LoggedUser { name: name.clone(), password: name.clone(), ..Default::default() };
        let grant = LoggedUserRole { user: name.clone(), role: name.clone() };
        for request in [
            InternalRaftRequest { auth_user_add: Some(user), ..base() },
            InternalRaftRequest { auth_role_add: Some(LoggedName { name }), ..base() },
            InternalRaftRequest { auth_user_grant_role: Some(grant), ..base() },
        ] {
            feed(&mut machine, &v3(indexes.next().unwrap(), &request)).response.unwrap();
        }
    }
    machine.finish_batch().unwrap();
    let reloaded = Machine::open(machine.backend, options(-1)).unwrap().auth;
    assert_eq!([reloaded.users(), reloaded.roles()], [["r\u{fffd}"; 2]; 2]);
}

#[test]
fn a_nested_put_under_nospace_is_refused_if_the_stock_members_refuse_it() {
    let wrap =
        |op| TxnRequest { success: vec![RequestOp { request: Some(op) }], ..Default::default() };
    let inner = wrap(Request::RequestPut(put("k", "v").put.unwrap()));
    let nested =
        InternalRaftRequest { txn: Some(wrap(Request::RequestTxn(inner))), ..Default::default() };
    let (action, alarm) = (AlarmAction::Activate.into(), AlarmType::Nospace.into());
    let alarm = Some(AlarmRequest { action, member_id: 1, alarm });
    for (stock, is_refused) in
        [(&[][..], false), (&["3.5.32"], false), (&["3.5.33"], true), (&["3.7.0"], false)]
    {
        let mut machine = alongside(stock, &Arc::new(SimDisk::new()));
        feed(&mut machine, &v3(1, &InternalRaftRequest { alarm, ..Default::default() }));
        let error = feed(&mut machine, &v3(2, &nested)).response.err();
        assert_eq!(error, is_refused.then_some(ApiError::NoSpace), "{stock:?}");
    }
}

#[test]
fn a_learner_that_was_admitted_after_an_old_update_survives_a_replay() {
    let log = [
        add(1, 1),
        member_entry(2, ConfChangeType::ConfChangeAddLearnerNode, 2),
        member_entry(3, ConfChangeType::ConfChangeUpdateNode, 2),
        member_entry(4, ConfChangeType::ConfChangeAddLearnerNode, 3),
    ];
    for (stock, members) in [("3.5.30", 3), ("3.5.31", 2)] {
        let mut machine = alongside(&[stock], &Arc::new(SimDisk::new()));
        for pass in ["first", "replay"] {
            log.iter().for_each(|entry| drop(feed(&mut machine, entry)));
            machine.finish_batch().unwrap();
            assert_eq!(machine.membership.members().len(), members, "{stock}, {pass}");
            machine = Machine::open(machine.backend, options(-1)).unwrap();
        }
    }
}
