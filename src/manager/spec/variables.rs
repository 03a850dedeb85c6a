//! Validates a spec's environment variables. Variables that the loader, the C library, a shell or
//! an interpreter reads can run other code in the node, so they cause a warning. `agent.toml` can
//! forbid them.

use crate::{
    diagnostic::{Code, Report},
    raw::Section,
    tls::{MANAGER_SHOWS, MANAGER_TRUSTS},
};

/// The only `ETCD_*` variable that is not a flag. etcd refuses to start without it on a CPU that its
/// release does not support, such as arm64 before 3.5.
pub const UNSUPPORTED_ARCH: &str = "ETCD_UNSUPPORTED_ARCH";

/// Variables grouped by the component that reads them. A trailing `*` matches any suffix.
struct Obeyed {
    by: &'static str,
    names: &'static [&'static str],
}

/// Variables that can inject code. The loader and C library entries are those that glibc removes
/// for setuid programs (sysdeps/generic/unsecvars.h), except the allocator's size settings.
const OBEYED: &[Obeyed] = &[
    Obeyed { by: "the dynamic loader", names: &["LD_*", "GLIBC_TUNABLES"] },
    Obeyed {
        by: "the C library",
        names: &[
            "GCONV_PATH",
            "GETCONF_DIR",
            "HOSTALIASES",
            "LOCALDOMAIN",
            "LOCPATH",
            "MALLOC_TRACE",
            "MUSL_LOCPATH",
            "NIS_PATH",
            "NLSPATH",
            "PCPROFILE_OUTPUT",
            "RES_OPTIONS",
            "RESOLV_*",
            "TMPDIR",
            "TZDIR",
        ],
    },
    Obeyed {
        by: "shells",
        names: &[
            "BASH_ENV",
            "BASH_FUNC_*",
            "BASHOPTS",
            "CDPATH",
            "ENV",
            "GLOBIGNORE",
            "IFS",
            "PROMPT_COMMAND",
            "PS4",
            "SHELLOPTS",
            "ZDOTDIR",
        ],
    },
    Obeyed {
        by: "interpreters",
        names: &[
            "_JAVA_OPTIONS",
            "CLASSPATH",
            "JAVA_TOOL_OPTIONS",
            "JDK_JAVA_OPTIONS",
            "LUA_*",
            "NODE_OPTIONS",
            "NODE_PATH",
            "PERL*",
            "PYTHON*",
            "RUBY*",
        ],
    },
    Obeyed { by: "TLS libraries", names: &["OPENSSL_*", "SSLKEYLOGFILE"] },
];

/// Variables that every host allows. Their values name no file or address.
const HARMLESS: &[&str] = &[
    "EM_STORE_FORMAT",
    "GOGC",
    "GOMAXPROCS",
    "GOMEMLIMIT",
    "GOTRACEBACK",
    "LANG",
    "RUST_BACKTRACE",
];

/// The component that reads this variable, if it is a risky one.
fn obeyed_by(name: &str) -> Option<&'static str> {
    let is_meant = |pattern: &&str| match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => name == *pattern,
    };
    OBEYED.iter().find(|obeyed| obeyed.names.iter().any(is_meant)).map(|it| it.by)
}

/// Whether every host allows this variable.
pub(crate) fn is_harmless(name: &str) -> bool {
    HARMLESS.contains(&name)
}

/// The prefix under which a member that is hidden until a restore keeps the spec's listeners.
pub(crate) const SPECIFIED: &str = "EM_AFTER_RESTORE_";

/// Whether the manager generates this variable from validated keys and flags.
pub(crate) fn is_generated(name: &str) -> bool {
    name.starts_with("ETCD_")
        || name.starts_with(SPECIFIED)
        || name == base::flags::AWAITS_RESTORE
        || is_managers(name)
}

/// Whether this variable holds one of the manager's TLS files.
pub(crate) fn is_managers(name: &str) -> bool {
    name == MANAGER_TRUSTS || MANAGER_SHOWS.contains(&name)
}

/// Checks the `environment` table of a section.
pub(crate) fn check(section: &Section, report: &mut Report<'_>) {
    let Some(variables) = section.pairs("environment") else { return };
    for (name, value) in variables.value {
        let text = &name.value;
        if text == base::flags::CLIENT_MEMORY
            && let Err(remedy) = base::flags::parse_client_memory(&value.value)
        {
            let reason = format!("invalid value for `{text}`: {:?}", value.value);
            report.error(Code::IllegalVariable, &value.span, reason, remedy);
        }
        if text == "EM_STORE_FORMAT" && !["1", "2"].contains(&value.value.as_str()) {
            let reason = format!("invalid value for `{text}`: {:?}", value.value);
            report.error(
                Code::IllegalVariable,
                &value.span,
                reason,
                "use \"1\" or \"2\"".to_owned(),
            );
        }
        let flag = text.strip_prefix("ETCD_").filter(|_| text != UNSUPPORTED_ARCH);
        let (reason, remedy) = if let Some(flag) = flag {
            let flag = flag.to_lowercase().replace('_', "-");
            let remedy = format!("set `{flag}` under `flags` instead, where it is validated");
            (format!("`{text}` is an etcd flag"), remedy)
        } else if is_managers(text) {
            let remedy = "remove it, and use the keys of [tls]".to_owned();
            (format!("`{text}` is reserved for the manager"), remedy)
        } else if !text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
            || !text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        {
            let remedy = "use letters, digits and `_`, and do not start with a digit".to_owned();
            (format!("invalid environment variable name {text:?}"), remedy)
        } else if let Some(by) = obeyed_by(text) {
            let reason = format!("`{text}` is read by {by}, and can run other code in the node");
            let remedy = "remove it unless you intend this";
            report.warning(Code::IllegalVariable, &name.span, reason, remedy);
            continue;
        } else {
            continue;
        };
        report.error(Code::IllegalVariable, &name.span, reason, remedy);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn risky_variables_are_matched_by_name_or_prefix() {
        for (name, by) in [
            ("LD_PRELOAD", "the dynamic loader"),
            ("LD_SOMETHING_NEW", "the dynamic loader"),
            ("GLIBC_TUNABLES", "the dynamic loader"),
            ("GCONV_PATH", "the C library"),
            ("LOCPATH", "the C library"),
            ("NLSPATH", "the C library"),
            ("BASH_ENV", "shells"),
            ("ENV", "shells"),
            ("PYTHONSTARTUP", "interpreters"),
            ("OPENSSL_CONF", "TLS libraries"),
        ] {
            assert_eq!(obeyed_by(name), Some(by), "{name}");
            assert!(!is_harmless(name), "{name}");
        }
        for name in ["GOGC", "LDX", "ENVIRONMENT", "MALLOC_ARENA_MAX", "PATH", "ld_preload"] {
            assert_eq!(obeyed_by(name), None, "{name}");
        }
        assert!(HARMLESS.iter().all(|name| obeyed_by(name).is_none() && !is_generated(name)));
    }

    #[test]
    fn a_risky_variable_causes_a_warning_at_its_line() {
        let spec = "[cluster]\nname = \"c\"\n[defaults.environment]\nLD_PRELOAD = \"/tmp/x.so\"\nGOGC = \"50\"\n\
            [[node]]\nname = \"n1\"\nhost = \"127.0.0.1\"\n[node.environment]\nBASH_ENV = \"/x\"\n";
        let parse = |text: &str| crate::load::parse("/c/cluster.toml".as_ref(), text);
        let loaded = parse(spec).unwrap();
        assert_eq!(loaded.spec.nodes[0].environment["LD_PRELOAD"], "/tmp/x.so");
        let warnings = loaded.warnings;
        let found: Vec<(usize, usize, Code)> =
            warnings.iter().map(|found| (found.line, found.column, found.code)).collect();
        assert_eq!(found, [4, 10].map(|line| (line, 1, Code::IllegalVariable)));
        assert!(warnings[0].to_string().contains("read by the dynamic loader"), "{}", warnings[0]);
        let refused = parse(&spec_with("EM_CLIENT_KEY_FILE")).unwrap_err();
        assert!(refused.to_string().contains("is reserved for the manager"), "{refused}");
        let memory = |value| {
            parse(&spec.replace("GOGC = \"50\"", &format!("EM_CLIENT_MEMORY_MIB = {value:?}")))
        };
        assert!(memory("1GiB").unwrap_err().to_string().contains("at least 32"));
        assert!(memory("512").is_ok());
        let refused = parse(&spec_with("EM_STORE_FORMAT")).unwrap_err();
        assert!(refused.to_string().contains("invalid value"), "{refused}");
    }

    fn spec_with(variable: &str) -> String {
        format!(
            "[cluster]\nname = \"c\"\n[defaults.environment]\n{variable} = \"/k\"\n[[node]]\nname = \"n1\"\nhost = \"127.0.0.1\"\n"
        )
    }
}
