//! Client certificates identify users in the same way in etcd-node and stock 3.5.

use base::Clock;
use tls::authority::Purpose;

use super::{pki::Pki, *};
use crate::harness::{
    ctl,
    oracle::{Kind, Version},
    reference,
    safety::ensure_safety,
};

/// The certificate's common names, and the command to run. With two names, the last one counts.
const COMMANDS: &[(&str, &[&str])] = &[
    ("ann", &["user", "add", "root", "--no-password"]),
    ("ann", &["user", "add", "ann", "--no-password"]),
    ("ann", &["role", "add", "r"]),
    ("ann", &["role", "grant-permission", "r", "readwrite", "k", "--prefix"]),
    ("ann", &["user", "grant-role", "ann", "r"]),
    ("ann", &["user", "grant-role", "root", "root"]),
    ("ann", &["auth", "enable"]),
    ("ann", &["put", "k1", "v"]),
    ("ann", &["put", "x", "v"]),
    ("ann", &["get", "k1"]),
    ("ann", &["get", "a", "--from-key"]),
    ("ann", &["user", "list"]),
    ("ann", &["user", "get", "ann"]),
    ("root", &["put", "x", "v"]),
    ("root", &["user", "list"]),
    ("stranger", &["put", "k1", "v"]),
    ("stranger", &["user", "list"]),
    ("stranger", &["get", "k1"]),
    ("root,ann", &["put", "k1", "v"]),
    ("root,ann", &["user", "list"]),
    ("ann,root", &["user", "list"]),
    ("root", &["user", "delete", "ann"]),
    ("ann", &["get", "k1"]),
    ("root", &["auth", "disable"]),
    ("stranger", &["get", "k1"]),
];

async fn answers(kind: Kind, pki: &Pki) -> Result<Vec<(i32, String, String)>> {
    let server = pki.member("server")?;
    let mut cluster = Cluster::prepare(&[kind], &[])?;
    secure_clients(&mut cluster, &pki.mutual("", &server));
    cluster.nodes[0].start()?;
    let issue = |name: &str| {
        if let Some((first, last)) = name.split_once(',') {
            return pki.two_names(first, last);
        }
        let host = format!("{name}.example");
        let named = (name, &[host.as_str()][..]);
        pki.issue(&format!("{name}-{kind:?}"), named, Purpose::Peer, base::SystemClock.wall())
    };
    let known = issue("root")?;
    serving(&cluster.nodes[0], &connect(&cluster.nodes[0], &pki.bundle(), Some(known))?).await?;
    let url = secure_url(&cluster.nodes[0]);
    let mut output = Vec::new();
    for (who, command) in COMMANDS {
        let files = issue(who)?;
        let mut arguments = vec![
            format!("--cacert={}", pki.bundle().display()),
            format!("--cert={}", files.certificate.display()),
            format!("--key={}", files.key.display()),
        ];
        arguments.extend(command.iter().map(|&word| word.to_owned()));
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        let answer = ctl::run(Version::V35, &url, &arguments)?;
        let error = answer.err.lines().find(|line| line.starts_with("Error")).unwrap_or_default();
        output.push((answer.code, answer.out, error.to_owned()));
    }
    Ok(output)
}

#[tokio::test]
async fn certificate_users_match_stock_etcd() -> Result<()> {
    let pki = Pki::new("users")?;
    let (mine, expected) =
        (answers(Kind::Ours, &pki).await?, answers(reference::kind(), &pki).await?);
    for (at, (mine, expected)) in mine.iter().zip(&expected).enumerate() {
        ensure_safety!(
            mine.0 != 0 || !expected.2.contains("permission denied"),
            "granted: {:?}",
            COMMANDS[at]
        );
        assert_eq!(mine, expected, "{:?}", COMMANDS[at]);
    }
    let refused = expected.iter().filter(|(code, ..)| *code != 0).count();
    assert_eq!(refused, 8, "{expected:?}");
    Ok(())
}
