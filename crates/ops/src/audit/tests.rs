#![allow(clippy::disallowed_methods, reason = "tests change files")]

use super::read::read_with_limits;
use super::*;
use duramen_model::SystemClock;
use slog::o;

fn log(directory: &Path) -> AuditLog {
    let logger = Logger::root(slog::Discard, o!());
    AuditLog::new(directory, Arc::new(SystemClock::new()), logger)
}

fn note(what: &str) -> AuditEvent {
    AuditEvent {
        kind: "denied",
        subject: Some("mallory".into()),
        peer: "127.0.0.1".into(),
        call: "/x/Y".into(),
        what: what.into(),
        outcome: "denied".into(),
    }
}

#[test]
fn notes_outlive_the_node_and_a_flood_is_folded() {
    let directory = tempfile::tempdir().unwrap();
    let first = log(directory.path());
    for _ in 0..5_000 {
        first.record_event(note("produce log"));
    }
    first.record_event(note("consume log"));
    assert!(first.flush(Duration::from_secs(30)));
    let second = log(directory.path());
    second.record_event(note("admin *"));
    assert!(second.flush(Duration::from_secs(30)));
    let mut seen = Vec::new();
    let chain = read(&directory.path().join(DIRECTORY), |entry| seen.push(entry)).unwrap();
    let total: u64 = seen.iter().map(|entry| entry.times).sum();
    assert_eq!(total, 5_002);
    assert!(seen.len() < 100, "{} lines", seen.len());
    assert_eq!(chain.number, seen.len() as u64);
    assert_eq!(seen.last().unwrap().what, "admin *");
}

/// Creates an audit log that rotates its file after every write.
fn rotating_log(directory: &Path, files_max: usize) -> AuditLog {
    let logger = Logger::root(slog::Discard, o!());
    AuditLog::with_limits(directory, Arc::new(SystemClock::new()), logger, 1, files_max)
}

fn numbers(audit_dir: &Path) -> Result<Vec<u64>, (PathBuf, usize, String)> {
    let mut numbers = Vec::new();
    read(audit_dir, |entry| numbers.push(entry.number)).map(|_| numbers)
}

#[test]
fn the_chain_goes_on_from_file_to_file_over_restarts_and_a_file_that_is_missing_shows() {
    let directory = tempfile::tempdir().unwrap();
    let audit_dir = directory.path().join(DIRECTORY);
    for start in 0..3 {
        let log = rotating_log(directory.path(), 64);
        for what in ["a", "b"] {
            log.record_event(note(&format!("{what}{start}")));
            assert!(log.flush(Duration::from_secs(30)));
        }
    }
    assert_eq!(numbers(&audit_dir), Ok((1..=6).collect()));
    assert_eq!(files(&audit_dir).unwrap().len(), 6, "one for each write");
    // If the current file holds only an incomplete line, the hash chain continues from the previous file.
    fs::write(audit_dir.join(CURRENT_FILE), "{\"entry\":{\"num").unwrap();
    assert_eq!(numbers(&audit_dir), Ok((1..=6).collect()));
    let log = rotating_log(directory.path(), 64);
    log.record_event(note("c"));
    assert!(log.flush(Duration::from_secs(30)));
    assert_eq!(numbers(&audit_dir), Ok((1..=7).collect()));

    let middle = audit_dir.join(format!("{:020}.jsonl", 4));
    let kept = fs::read_to_string(&middle).unwrap();
    fs::remove_file(&middle).unwrap();
    let (file, line, what) = numbers(&audit_dir).unwrap_err();
    assert_eq!(
        (file.file_name(), line),
        (audit_dir.join(format!("{:020}.jsonl", 5)).file_name(), 1)
    );
    assert!(what.contains("a line is missing"), "{what}");
    // Only the very last line of the log may be incomplete.
    fs::write(&middle, &kept[..kept.len() - 5]).unwrap();
    assert_eq!(numbers(&audit_dir).unwrap_err().0, middle);
    fs::write(&middle, kept).unwrap();
    assert_eq!(numbers(&audit_dir), Ok((1..=7).collect()));
}

#[test]
fn the_oldest_files_go_and_what_is_left_is_a_chain() {
    let directory = tempfile::tempdir().unwrap();
    let log = rotating_log(directory.path(), 3);
    for number in 0..6 {
        log.record_event(note(&number.to_string()));
        assert!(log.flush(Duration::from_secs(30)));
    }
    let audit_dir = directory.path().join(DIRECTORY);
    let kept = |files_max| {
        let mut numbers = Vec::new();
        read_with_limits(&audit_dir, (1, files_max), |entry| numbers.push(entry.number))
            .map(|_| numbers)
    };
    assert_eq!(kept(3), Ok(vec![4, 5, 6]));
    // With fewer files than the limit, rotation cannot have removed any, so the missing first lines are an error.
    let (file, line, what) = kept(4).unwrap_err();
    assert_eq!((file, line), (audit_dir.join(closed_name(4)), 1));
    assert!(what.contains("it is number 4"), "{what}");
    // The missing lines are also an error if the oldest file is too small to have been rotated.
    let size = fs::metadata(audit_dir.join(closed_name(4))).unwrap().len();
    assert!(read_with_limits(&audit_dir, (size, 3), |_| {}).is_ok());
    assert!(read_with_limits(&audit_dir, (size + 1, 3), |_| {}).is_err());
}

#[test]
fn first_lines_that_are_missing_show() {
    let directory = tempfile::tempdir().unwrap();
    let log = log(directory.path());
    for what in ["a", "b", "c"] {
        log.record_event(note(what));
    }
    assert!(log.flush(Duration::from_secs(30)));
    let audit_dir = directory.path().join(DIRECTORY);
    let file = audit_dir.join(CURRENT_FILE);
    let whole = fs::read_to_string(&file).unwrap();
    let without_first: String = whole.split_inclusive('\n').skip(1).collect();
    fs::write(&file, without_first).unwrap();
    let (at, line, what) = numbers(&audit_dir).unwrap_err();
    assert_eq!((at, line), (file, 1));
    assert!(what.contains("lines are missing before it: it is number 2"), "{what}");
}

#[test]
fn the_end_is_the_last_whole_line_of_the_last_file_that_has_one() {
    let directory = tempfile::tempdir().unwrap();
    let audit_dir = directory.path().join(DIRECTORY);
    assert_eq!(end(&audit_dir).unwrap(), 0, "nothing was noted yet");
    let log = rotating_log(directory.path(), 64);
    for what in ["a", "b"] {
        log.record_event(note(what));
        assert!(log.flush(Duration::from_secs(30)));
    }
    assert_eq!(end(&audit_dir).unwrap(), 2);
    // Simulate a crash that cut the last line off in the middle of a UTF-8 character.
    fs::write(audit_dir.join(CURRENT_FILE), b"{\"entry\":\"\xc3").unwrap();
    assert_eq!(end(&audit_dir).unwrap(), 2);
    fs::write(audit_dir.join(CURRENT_FILE), "changed\n").unwrap();
    assert!(end(&audit_dir).is_err(), "the number is not known");
}

#[test]
fn more_than_there_is_room_for_is_counted() {
    let directory = tempfile::tempdir().unwrap();
    let log = log(directory.path());
    for i in 0..10 * PENDING_EVENTS_MAX {
        log.record_event(AuditEvent { peer: i.to_string(), ..note("produce log") });
    }
    assert!(log.flush(Duration::from_secs(30)));
    let mut total = 0;
    let mut kinds = std::collections::BTreeSet::new();
    read(&directory.path().join(DIRECTORY), |entry| {
        total += entry.times;
        kinds.insert(entry.kind);
    })
    .unwrap();
    assert_eq!(total, 10 * PENDING_EVENTS_MAX as u64);
    assert!(kinds.contains("lost"), "{kinds:?}");
}

#[test]
fn a_client_with_ever_new_requests_displaces_no_other_and_all_actions_are_logged() {
    let directory = tempfile::tempdir().unwrap();
    let log = log(directory.path());
    for i in 0..5_000 {
        log.record_event(note(&format!("produce t{i}")));
    }
    for i in 0..100 {
        log.record_event(AuditEvent { kind: "act", ..note(&format!("act {i}")) });
    }
    log.record_event(AuditEvent { peer: "127.0.0.2".into(), ..note("produce u") });
    assert!(log.flush(Duration::from_secs(30)));
    let mut entries = Vec::new();
    read(&directory.path().join(DIRECTORY), |entry| entries.push(entry)).unwrap();
    let total: u64 = entries.iter().map(|entry| entry.times).sum();
    assert_eq!(total, 5_101);
    assert_eq!(entries.iter().filter(|entry| entry.kind == "act").count(), 100);
    assert!(entries.iter().any(|entry| entry.what == "produce u"));
    let beyond = entries.iter().filter(|entry| entry.what == RATE_LIMITED_TEXT);
    assert!(beyond.map(|entry| entry.times).sum::<u64>() > 4_000);
    assert!(entries.len() < 500, "{} lines", entries.len());
}

#[test]
fn a_tail_reads_each_line_once_from_one_file_to_the_next_also_while_they_are_written() {
    let base = tempfile::tempdir().unwrap();
    let directory = base.path().join(DIRECTORY);
    fs::create_dir(&directory).unwrap();
    let log = log(base.path());
    let mut tail = log.tail(0);
    assert_eq!(tail.read(1 << 20).unwrap(), []);
    let mut chain = AuditHashChain::default();
    let mut numbers = Vec::new();
    for _ in 0..3 {
        let mut text = String::new();
        for line in 0..3 {
            text += &chain.append(entry_of(note("x")));
            // Write the line without its line break first, as a reader would see it during a write.
            fs::write(directory.join(CURRENT_FILE), &text).unwrap();
            if line == 1 {
                numbers.extend(tail.read(1).unwrap().into_iter().map(|(number, _)| number));
            }
            text.push('\n');
            fs::write(directory.join(CURRENT_FILE), &text).unwrap();
        }
        fs::rename(directory.join(CURRENT_FILE), directory.join(closed_name(chain.number)))
            .unwrap();
    }
    loop {
        let more = tail.read(1 << 20).unwrap();
        if more.is_empty() {
            break;
        }
        numbers.extend(more.into_iter().map(|(number, _)| number));
    }
    assert_eq!(numbers, (1..=9).collect::<Vec<_>>());
    let from_the_middle = log.tail(4).read(1 << 20).unwrap();
    assert_eq!(from_the_middle.first().map(|(number, _)| *number), Some(5));
}

#[test]
fn lost_entries_are_reported_once_writing_works_again() {
    let directory = tempfile::tempdir().unwrap();
    let audit_dir = directory.path().join(DIRECTORY);
    fs::write(&audit_dir, "in the way").unwrap();
    let log = log(directory.path());
    for _ in 0..3 {
        log.record_event(note("a"));
    }
    assert!(!log.flush(Duration::from_secs(30)));
    assert!(log.is_idle(), "nobody waits for what cannot be");
    assert_eq!(log.counts(), AuditWriteCounts { written: 0, lost: 3 });
    fs::remove_file(&audit_dir).unwrap();
    log.record_event(note("b"));
    assert!(log.flush(Duration::from_secs(30)));
    let mut seen = Vec::new();
    read(&audit_dir, |entry| seen.push((entry.kind, entry.times))).unwrap();
    assert_eq!(seen, [("denied".into(), 1), ("lost".into(), 3)]);
    assert_eq!(log.counts(), AuditWriteCounts { written: 2, lost: 3 });
}

#[test]
fn a_change_shows_and_a_line_cut_off_by_a_crash_does_not_count() {
    let directory = tempfile::tempdir().unwrap();
    let first = log(directory.path());
    first.record_event(note("a"));
    first.record_event(note("b"));
    assert!(first.flush(Duration::from_secs(30)));
    let audit_dir = directory.path().join(DIRECTORY);
    let file = audit_dir.join(CURRENT_FILE);
    let whole = fs::read_to_string(&file).unwrap();
    // Make the file end in the middle of a UTF-8 character, as it might after a crash.
    fs::write(&file, [whole.as_bytes(), b"{\"entry\":\"\xc3"].concat()).unwrap();
    let mut count = 0;
    read(&audit_dir, |_| count += 1).unwrap();
    assert_eq!(count, 2, "before anybody has cut it");
    let second = log(directory.path());
    second.record_event(note("c"));
    assert!(second.flush(Duration::from_secs(30)));
    let mut count = 0;
    read(&audit_dir, |_| count += 1).unwrap();
    assert_eq!(count, 3);
    let changed = fs::read_to_string(&file).unwrap().replacen("mallory", "alice", 1);
    fs::write(&file, changed).unwrap();
    let (_, line, _) = read(&audit_dir, |_| {}).unwrap_err();
    assert_eq!(line, 1);
}
