//! Gets the plan for a spec from an agent, or computes it locally.

use host::{problem::ProblemCode, remote_hosts};
pub use plan::view;
use plan::{NoteKind, review::Review};
use spec::Loaded;
use wire::agentpb::{PlanRequest, SpecResponse};

use self::view::{Note, PlanView};
use crate::{
    connect::{self, offline, options::AgentOptions},
    environment::Environment,
    outcome::{Failure, Outcome},
};

/// A plan, rendered as text and as JSON.
#[derive(Debug)]
pub struct RenderedPlan {
    pub text: String,
    pub json: String,
    pub refused: bool,
    pub(crate) refusal_of_v2_keys: Option<String>,
}

impl RenderedPlan {
    pub fn value(&self) -> Result<serde_json::Value, Failure> {
        serde_json::from_str(&self.json)
            .map_err(|error| Failure::failed(format!("cannot parse the plan: {error}")))
    }

    /// The plan as text. With `--verbose`, it ends with the safety rules behind its notes.
    pub fn text_for(&self, is_verbose: bool) -> String {
        let text = self.text.trim_end();
        if !is_verbose {
            return text.to_owned();
        }
        let line = |note: &Note| {
            let node = note.node.as_ref().map_or_default(|node| format!("{node}: "));
            Some(format!("\n  - R{}: {node}{}", note.rule?, note.text))
        };
        let rules: String = self.view().notes.iter().filter_map(line).collect();
        if rules.is_empty() {
            return text.to_owned();
        }
        format!("{text}\n\nSafety rules (docs/internals/invariants.md):{rules}")
    }

    pub fn outcome(&self) -> Outcome {
        let refusal = wire::agentpb::progress::Outcome::Refused;
        if self.refused { Outcome::Verdict(refusal) } else { Outcome::Done }
    }

    pub fn view(&self) -> PlanView {
        PlanView::parse(&self.json)
    }
}

/// Gets the plan from an agent, or computes it from the records on disk if none answers.
pub async fn plan_of(
    loaded: &Loaded,
    agent_options: &AgentOptions,
    environment: &Environment,
) -> Result<RenderedPlan, Failure> {
    let found = connect::find_agent(&loaded.spec, agent_options).await;
    if found.is_none() && (agent_options.agent.is_some() || !remote_hosts(&loaded.spec).is_empty())
    {
        connect::require_agent(&loaded.spec, agent_options).await?;
    }
    if let Some(mut agent) = found {
        let request = PlanRequest { source: source(loaded), text: loaded.text.clone() };
        let mut plan = Box::pin(agent.plan(request)).await?.into_inner();
        if loaded.spec.nodes.iter().any(|node| !node.extra_names.is_empty()) {
            let problems = Box::pin(connect::status(&mut agent)).await?.shown_problems();
            let missing =
                problems.iter().filter(|it| it.code == ProblemCode::CertificateLacksNames);
            let missing: Vec<String> = missing.map(ToString::to_string).collect();
            plan::compat::add_differences(&mut plan.text, &mut plan.json, &missing);
        }
        return Ok(RenderedPlan {
            text: plan.text,
            json: plan.json,
            refused: !plan.refused.is_empty(),
            refusal_of_v2_keys: plan.refusal_of_v2_keys,
        });
    }
    let (plan, observation, backup_notes) = offline::plan(&loaded.spec, environment).await?;
    let state = offline::state(&environment.disk, &loaded.spec.agent.state_dir)?;
    let review = agent::review(&state, loaded, &plan, &observation);
    Ok(RenderedPlan {
        text: review.text(&plan)
            + &plan::known_faults::plan_notes(&loaded.spec, &observation)
            + &backup_notes,
        json: review.json(&plan),
        refused: plan.has(NoteKind::Refused),
        refusal_of_v2_keys: observation.refusal_of_v2_keys(&loaded.spec),
    })
}

/// The changed settings and the risks that the two specs alone show, for use when no agent can plan.
pub fn review_of_specs(applied: &SpecResponse, next: &Loaded) -> PlanView {
    // A reader cannot compare redacted values.
    let text = spec::redaction::complete(&applied.text, &next.text);
    let current = spec::parse(applied.source.as_ref(), &text).ok();
    let review = Review::new(applied.revision, current.as_ref(), next, &PlanView::parse(""), None);
    PlanView::parse(&review.json(&serde_json::Value::Null))
}

pub fn source(loaded: &Loaded) -> String {
    loaded.spec.source.to_string_lossy().into_owned()
}
