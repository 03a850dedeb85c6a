//! Amends a plan that an agent has sent. It arrives as finished text and JSON.

use crate::{
    action::{Note, NoteKind},
    render::CONVERGED,
    review::NO_STEPS,
};

/// Adds differences that the agents cannot remove to the text and the JSON of a plan.
pub fn add_differences(text: &mut String, json: &mut String, differences: &[String]) {
    let Ok(serde_json::Value::Object(mut fields)) = serde_json::from_str(json) else { return };
    if differences.is_empty() {
        return;
    }
    let (steps, list) = (text.replace(CONVERGED, NO_STEPS), differences.join("\n  - "));
    *text = format!("{steps}\nDifferences that the agents cannot remove:\n  - {list}\n");
    fields.insert("changed".to_owned(), true.into());
    if let Some(serde_json::Value::Array(notes)) = fields.get_mut("notes") {
        notes.extend(differences.iter().map(|it| {
            let note = Note {
                kind: NoteKind::Drift,
                rule: None,
                node: None,
                text: it.clone(),
                remedy: String::new(),
            };
            serde_json::to_value(note).unwrap_or_default()
        }));
    }
    *json = format!("{:#}\n", serde_json::Value::Object(fields));
}
