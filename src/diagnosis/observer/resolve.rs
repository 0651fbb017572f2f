//! Resolves an actor path, or a suffix of one, that an operator typed. Suggests a similar path if nothing matches.

use duramen_api::observe::ObserveError;
use duramen_observe::Pattern;
use duramen_ops::suggest::nearest;

/// The minimum similarity at which a known name is suggested for a mistyped one.
pub const SIMILARITY_MIN: f64 = 0.75;

/// Returns the actor path that `text` identifies. `text` is either a full path or an unambiguous suffix of one.
pub fn resolve_path(paths: &[String], text: &str) -> Result<String, ObserveError> {
    let wanted = text.trim_matches('/');
    if let Some(exact) = paths.iter().find(|path| path.as_str() == wanted) {
        return Ok(exact.clone());
    }
    let is_tail = |path: &&String| {
        path.strip_suffix(wanted).is_some_and(|before| !wanted.is_empty() && before.ends_with('/'))
    };
    let found: Vec<&String> = paths.iter().filter(is_tail).collect();
    // Prefer matches outside the controller. On a node with one partition, `raft` then means that partition's actor
    // instead of being ambiguous.
    let is_own = |path: &&&String| !path.starts_with("node/controller/");
    let own: Vec<&String> = found.iter().filter(is_own).copied().collect();
    let found = if own.is_empty() { found } else { own };
    match found[..] {
        [one] => Ok(one.clone()),
        [] => Err(unknown_path_error(paths, text)),
        _ => Err(ObserveError::AmbiguousPlace {
            path: text.into(),
            candidates: found.into_iter().cloned().collect(),
        }),
    }
}

/// Returns an error if the pattern matches none of the actor paths.
pub fn check_pattern(pattern: &Pattern, paths: &[String]) -> Result<(), ObserveError> {
    if paths.iter().any(|path| pattern.covers(path)) {
        return Ok(());
    }
    Err(unknown_path_error(paths, &pattern.to_string()))
}

fn unknown_path_error(paths: &[String], text: &str) -> ObserveError {
    // Compare with every suffix of every path, because users type only the part that they remember.
    let tails = paths.iter().flat_map(|path| {
        let starts = path.match_indices('/').map(|(at, _)| at + 1);
        std::iter::once(0).chain(starts).map(|start| &path[start..])
    });
    let nearest = nearest(text, tails, SIMILARITY_MIN).map(|tail| {
        let whole = paths.iter().find(|path| path.ends_with(tail));
        whole.map_or_else(|| tail.to_owned(), Clone::clone)
    });
    ObserveError::UnknownPlace { path: text.into(), nearest }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paths() -> Vec<String> {
        [
            "node",
            "node/partitions/log/0",
            "node/partitions/log/0/raft",
            "node/partitions/log/1/raft",
            "node/controller/group/raft",
            "node/controller/group/log",
            "node/partitions/log/0/log",
        ]
        .map(String::from)
        .to_vec()
    }

    #[test]
    fn a_path_or_a_tail_that_only_one_has_is_enough() {
        for (text, found) in [
            ("node", "node"),
            ("/log/0/", "node/partitions/log/0"),
            ("0/raft", "node/partitions/log/0/raft"),
            ("log", "node/partitions/log/0/log"),
            ("group/raft", "node/controller/group/raft"),
        ] {
            assert_eq!(resolve_path(&paths(), text).as_deref(), Ok(found));
        }
        let Err(ObserveError::AmbiguousPlace { candidates, .. }) = resolve_path(&paths(), "raft")
        else {
            panic!("two places end in raft");
        };
        assert_eq!(candidates.len(), 2);
        assert!(resolve_path(&paths(), "aft").is_err(), "only whole steps count");
        assert!(resolve_path(&paths(), "").is_err());
    }

    #[test]
    fn a_name_misspelt_is_answered_with_the_nearest_and_nonsense_with_none() {
        let error_for = |text| resolve_path(&paths(), text).unwrap_err().to_string();
        assert!(error_for("log/0/rapt").contains("did you mean node/partitions/log/0/raft?"));
        assert!(!error_for("zzz").contains("did you mean"), "{}", error_for("zzz"));
    }

    #[test]
    fn a_pattern_must_match_an_actor() {
        assert!(check_pattern(&Pattern::new("log/*").unwrap(), &paths()).is_ok());
        let error = check_pattern(&Pattern::new("logs/*").unwrap(), &paths()).unwrap_err();
        assert!(error.to_string().contains("there is no logs/*"), "{error}");
    }
}
