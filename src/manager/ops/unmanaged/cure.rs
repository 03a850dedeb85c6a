//! What each symptom in a log means, and its cure with etcd's own tools. Pure.

use base::{layout::printable, shell};
use supervise::{Symptom, last_run::Identity};

const CERTIFICATE_FILES: &str =
    "The peer certificates are in --peer-cert-file, and the client port's in --cert-file";
const CLIENT_PORT: &str = "If the connection was to the client port, the cause is in that client's settings or in --trusted-ca-file";

/// The cures of these symptoms would bypass the agents of a managed cluster.
const CHANGE_MEMBERS: [Symptom; 7] = [
    Symptom::Removed,
    Symptom::DataLost,
    Symptom::DataDamaged,
    Symptom::DataDiffers,
    Symptom::OtherCluster,
    Symptom::OtherMember,
    Symptom::NotInMemberList,
];
const IF_MANAGED: &str = "if an agent manages it, follow `etcd-manager status` instead. By hand,";

/// A word for a command, or a placeholder if the value is unknown or could break the advice.
pub(super) fn word(value: Option<&str>, placeholder: &str) -> String {
    let is_safe =
        |it: &&str| !it.contains(['`', '\\']) && !it.starts_with('-') && printable(it) == *it;
    value.filter(is_safe).map_or_else(|| placeholder.to_owned(), shell::word)
}

/// The steps that give a member a new identity and a copy of the others' data.
pub(super) fn rejoin(member: &Identity, is_listed: bool) -> String {
    let [id, name, url, dir] = [
        (&member.id, "ID"),
        (&member.name, "NAME"),
        (&member.peer_url, "PEER-URL"),
        (&member.data_dir, "DATA-DIR"),
    ]
    .map(|(value, placeholder)| word(value.as_deref(), placeholder));
    let mut steps = vec!["etcdctl snapshot save before-rejoin.db".to_owned()];
    steps.extend(is_listed.then(|| format!("etcdctl member remove {id}")));
    steps.push(format!("etcdctl member add {name} --peer-urls={url}"));
    let wal = member.wal_dir.as_deref().map(|it| word(Some(it), "WAL-DIR"));
    let old = [format!("{dir}/member")].into_iter().chain(wal);
    let moves = Vec::from_iter(old.map(|it| format!("mv -T --backup=numbered {it} {it}.old")));
    let ids =
        if is_listed && member.id.is_none() { " `etcdctl member list` shows the IDs." } else { "" };
    format!(
        "stop it, and point etcdctl at one healthy member.{ids} Run `{}`. On its host, run `{}`, and start it with the printed settings, including --initial-cluster-state=existing. On a second attempt, skip `member remove` and `member add` if it is listed as unstarted",
        steps.join("`, then `"),
        moves.join("` and `")
    )
}

/// The cause, and the operator's next steps.
pub(super) fn describe(symptom: Symptom, member: &Identity) -> (&'static str, String) {
    let dir = word(member.data_dir.as_deref(), "DATA-DIR");
    let replace = |member: &Identity| {
        format!("if the other members have a quorum, replace this one: {}", rejoin(member, true))
    };
    let (cause, mut cure) = match symptom {
        Symptom::Removed => (
            "the member was removed from its cluster",
            format!(
                "leave it stopped, unless it should join again. In that case, {}",
                rejoin(member, false)
            ),
        ),
        Symptom::DataLost => (
            "the cluster knows this member, but its data directory is empty or outdated",
            format!(
                "check that --data-dir is right, and that its disk is mounted. Otherwise, {}",
                replace(member)
            ),
        ),
        Symptom::DataDamaged => (
            "its data directory is damaged",
            format!(
                "{}. Without a quorum, keep all data directories. Restore a backup, or read this one with `etcd-manager rescue {dir}`",
                replace(member)
            ),
        ),
        Symptom::DataDiffers => (
            "its data differs from another member's, and either may be wrong",
            format!(
                "compare the others with `etcdctl endpoint hashkv --cluster`. Only if they agree, and {}",
                replace(member)
            ),
        ),
        Symptom::OtherCluster => (
            "this member and a peer belong to different clusters",
            format!(
                "a changed flag does not alter an existing data directory. Compare the cluster IDs of `etcdctl endpoint status -w fields` at each member. If one member differs, save its data with `etcdctl snapshot save`, because clients may have written to it. Then {}",
                rejoin(&Identity::default(), true)
            ),
        ),
        Symptom::AccessDenied => (
            "etcd cannot access a file or directory",
            format!(
                "check that the disk is not read-only, and give etcd's user access to the path in the message. For the data directory, as after a start or restore as root, run `chown -R USER: {dir}` with the unit's User=. With SELinux, check `ausearch -m avc`"
            ),
        ),
        _ => {
            let (cause, cure) = of_start(symptom)
                .or_else(|| of_settings(symptom))
                .unwrap_or_else(|| of_connection(symptom));
            (cause, cure.replace("FILES", CERTIFICATE_FILES).replace("CLIENTS", CLIENT_PORT))
        }
    };
    if CHANGE_MEMBERS.contains(&symptom) {
        cure = format!("{IF_MANAGED} {cure}");
    }
    (cause, cure)
}

const fn of_start(symptom: Symptom) -> Option<(&'static str, &'static str)> {
    Some(match symptom {
        Symptom::CannotExecute => (
            "the program cannot be started",
            "check that the unit's ExecStart= is executable and built for this CPU, and that its User=, WorkingDirectory= and EnvironmentFile= exist. Then run `systemctl daemon-reload`",
        ),
        Symptom::DiskFull => (
            "the disk is full",
            "free space or inodes on that file system, and start etcd again. Delete nothing in its data directory",
        ),
        Symptom::PortInUse => (
            "another process has one of its ports",
            "find that process with `ss -ltnp`. It is often another etcd, such as the distribution's service. Stop it, or choose another port. A listen URL with 0.0.0.0 also collides with any other on the same port",
        ),
        Symptom::ForeignAddress => (
            "a listen URL has an address that this host lacks",
            "put an address from `ip address` in --listen-peer-urls and --listen-client-urls; behind NAT, use 0.0.0.0. If the host's address has changed, also change the advertised URLs, and run `etcdctl member update ID --peer-urls=NEW-URL` against another member",
        ),
        Symptom::DataDirInUse => (
            "another process has locked its data directory, or its disk is very slow",
            "look for another etcd with `pgrep -a etcd`, and stop the one that should not run. Do not delete any file",
        ),
        Symptom::NoLocks => (
            "the file system of its data directory does not provide locks",
            "copy the data directory to a local disk, and set --data-dir to the copy. Network file systems do not suit etcd",
        ),
        Symptom::DataTooNew => (
            "a newer version of etcd has written its data",
            "install the version that the cluster ran before. A downgrade must be enabled while the newer version runs",
        ),
        Symptom::V2Data => (
            "this version cannot start with API v2 keys in its data",
            "start etcd 3.5 again, save or move the v2 keys, and delete them before you upgrade (docs/start/any-etcd.md)",
        ),
        Symptom::UnsupportedCpu => (
            "this version does not support the CPU's architecture",
            "set ETCD_UNSUPPORTED_ARCH to that architecture, or use a version that supports it",
        ),
        Symptom::OutOfMemory => (
            "it has run out of memory",
            "give it more memory, and look for clients that read many keys at once. A lower --snapshot-count also saves memory",
        ),
        _ => return None,
    })
}

const fn of_settings(symptom: Symptom) -> Option<(&'static str, &'static str)> {
    Some(match symptom {
        Symptom::UnknownFlag => (
            "this version of etcd does not have one of the flags",
            "remove or correct the named flag; `etcd --help` lists the valid ones. If it is --enable-v2, check first that no client uses API v2",
        ),
        Symptom::ConflictingVariable => (
            "a setting is given both as a flag and as a variable",
            "remove one of them. etcd reads every ETCD_ variable itself, so a unit with an EnvironmentFile= needs no flags for those",
        ),
        Symptom::NotInInitialCluster => (
            "its name or peer URL does not match --initial-cluster",
            "list this member in --initial-cluster as NAME=URL, with exactly its --name and --initial-advertise-peer-urls. Each URL may appear only once, and its host name must resolve",
        ),
        Symptom::NotInMemberList => (
            "its --initial-cluster differs from the cluster's member list",
            "compare it with `etcdctl member list` at a running member. If this member is not listed, run `etcdctl member add NAME --peer-urls=URL`. --initial-cluster must name every listed member with its peer URL, and no other",
        ),
        Symptom::NoMemberList => (
            "it is set to join a cluster, but no other member has answered",
            "start the other members in --initial-cluster, and check that their peer ports and certificates work from this host. Use --initial-cluster-state=new only if the cluster has never run",
        ),
        Symptom::Discovery => (
            "the discovery of the other members has failed",
            "check the SRV records, or use a new discovery token for a new cluster. Listing the members in --initial-cluster avoids discovery",
        ),
        Symptom::UnusableCertificate => (
            "a certificate or key is missing or unusable",
            "give each https URL a PEM certificate and its own key: --cert-file and --key-file for clients, and --peer-cert-file and --peer-key-file for peers",
        ),
        Symptom::MissingFile => (
            "a file that its settings name does not exist",
            "correct the path, or put the file there. In a container, it must be inside a mounted volume",
        ),
        Symptom::InvalidSetting => (
            "etcd has rejected one of its settings",
            "correct the named setting. A URL needs a scheme and a port, a listen URL needs an IP address, and --listen-client-urls needs --advertise-client-urls",
        ),
        _ => return None,
    })
}

const fn of_connection(symptom: Symptom) -> (&'static str, &'static str) {
    match symptom {
        Symptom::OtherMember => (
            "the members disagree about the member behind a peer URL",
            "compare `etcdctl member list` with the ID that each member logs at its start. Correct a peer URL with `etcdctl member update ID --peer-urls=URL`. A removed member must be added again, and start with --initial-cluster-state=existing and an empty data directory",
        ),
        Symptom::CertificateExpired => (
            "a certificate has expired, or a clock is wrong",
            "check `date`, and `openssl x509 -noout -dates -in FILE` on every member. Renew the expired certificate. FILES",
        ),
        Symptom::CertificateUntrusted => (
            "a certificate is from a CA that the other side does not trust",
            "run `openssl verify -CAfile CA-FILE FILE` with each member's --peer-trusted-ca-file and --peer-cert-file. Issue all of them from one CA; a new CA with the old name is another CA. CLIENTS",
        ),
        Symptom::CertificateLacksName => (
            "a certificate lacks the name or address of its host",
            "issue it again, with the name or address from the message among its subject alternative names. A peer certificate also needs the address from which its member connects. FILES",
        ),
        Symptom::CertificateUsage => (
            "a certificate is not valid for both server and client authentication",
            "issue it again with the extended key usages serverAuth and clientAuth. FILES",
        ),
        Symptom::SchemeMismatch => (
            "one side uses TLS, and the other does not",
            "give every member the peer certificate and CA, and use the same scheme in --listen-peer-urls and in the stored peer URLs. Only `etcdctl member update ID --peer-urls=URL` changes those, and it needs a quorum, so go back to the earlier flags first. If the connection was to the client port, correct the client's URL",
        ),
        Symptom::CertificateRejected => (
            "a certificate was rejected, or none was presented",
            "read the log of the other side, which has the reason. Usually the certificate is from another CA, lacks a name, or has expired. CLIENTS",
        ),
        Symptom::UnknownHost => (
            "the host name of a member does not resolve",
            "add the name to DNS or /etc/hosts on every member, and check it with `getent hosts NAME`",
        ),
        Symptom::PeerUnreachable => (
            "it cannot connect to another member",
            "start that member. If it runs, check the firewall, and that its --listen-peer-urls covers the named address. The address comes from the data directory, which may be from an earlier installation. While a quorum exists, `etcdctl member update ID --peer-urls=URL` corrects it",
        ),
        Symptom::PeerHangsUp => (
            "another member closes its connections",
            "read that member's log, which has the reason. Usually one side uses TLS and the other does not, or this member's peer certificate is rejected",
        ),
        Symptom::QuotaFull => (
            "the database has reached its space quota",
            "run `etcdctl compact REVISION` with the current revision, which discards the history. Then run `etcdctl defrag` on one member at a time, and `etcdctl alarm disarm`",
        ),
        _ => (
            "it has found no leader",
            "start a majority of the members, and check that they can reach each other's peer ports. A new cluster serves only once a majority of --initial-cluster runs",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_from_a_log_is_quoted_or_left_out() {
        let member = Identity {
            name: Some("a; rm x".to_owned()),
            id: Some("--help".to_owned()),
            peer_url: Some("x` `y".to_owned()),
            data_dir: Some("/d\x1b[2J".to_owned()),
            wal_dir: Some("/w x".to_owned()),
        };
        let text = rejoin(&member, true);
        for part in [
            "remove ID`",
            "add 'a; rm x' --peer-urls=PEER-URL`",
            "DATA-DIR/member.old",
            "'/w x'.old",
        ] {
            assert!(text.contains(part), "{text}");
        }
    }
}
