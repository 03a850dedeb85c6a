//! Runs the operator's hooks before and after each step, if `agent.toml` allows their programs.

use std::collections::BTreeMap;

use control::HookCall;
use spec::{ClusterSpec, HookSpec};
use supervise::hook::{self, Hook};

use crate::{error::NotAllowed, host::Host, tasks::error::TaskError};

/// The `PATH` of a hook.
pub const HOOK_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The spec's hook for this call, if there is one.
#[must_use]
pub fn hook_of<'a>(spec: &'a ClusterSpec, call: &HookCall) -> Option<&'a HookSpec> {
    if call.after { spec.running.after.as_ref() } else { spec.running.before.as_ref() }
}

/// Runs the hook on this host, if `agent.toml` allows it.
pub async fn run_hook(
    host: &Host,
    spec: &ClusterSpec,
    call: &HookCall,
) -> Result<String, TaskError> {
    let Some(desired) = hook_of(spec, call) else {
        return Ok("the hook was removed from the spec".to_owned());
    };
    if let Some((allow, name)) = host.desired.rules() {
        allow.permits_hook(&desired.program, name).map_err(NotAllowed)?;
    }
    let file = if call.node.is_empty() {
        "hook.log".to_owned()
    } else {
        format!("hook-{}.log", call.node)
    };
    let hook = Hook {
        program: desired.program.clone(),
        environment: hook_environment(spec, call),
        timeout: desired.timeout,
        output: host.settings.state_dir.join(file),
    };
    hook::run(&hook).await?;
    Ok("the hook succeeded".to_owned())
}

fn hook_environment(spec: &ClusterSpec, call: &HookCall) -> BTreeMap<String, String> {
    let outcome = match (call.after, call.done) {
        (false, _) => "",
        (true, true) => "done",
        (true, false) => "failed",
    };
    [
        ("PATH", HOOK_PATH),
        ("ETCD_MANAGER_PHASE", if call.after { "after" } else { "before" }),
        ("ETCD_MANAGER_STEP", &call.step),
        ("ETCD_MANAGER_WHAT", &call.what),
        ("ETCD_MANAGER_REASON", &call.reason),
        ("ETCD_MANAGER_NODE", &call.node),
        ("ETCD_MANAGER_HOST", &call.host),
        ("ETCD_MANAGER_CLUSTER", &spec.name),
        ("ETCD_MANAGER_OUTCOME", outcome),
        ("ETCD_MANAGER_RESULT", &call.result),
    ]
    .into_iter()
    .map(|(name, value)| (name.to_owned(), value.replace('\0', " ")))
    .collect()
}
