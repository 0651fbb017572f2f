//! Suggests a known name for a misspelt one.

/// The maximum length of a text for which a suggestion is computed, because the cost grows quadratically with the
/// length.
const TEXT_BYTES_MAX: usize = 256;

/// Returns the candidate that is most similar to `text`, ignoring case, or `None` if none reaches `similarity_min`.
/// Similarity is the Jaro-Winkler score, which is 1 for equal strings.
pub fn nearest<'a>(
    text: &str,
    candidates: impl IntoIterator<Item = &'a str>,
    similarity_min: f64,
) -> Option<&'a str> {
    if text.len() > TEXT_BYTES_MAX {
        return None;
    }
    let text = text.to_lowercase();
    let score = |candidate: &str| strsim::jaro_winkler(&text, &candidate.to_lowercase());
    let scored = candidates.into_iter().map(|candidate| (score(candidate), candidate));
    let (similarity, best) = scored.max_by(|(a, _), (b, _)| a.total_cmp(b))?;
    (similarity >= similarity_min).then_some(best)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn case_is_ignored_and_a_dissimilar_or_overlong_text_gets_no_suggestion() {
        assert_eq!(nearest("append", ["Append", "Attach"], 0.75), Some("Append"));
        assert_eq!(nearest("xyz", ["Append", "Attach"], 0.75), None);
        let longest = "x".repeat(256);
        let long = "x".repeat(257);
        assert!(nearest(&longest, [&*longest], 0.75).is_some());
        assert_eq!(nearest(&long, [&*longest], 0.75), None, "too long for a guess");
    }
}
