//! `eject --write`: writes each host's units and environment files, and the commands that install them.

use std::path::{Path, PathBuf};

use agent::StatusReport;
use base::{shell::word, versions::Program};
use disk::Disk;
use spec::tls::bare;

use super::{PlainMember, Plan, check_ready, directory, refused};
use crate::{host_files::write_file, outcome::Failure};

const INTRODUCTION: &str = "Copy this directory to its host, and run the commands in it as root.
Finish each step on all hosts before the next. See docs/hosts/eject.md.

1. On the workstation. With `renew = true`, first set `lifetime = \"365d\"` under [tls], run
   `etcd-manager apply`, and wait until `etcd-manager status --output json` shows the new expiry.
   Otherwise the certificates can expire within weeks, and nothing renews them.

    etcd-manager pause

2. Install the files. From then on, systemd starts the members at boot, and the agent does not.
";

/// Returns the path of each host's instructions.
pub fn write(
    plan: &Plan,
    report: &StatusReport,
    to: &Path,
    disk: &dyn Disk,
) -> Result<Vec<PathBuf>, Failure> {
    check_ready(report)?;
    if to.read_dir().is_ok_and(|mut items| items.next().is_some()) {
        return Err(refused(&format!("{} is not empty. Pass a new directory", to.display())));
    }
    let mut written = Vec::new();
    for host in plan.hosts() {
        let dir = to.join(bare(host));
        let (mut install, mut restart) = (Vec::new(), Vec::new());
        for member in plan.members_on(host) {
            let name = &member.name;
            let running = report.members.iter().find(|it| it.name == *name);
            let program = running.and_then(|it| Program::parse(it.version.as_deref()?, false));
            let program = program
                .ok_or_else(|| refused(&format!("the version of {name} is unknown. Try again")))?;
            // Without access to the host, only such a name is known to be free.
            let unit = format!("etcd-{}-{name}.service", plan.cluster);
            let variables = member.environment_text(program);
            write_file(disk, &dir.join(format!("{name}.env")), variables.as_bytes())?;
            write_file(disk, &dir.join(&unit), plan.unit_text(member).as_bytes())?;
            install.extend(installation(plan, member, &unit));
            let database = member.paths.data_dir.join("member/snap/db");
            restart.extend([
                format!(r#"pid=$(find /proc/[0-9]*/fd -lname "$(realpath {})" 2>/dev/null | cut -d / -f 3)"#, database.display()),
                "kill $pid && while kill -0 $pid 2>/dev/null; do sleep 1; done".to_owned(),
                format!("systemctl restart {unit}"),
            ]);
        }
        let text = format!(
            "{INTRODUCTION}\n    {}\n    systemctl daemon-reload\n\n\
             3. On the workstation:\n\n    etcd-manager eject --release\n\n\
             4. Restart one member at a time, the leader last. Before each, check that\n   \
             `etcdctl endpoint health --cluster` succeeds.\n\n    {}\n",
            install.join("\n    "),
            restart.join("\n    ")
        );
        let file = dir.join("README");
        write_file(disk, &file, text.as_bytes())?;
        written.push(file);
    }
    Ok(written)
}

fn installation(plan: &Plan, member: &PlainMember, unit: &str) -> Vec<String> {
    let (dir, pki) = (directory(&plan.cluster), plan.pki());
    let mut commands = vec![
        format!("install -d {}", dir.display()),
        format!("install -m 600 {}.env {}", member.name, dir.display()),
    ];
    if let Some(managed) = &member.managed {
        commands.push(format!("install -d {}", pki.display()));
        for name in member.certificate_files(&pki) {
            let from = word(&managed.join(name).to_string_lossy());
            commands.push(format!("cp -p {from} {}", pki.display()));
        }
    }
    commands.extend([
        format!("ln -sf ../{unit} /etc/systemd/system/multi-user.target.wants/"),
        format!("install -m 644 {unit} /etc/systemd/system/.ejecting && sync"),
        format!("mv /etc/systemd/system/.ejecting /etc/systemd/system/{unit} && sync"),
    ]);
    commands
}
