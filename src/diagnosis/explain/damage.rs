//! Explains a replica whose files are damaged.

use super::{DamagedReplicaInfo, Explanation, NodeDiagnosticSnapshot, Reason};

/// Returns the known damage of the named partition, if any.
pub(super) fn find_damage<'f>(
    name: &str,
    facts: &'f NodeDiagnosticSnapshot,
) -> Option<&'f DamagedReplicaInfo> {
    facts.cluster.damage.iter().find(|damage| damage.partition == name)
}

pub(super) fn explain_damage(damage: &DamagedReplicaInfo, path: &str) -> Explanation {
    let (reason, next) = if damage.is_out_of_service {
        (Reason::Quarantined, "nothing, until it is repaired; other replicas continue without it")
    } else {
        (
            Reason::Damaged,
            "damaged records are not served; an intact replica leads, if there is one",
        )
    };
    let sentence = damage.description.clone();
    let advice = damage.advice.clone();
    Explanation { sentence, next: next.into(), advice, ..Explanation::blank(path, reason) }
}

/// Returns the explanations for a partition that is out of service (`down`), has damaged files (`damage`), or both.
pub(super) fn with_damage(
    down: Option<Explanation>,
    damage: Option<&DamagedReplicaInfo>,
    path: &str,
) -> Vec<Explanation> {
    match (down, damage) {
        (Some(down), Some(damage)) if damage.is_out_of_service => {
            let advice = format!("{}; or fix the files, then: {}", damage.advice, down.advice);
            vec![Explanation { advice, ..down }]
        }
        (down, damage) => {
            down.into_iter().chain(damage.map(|it| explain_damage(it, path))).collect()
        }
    }
}
