//! Tests of the audit log's hash chain.

use super::*;

fn entry(what: &str) -> AuditEntry {
    AuditEntry {
        number: 0,
        at_ms: 1,
        kind: "denied".into(),
        subject: Some("mallory\n".into()),
        peer: "127.0.0.1:1".into(),
        call: "duramen.v1.Log/Produce".into(),
        what: what.into(),
        outcome: "denied".into(),
        times: 1,
        previous: String::new(),
    }
}

fn read_all(lines: &[String]) -> Result<usize, (usize, AuditChainError)> {
    let mut chain = Some(AuditHashChain::default());
    for (at, line) in lines.iter().enumerate() {
        verify_line(&mut chain, line).map_err(|fault| (at, fault))?;
    }
    Ok(lines.len())
}

#[test]
fn a_line_that_is_changed_taken_out_or_put_in_shows() {
    let mut chain = AuditHashChain::default();
    let lines: Vec<String> = (0..5).map(|i| chain.append(entry(&format!("{i}")))).collect();
    assert!(lines.iter().all(|line| !line.contains('\n')));
    assert_eq!(read_all(&lines), Ok(5));
    let mut changed = lines.clone();
    changed[2] = changed[2].replace("mallory", "alice");
    assert_eq!(read_all(&changed), Err((2, AuditChainError::Changed)));
    let mut cut = lines.clone();
    cut.remove(2);
    assert_eq!(read_all(&cut), Err((2, AuditChainError::Broken)));
    let mut twice = lines.clone();
    twice.insert(2, lines[1].clone());
    assert_eq!(read_all(&twice), Err((2, AuditChainError::Broken)));
    assert_eq!(read_all(&lines[2..]), Err((0, AuditChainError::Headless { number: 3 })));
    let mut half = lines;
    half[4].truncate(20);
    assert_eq!(read_all(&half), Err((4, AuditChainError::Unreadable)));
}
