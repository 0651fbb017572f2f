//! Delays the alerts for the problems that `cluster health` and `explain node` report, so that a brief election or
//! restart raises none.

use super::kinds::Kind;
use crate::problem::{Problem, ProblemSubject};
use std::collections::BTreeMap;
use std::time::Duration;

/// The time that a problem must be absent before its alert is resolved.
const RESOLVE_AFTER: Duration = Duration::from_secs(15);

#[derive(Debug)]
struct SeenProblem {
    problem: Problem,
    first: Duration,
    last: Duration,
}

impl SeenProblem {
    fn has_lasted(&self, kind: &Kind) -> bool {
        self.last.saturating_sub(self.first) >= kind.after
    }
}

/// The current problems of a node, by their kind of alert and subject.
#[derive(Debug, Default)]
pub struct LastingProblems(BTreeMap<(&'static Kind, ProblemSubject), SeenProblem>);

impl LastingProblems {
    /// Records all problems of one check. If two have the same kind of alert and subject, the later one is kept.
    pub fn observe(&mut self, problems: Vec<Problem>, now: Duration) {
        for problem in problems {
            let Some(kind) = problem.alert() else { continue };
            let key = (kind, problem.subject.clone());
            let first = self.0.get(&key).map_or(now, |seen| seen.first);
            self.0.insert(key, SeenProblem { problem, first, last: now });
        }
        self.0.retain(|(kind, _), seen| {
            seen.last == now
                || seen.has_lasted(kind) && now.saturating_sub(seen.last) < RESOLVE_AFTER
        });
    }

    /// Returns the problems that have lasted as long as their kind of alert requires, with one for all partitions.
    pub fn list(&self) -> Vec<Problem> {
        let lasting = self.0.iter().filter(|((kind, _), seen)| seen.has_lasted(kind));
        let lasting: Vec<&Problem> = lasting.map(|(_, seen)| &seen.problem).collect();
        let is_of_partition =
            |problem: &Problem| matches!(problem.subject, ProblemSubject::Partition(_));
        let merged = |same: &[&Problem]| {
            let mut problem = same[0].clone();
            if is_of_partition(&problem) {
                let names = same.iter().map(|one| one.subject.to_string());
                problem.subject = ProblemSubject::Partitions(names.collect());
            }
            if same.len() > 1 {
                // Only the controller's name has no number.
                let count = same.iter().filter(|one| one.subject.to_string().contains('/')).count();
                let noun = if count == 1 { "partition" } else { "partitions" };
                let controller = if count < same.len() { " and the controller" } else { "" };
                problem.sentence += &format!("; {count} {noun}{controller} are affected");
            }
            problem
        };
        let share = |a: &&Problem, b: &&Problem| {
            a.alert() == b.alert() && is_of_partition(a) && is_of_partition(b)
        };
        lasting.chunk_by(share).map(merged).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::problem::Reason;

    fn leaderless(partition: &u32) -> Problem {
        let name = format!("orders/{partition}");
        Problem::new(Reason::NoLeader, ProblemSubject::Partition(name.clone()), name)
    }

    /// Simulates health checks ten seconds apart, and returns the alert text after each. Each element of `checks` lists
    /// the partitions that have no leader in one check.
    fn play(checks: &[&[u32]]) -> Vec<String> {
        let mut problems = LastingProblems::default();
        let look = |(number, partitions): (u64, &&[u32])| {
            let found = partitions.iter().map(leaderless).collect();
            problems.observe(found, Duration::from_secs(10 * number));
            problems.list().into_iter().map(|one| one.sentence).collect::<String>()
        };
        (0..).zip(checks).map(look).collect()
    }

    #[test]
    fn a_problem_must_be_there_at_every_look_and_in_the_same_part() {
        assert_eq!(play(&[&[0], &[], &[0], &[0], &[1], &[2], &[0]]).concat(), "");
    }

    #[test]
    fn an_alert_outlives_one_look_without_its_problem() {
        let raised = play(&[&[0], &[0], &[0], &[], &[0], &[], &[]]);
        assert_eq!(raised, ["", "", "orders/0", "orders/0", "orders/0", "orders/0", ""]);
    }

    #[test]
    fn the_controller_is_not_counted_as_a_partition() {
        let subject = ProblemSubject::Partition("controller".into());
        let found = vec![Problem::new(Reason::NoLeader, subject, "it"), leaderless(&0)];
        let mut problems = LastingProblems::default();
        problems.observe(found.clone(), Duration::ZERO);
        problems.observe(found, Duration::from_secs(60));
        assert_eq!(problems.list()[0].sentence, "it; 1 partition and the controller are affected");
    }

    #[test]
    fn partitions_share_one_alert() {
        let raised = play(&[&[0, 1], &[0, 1, 2], &[0, 1, 1, 2]]);
        assert_eq!(raised[2], "orders/0; 2 partitions are affected");
    }
}
