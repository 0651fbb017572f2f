//! Prints a plan.

use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::escape::one_line;
use serde::Serialize;

/// The maximum number of undeclared objects that the text names.
const UNDECLARED_SHOWN_MAX: usize = 10;

#[derive(Debug, Serialize)]
pub(super) struct PlanOutput<'p> {
    steps: Vec<StepOutput<'p>>,
    undeclared: &'p [pb::ManifestObject],
}

#[derive(Debug, Serialize)]
struct StepOutput<'p> {
    action: &'p str,
    #[serde(flatten)]
    object: pb::ManifestObject,
    details: &'p [String],
    destroys: Option<&'p str>,
    origin: Option<&'p str>,
}

impl<'p> PlanOutput<'p> {
    pub fn of(plan: &'p pb::PlanResponse) -> Self {
        let unless_empty = |text: &'p String| (!text.is_empty()).then_some(text.as_str());
        let steps = plan.steps.iter().map(|step| StepOutput {
            action: &step.action,
            object: step.object.clone().unwrap_or_default(),
            details: &step.details,
            destroys: unless_empty(&step.destroys),
            origin: unless_empty(&step.origin),
        });
        Self { steps: steps.collect(), undeclared: &plan.undeclared }
    }

    pub fn as_text(&self) -> String {
        let mut text = String::new();
        for StepOutput { action, object, details, destroys, .. } in &self.steps {
            text += &format!("{action:6} {}\n", describe(object));
            for line in
                details.iter().cloned().chain(destroys.map(|it| format!("DESTROYS DATA: {it}")))
            {
                text += &format!("         {}\n", one_line(&line));
            }
        }
        text += &match self.steps.len() {
            0 if self.undeclared.is_empty() => "the cluster matches the files\n".into(),
            0 => "the cluster has all that the files declare\n".into(),
            count => format!("\nplan: {}\n", changes(count)),
        };
        if !self.undeclared.is_empty() {
            text += "\nnot declared, so --prune would delete them:\n";
            for object in self.undeclared.iter().take(UNDECLARED_SHOWN_MAX) {
                text += &format!("  {}\n", describe(object));
            }
            if let Some(more @ 1..) = self.undeclared.len().checked_sub(UNDECLARED_SHOWN_MAX) {
                text += &format!("  and {more} more, which --prune --dry-run lists\n");
            }
        }
        text
    }
}

pub(super) fn describe(object: &pb::ManifestObject) -> String {
    format!("{} {}", object.kind, one_line(&object.name))
}

pub(super) fn changes(count: usize) -> String {
    format!("{count} change{}", if count == 1 { "" } else { "s" })
}
