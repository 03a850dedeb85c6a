//! Finds the PKI directory. Every `pki` command uses a CA that exists before it considers a default
//! path, so that a forgotten option never leads to a second CA.

use std::path::{Path, PathBuf};

use clap::Args;
use ops::{
    connect::{
        self,
        context::{self, Context},
        options::TlsOptions,
    },
    environment::Environment,
    outcome::{Failure, REFUSED},
    own_certificate::OwnCertificate,
    provision::enrol::tokens::enrols_hosts,
};
use pki::store::{AUTHORITY, NEXT, PkiError, Store, is_keyless, leaf};
use spec::{ClusterSpec, tls::BUNDLE_FILE};

/// The default directory, next to the spec or in the working directory.
const DEFAULT: &str = "pki";

/// The options that locate the PKI directory.
#[derive(Debug, Args)]
pub(crate) struct PkiDirArgs {
    /// PKI directory [default: the one with the cluster's CA; see docs/pki.md]
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// Spec file that supplies the PKI directory and the host names
    #[arg(short = 'f', long = "file", value_name = "FILE")]
    pub(crate) spec: Option<PathBuf>,
    /// Use the PKI directory of this saved cluster (docs/commands/contexts.md)
    #[arg(long, value_name = "NAME", env = "ETCD_MANAGER_CONTEXT", hide_env_values = true)]
    pub(crate) context: Option<String>,
}

/// The PKI directory, and what this machine knows about its cluster.
#[derive(Debug)]
pub(crate) struct PkiLocation {
    pub(crate) dir: PathBuf,
    /// The spec that was given, or else a local one that leads to this directory.
    pub(crate) spec: Option<ClusterSpec>,
    pub(crate) context: Option<Context>,
}

impl PkiDirArgs {
    /// Finds the directory for a command that needs an existing CA.
    pub(crate) fn find(&self) -> Result<PkiLocation, Failure> {
        self.search(true)
    }

    /// Finds the directory for `pki init`, which ignores the current context: it may belong to
    /// another cluster.
    pub(crate) fn find_for_new(&self) -> Result<PkiLocation, Failure> {
        self.search(false)
    }

    fn search(&self, uses_current: bool) -> Result<PkiLocation, Failure> {
        let given = self.spec.as_deref().map(spec::load).transpose()?.map(|loaded| loaded.spec);
        let nearby = spec::load_despite_errors(Path::new(connect::DEFAULT)).ok();
        // An unreadable contexts file must not break a command that may not need it.
        let contexts = context::load().ok();
        let of_spec = |spec: &ClusterSpec| {
            let context =
                contexts.as_ref().and_then(|all| all.of_cluster(&connect::HeldSpec::of(spec, 0)));
            candidate_dirs(spec, context)
        };
        let tls = TlsOptions { context: self.context.clone(), ..TlsOptions::default() };
        let candidates = if let Some(dir) = &self.dir {
            vec![dir.clone()]
        } else if let Some(spec) = &given {
            connect::context_of(spec, &tls)?;
            of_spec(spec)
        } else if let Some(Context { name, pki, .. }) = context::selected(&tls)? {
            let own = nearby.as_ref().filter(|spec| connect::context_of(spec, &tls).is_ok());
            let fetched = own.map(|spec| spec.source.with_file_name(DEFAULT));
            let pki = pki.or_else(|| fetched.filter(|dir| is_keyless(dir)));
            let text = format!(
                "context {name:?} has no CA on this machine. Pass --offline-key FILE, or --dir"
            );
            vec![pki.ok_or_else(|| Failure::new(REFUSED, text))?]
        } else {
            let current = contexts.as_ref().and_then(|all| all.current()?.pki.clone());
            let current = current.filter(|_| uses_current && nearby.is_none());
            let here = std::iter::once(PathBuf::from(DEFAULT));
            here.chain(nearby.iter().flat_map(of_spec)).chain(current).collect()
        };
        let has_ca = |dir: &&PathBuf| dir.join(AUTHORITY).exists() || dir.join(NEXT).exists();
        let in_use = || candidates.iter().find(|dir| uses_current && dir.exists());
        let dir = candidates.iter().find(has_ca).or_else(in_use).unwrap_or(&candidates[0]).clone();
        let is_it = |other: &PathBuf| is_same(other, &dir);
        let context = contexts.as_ref().and_then(|all| all.first(|it| it.pki.iter().any(is_it)));
        let saved = || spec::load_despite_errors(context?.spec.as_ref()?).ok();
        let nearby = nearby.filter(|spec| of_spec(spec).iter().any(is_it));
        let (spec, mut context) = (given.or(nearby).or_else(saved), context.cloned());
        if let Some(spec) = spec.as_ref().filter(|_| is_keyless(&dir)) {
            context = connect::context_of(spec, &tls)?;
        } else if let Some(spec) = spec.as_ref().filter(|_| context.is_none()) {
            // A context with the same name can belong to another CA.
            let own = leaf(&dir.join(AUTHORITY).join(BUNDLE_FILE)).ok();
            let is_of_ca = |it: &Context| {
                let issuer = it.cert.as_ref().and_then(|file| Some(leaf(file).ok()?.issuer));
                own.is_some_and(|ca| Some(ca.subject) == issuer)
            };
            context = connect::context_of(spec, &tls).ok().flatten().filter(is_of_ca);
        }
        Ok(PkiLocation { dir, spec, context })
    }
}

impl PkiLocation {
    /// Locks the directory without creating it.
    pub(crate) fn open(&self, environment: &Environment) -> Result<Store, Failure> {
        if !self.dir.exists() {
            return Err(PkiError::no_authority(&self.dir).into());
        }
        Ok(Store::open(environment.disk.clone(), &self.dir, &*environment.clock)?)
    }

    /// The context's certificate, if it is an operator's.
    pub(crate) fn own_certificate(&self) -> Option<OwnCertificate> {
        OwnCertificate::of(self.context.as_ref()?.credentials())
    }

    /// The context's credentials, so that nobody acts as someone whose certificate she has issued.
    /// `None` selects an operator in the directory, which needs the CA's key on disk.
    pub(crate) fn own_credentials(&self, store: &Store) -> Option<TlsOptions> {
        let is_elsewhere = |own: OwnCertificate| {
            own.is_valid(store)
                && !own.file().parent().is_some_and(|it| is_same(it, &own.dir_in(store)))
        };
        let is_used = is_keyless(&self.dir) || self.own_certificate().is_some_and(is_elsewhere);
        self.context.as_ref().filter(|_| is_used).map(Context::credentials)
    }

    /// Whether the cluster's agents renew their own certificates.
    pub(crate) fn renews(&self) -> bool {
        self.spec.as_ref().is_some_and(enrols_hosts)
    }
}

/// The directories that may hold a spec's CA. The first is the one for a new CA. With `renew`,
/// `[tls] dir` is a path on the hosts, where the CA's key does not belong.
fn candidate_dirs(spec: &ClusterSpec, context: Option<&Context>) -> Vec<PathBuf> {
    let next_to_spec = Some(spec.source.with_file_name(DEFAULT));
    let saved = context.and_then(|context| context.pki.clone());
    let candidates = match &spec.pki {
        Some(_) if spec.renewal.is_some() => [next_to_spec, saved, spec.pki.clone()],
        Some(_) => [spec.pki.clone(), next_to_spec, saved],
        None => [Some(DEFAULT.into()), next_to_spec, saved],
    };
    candidates.into_iter().flatten().collect()
}

pub(crate) fn is_same(one: &Path, other: &Path) -> bool {
    one == other || one.canonicalize().is_ok_and(|one| other.canonicalize().ok() == Some(one))
}
