//! `pki show`: lists the certificates and their state.

use std::fmt::Write;

use clap::Args;
use ops::{
    certificates::Contact,
    outcome::{Failure, Outcome},
    reporter::{Output, Reporter},
};
use pki::{
    rotate::RotationState,
    show::{CertificateListing, CertificateState, ListedRole},
};

use super::orphans;
use crate::{
    certificates::{locate::PkiDirArgs, records},
    options::output_format,
    ui::Session,
};

const HEADING: [&str; 6] = ["FILE", "SUBJECT", "ROLE", "NAMES", "DAYS LEFT", "STATE"];

#[derive(Debug, Args)]
pub(crate) struct Show {
    #[command(flatten)]
    pub(crate) location: PkiDirArgs,
    /// Output format; docs/pki.md describes the JSON
    #[arg(long, value_parser = output_format(), default_value = "text")]
    pub(crate) output: Output,
}

pub(super) async fn run(show: &Show, session: &mut Session) -> Result<Outcome, Failure> {
    let found = show.location.find()?;
    let none = || {
        let dir = found.dir.display();
        Failure::failed(format!("no certificates in {dir}; pass the PKI directory with --dir"))
    };
    if !found.dir.exists() {
        return Err(none());
    }
    let store = found.open(&session.environment)?;
    records::exchange_if_reachable(&found, &store, Contact::Reading, session).await;
    let mut shown = store.show()?;
    Box::pin(orphans::mark(&mut shown, &found, &store)).await;
    match show.output {
        Output::Json => {
            let text = serde_json::to_string_pretty(&shown);
            session.line(&text.map_err(|error| Failure::failed(error.to_string()))?);
        }
        Output::Text => session.print(&table(&shown)),
    }
    store.expired_elsewhere().iter().for_each(|it| session.error(it));
    let bad = shown
        .certificates
        .iter()
        .filter(|it| [CertificateState::Expired, CertificateState::Unusable].contains(&it.state));
    match bad.count() {
        0 if shown.certificates.is_empty() => Err(none()),
        0 => Ok(Outcome::Done),
        count => Err(Failure::failed(format!("{count} certificates cannot be used"))),
    }
}

fn table(shown: &CertificateListing) -> String {
    let mut rows = vec![HEADING.map(str::to_owned).to_vec()];
    rows.extend(shown.certificates.iter().map(|it| {
        let days = it.days_left.map_or_else(|| "-".to_owned(), |days| days.to_string());
        let names = if it.names.is_empty() { "-".to_owned() } else { it.names.join(",") };
        vec![
            it.file.clone(),
            it.subject.clone(),
            it.role.to_string(),
            names,
            days,
            <&str>::from(it.state).to_owned(),
        ]
    }));
    let mut text = base::table(&rows);
    if !shown.elsewhere.is_empty() {
        let mut rows = vec![["HOLDER", "ROLE", "SERIAL", "DAYS LEFT"].map(str::to_owned).to_vec()];
        rows.extend(shown.elsewhere.iter().map(|it| {
            vec![
                it.holder.clone(),
                it.role.to_string(),
                it.serial.clone(),
                it.days_left.to_string(),
            ]
        }));
        text.push_str("\nAlso valid, but issued on another machine or before a renewal:\n");
        text.push_str(&base::table(&rows));
    }
    for it in &shown.certificates {
        let message = match (it.state, &it.problem, &it.expires) {
            (_, Some(problem), _) => problem.clone(),
            (CertificateState::Expiring, _, Some(expires))
                if matches!(it.role, ListedRole::Authority | ListedRole::Issuer) =>
            {
                format!("expires {expires}; replace the CA with `etcd-manager pki rotate`")
            }
            (CertificateState::Expiring, _, Some(expires)) => {
                format!(
                    "expires {expires}; renew it with `etcd-manager pki issue --renew --expiring`"
                )
            }
            _ => continue,
        };
        writeln!(text, "warning: {}: {message}", it.file).unwrap_or_default();
    }
    let next = match shown.rotation {
        Some(RotationState::Trusting) => "reissue",
        Some(RotationState::Reissuing) => "drop",
        _ => return text,
    };
    if shown.certificates.iter().any(|it| it.role == ListedRole::Issuer) {
        return format!("{text}a CA rotation is in progress; `pki rotate` resumes it\n");
    }
    format!("{text}a CA rotation is in progress; the next phase is `pki rotate {next}`\n")
}
