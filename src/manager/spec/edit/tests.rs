//! Snapshot tests showing that edits preserve comments and layout.

use std::path::Path;

use golden::assert_golden;

use crate::edit::{Edit, EditError, Setting, copy_user, edit};

const COMMENTED: &str = include_str!("tests/commented.toml");

fn changed(text: &str, change: &Edit) -> Result<String, EditError> {
    edit(Path::new("/etc/cluster.toml"), text, change).map(|loaded| loaded.text)
}

fn text(value: &str) -> Setting {
    Setting::Text(value.to_owned())
}

fn remove(name: &str) -> Edit {
    Edit::Remove { name: name.to_owned() }
}

fn add(name: &str) -> Edit {
    let keys = vec![
        ("host", text("10.0.0.9")),
        ("client-port", Setting::Number(4379)),
        ("zone", text("rack 9")),
    ];
    Edit::Add { name: name.to_owned(), keys }
}

#[test]
fn a_new_node_stands_after_the_others_and_all_comments_stay() {
    let after = changed(COMMENTED, &add("n4")).unwrap();
    assert_golden("edit/tests/added.toml", &after);
    for line in COMMENTED.lines() {
        assert!(after.contains(line), "{line}");
    }
}

#[test]
fn removing_a_node_removes_only_its_own_comment() {
    for name in ["n1", "n2", "n3"] {
        let after = changed(COMMENTED, &remove(name)).unwrap();
        assert_golden(&format!("edit/tests/removed_{name}.toml"), &after);
        assert!(after.starts_with("# The cluster of the lab."), "{after}");
        assert!(after.trim_end().ends_with("# The end."), "{after}");
    }
}

#[test]
fn a_changed_value_keeps_the_comment_behind_it() {
    let keys = vec![
        ("peer-port", Setting::Number(9380)),
        ("incarnation", Setting::Number(2)),
        ("advertise-peer-urls", Setting::List(vec!["http://10.0.0.2:9380".to_owned()])),
    ];
    let after = changed(COMMENTED, &Edit::Set { name: "n2".to_owned(), keys }).unwrap();
    assert_golden("edit/tests/set.toml", &after);
    assert!(after.contains("peer-port = 9380     # beside the old one"), "{after}");
}

#[test]
fn adding_and_removing_a_node_restores_the_text() {
    for file in ["local", "three-hosts"] {
        let path =
            Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../../config/{file}.toml"));
        let text = std::fs::read_to_string(path).unwrap();
        let grown = changed(&text, &add("n9")).unwrap();
        assert!(grown.starts_with(text.trim_end()), "{grown}");
        assert_eq!(changed(&grown, &remove("n9")).unwrap(), text);
    }
}

#[test]
fn nodes_written_as_an_inline_array_stay_one() {
    let text = "cluster = { name = \"c\" }\nnode = [\n    # the first\n    { name = \"a\", host = \"10.0.0.1\" },\n    { name = \"b\", host = \"10.0.0.2\" }, # the second\n]\n";
    let grown = changed(text, &add("c")).unwrap();
    assert_golden("edit/tests/inline_added.toml", &grown);
    let keys = vec![("host", Setting::Text("10.0.0.7".to_owned()))];
    let moved = changed(text, &Edit::Set { name: "a".to_owned(), keys }).unwrap();
    assert!(moved.contains("# the first") && moved.contains("10.0.0.7"), "{moved}");
    assert!(!changed(text, &remove("b")).unwrap().contains("10.0.0.2"));
}

#[test]
fn line_ends_of_windows_and_a_byte_order_mark_stay() {
    let text = format!("\u{feff}{}", COMMENTED.replace('\n', "\r\n"));
    let after = changed(&text, &add("n4")).unwrap();
    assert!(after.starts_with('\u{feff}'));
    assert_eq!(after.matches('\n').count(), after.matches("\r\n").count());
    assert!(after.contains("name = \"n4\"\r\n"), "{after:?}");
}

#[test]
fn an_invalid_result_is_refused_with_diagnostics() {
    let keys = vec![("host", text("10.0.0.2"))];
    let clash = changed(COMMENTED, &Edit::Add { name: "n4".to_owned(), keys });
    let Err(EditError::Spec(errors)) = clash else { panic!("{clash:?}") };
    assert!(errors.to_string().contains("E-SPEC-10"), "{errors}");
    let keys = vec![("host", text("no/host"))];
    let bad = changed(COMMENTED, &Edit::Add { name: "n4".to_owned(), keys });
    assert!(matches!(bad, Err(EditError::Spec(_))), "{bad:?}");
    let broken = changed("[cluster\n", &add("n4"));
    assert!(matches!(broken, Err(EditError::Spec(_))), "{broken:?}");
}

#[test]
fn duplicate_and_unknown_names_are_refused() {
    assert!(matches!(changed(COMMENTED, &add("n1")), Err(EditError::Name(_))));
    let Err(EditError::Name(said)) = changed(COMMENTED, &remove("n7")) else { panic!("refused") };
    assert_eq!(said, "node \"n7\" not found; the nodes are n1, n2, n3");
}

#[test]
fn a_tls_switch_is_added_once_in_any_layout() {
    let rest = "[cluster]\nname = 'c'\n[[node]]\nname = 'n1'\nhost = '127.0.0.1'\n";
    let add =
        |text: &str, on| super::add_tls_switch("/c.toml".as_ref(), text, "restrict-peers", on);
    for tls in
        ["[tls] # kept\nmode = 'managed'", "tls = { mode = 'managed' }", "tls.mode = 'managed'"]
    {
        let added = add(&format!("{tls}\n{rest}"), true).unwrap();
        assert!(added.spec.nodes[0].flags.contains_key("peer-cert-allowed-hostname"), "{tls}");
        assert_eq!(added.text.contains("# kept"), tls.contains("# kept"));
        assert_eq!(add(&added.text, false).unwrap().text, added.text);
    }
    assert!(matches!(add(rest, true), Err(EditError::Manual(_))));
}

#[test]
fn a_copied_user_brings_only_the_roles_that_are_missing() {
    let load = |tables: &str| {
        let text = format!("[cluster]\nname = 'c'\n[[node]]\nname = 'n'\nhost = 'h'\n{tables}");
        crate::parse("/c/cluster.toml".as_ref(), &text).unwrap()
    };
    let before = load("[[role]]\nname = 'shared'\nread = '/now'\n");
    for login in ["", "login = 'password'", "password-file = 'p'"] {
        let tables = format!(
            "[[role]]\nname = 'shared'\nread = '/earlier'\n[[role]]\nname = 'unused'\n\
             [[role]]\nname = 'own'\nread = ['/a', '/b']\nwrite = ['/a', '/c']\n\
             [[user]]\nname = 'u'\nroles = ['own', 'shared', 'root']\n{login}"
        );
        let mut source = load(&tables).spec.accounts;
        let after = copy_user(&before, "u", &source.users["u"], &source).unwrap();
        source.roles.remove("unused");
        source.roles.extend(before.spec.accounts.roles.clone());
        assert_eq!(after.spec.accounts, source);
    }
}
