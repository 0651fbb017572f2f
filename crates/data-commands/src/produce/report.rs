//! Formats the final output of `duramen produce`: the totals, or a failure and how to resume. This module does no I/O.

use super::ProduceArgs;
use super::tracker::ProduceTotals;
use duramen_commands::Failure;
use duramen_model::{Offset, format_size};
use serde_json::json;
use std::time::Duration;

fn per_second(amount: u64, elapsed: Duration) -> f64 {
    amount as f64 / elapsed.as_secs_f64().max(1e-6)
}

pub fn as_sentence(totals: ProduceTotals, elapsed: Duration) -> String {
    let (Some(first), Some(last), Some(durability)) =
        (totals.first, totals.last, totals.durability)
    else {
        return "acknowledged 0 records: there was nothing to read".into();
    };
    let records = if totals.records == 1 { "record" } else { "records" };
    let place = if totals.is_spread {
        "over several partitions".into()
    } else {
        format!("at offsets {first}..={last}")
    };
    format!(
        "acknowledged {} {records} ({}) {place}, durability {durability}, \
         {:.0} records/s, {}/s",
        totals.records,
        format_size(totals.input_bytes),
        per_second(totals.records, elapsed),
        format_size(per_second(totals.input_bytes, elapsed) as u64),
    )
}

pub fn as_json(topic: &str, totals: ProduceTotals, elapsed: Duration, complete: bool) -> String {
    let offset_in_one_partition = |offset: Option<Offset>| {
        if totals.is_spread { None } else { offset.map(|offset| offset.0) }
    };
    let object = json!({
        "topic": topic,
        "complete": complete,
        "records": totals.records,
        "bytes": totals.input_bytes,
        "first_offset": offset_in_one_partition(totals.first),
        "last_offset": offset_in_one_partition(totals.last),
        "durability": totals.durability.map(|durability| durability.name()),
        "elapsed_seconds": elapsed.as_secs_f64(),
        "records_per_second": per_second(totals.records, elapsed),
    });
    format!("{object}\n")
}

/// Extends a failure with the number of acknowledged records and with advice on how to resume.
pub fn with_resume_advice(
    failure: Failure,
    totals: ProduceTotals,
    unknown: u64,
    is_input_bad: bool,
    args: &ProduceArgs,
) -> Failure {
    if totals.records == 0 && unknown == 0 && !is_input_bad {
        return failure;
    }
    let mut place = match totals.records {
        0 if unknown > 0 => "no record is acknowledged".into(),
        0 => "no record is stored".into(),
        1 => "acknowledged 1 record".into(),
        records => format!("acknowledged {records} records"),
    };
    if let (Some(first), Some(last), false) = (totals.first, totals.last, totals.is_spread) {
        place += &format!(" at offsets {first}..={last}");
    }
    let mut advice = Vec::new();
    if unknown > 0 {
        let were = if unknown == 1 { "was" } else { "were" };
        place += &format!("; {unknown} {were} sent without a response and may be stored");
        let which = match args.single_partition() {
            None => " -o -5000 (the last ones of each partition)".into(),
            Some(partition) => {
                let from = totals.last.map_or("start".into(), |last| last.next().to_string());
                let partition = match partition {
                    0 => String::new(),
                    partition => format!(" --partition {partition}"),
                };
                format!("{partition} -o {from}")
            }
        };
        advice.push("wait until `duramen explain node` finds nothing wrong: they can still appear until then".into());
        advice.push(format!("see which of them are stored: duramen consume {}{which}", args.topic));
    }
    if is_input_bad {
        // The advice on fixing the bad input line goes before the advice on resuming.
        advice.extend(failure.advice.clone());
    }
    let line = totals.last_line + 1;
    let source = match args.file.as_str() {
        _ if !args.values.is_empty() => "the values",
        "-" => "the input",
        file => file,
    };
    let stored = if unknown == 0 { "" } else { ", without the lines that are stored already" };
    match args.format.format() {
        None => advice.push(format!("then continue with line {line} of {source}{stored}")),
        Some(_) if totals.records == 0 => advice.push(format!("then repeat the command{stored}")),
        Some(_) => advice.push(format!("then repeat the command with --from-line {line}{stored}")),
    }
    if !is_input_bad {
        advice.extend(failure.advice);
    }
    let cause = failure.cause.map_or(place.clone(), |cause| format!("{cause}\n{place}"));
    Failure { cause: Some(cause), advice: Some(advice.join("\n")), ..failure }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_commands::FailureClass;
    use duramen_model::Durability;

    fn totals() -> ProduceTotals {
        ProduceTotals {
            records: 1000,
            last_line: 1000,
            input_bytes: 2 << 20,
            first: Some(Offset(5)),
            last: Some(Offset(1004)),
            partition: Some(0),
            is_spread: false,
            durability: Some(Durability::Fsync),
        }
    }

    fn args() -> ProduceArgs {
        super::super::tests::parse(&["-f", "words"]).unwrap()
    }

    #[test]
    fn the_last_line_tells_what_is_safe_and_how_safe() {
        assert_eq!(
            as_sentence(totals(), Duration::from_secs(2)),
            "acknowledged 1000 records (2.0 MiB) at offsets 5..=1004, durability fsync, \
             500 records/s, 1.0 MiB/s"
        );
    }

    #[test]
    fn a_failure_tells_how_many_are_acknowledged_and_where_to_go_on() {
        let failure =
            Failure::new(FailureClass::Unavailable, "the connection was lost").cause("reset");
        let failure = with_resume_advice(failure, totals(), 40, false, &args());
        let text = failure.to_string();
        assert!(text.contains("acknowledged 1000 records at offsets 5..=1004"), "{text}");
        assert!(text.contains("40 were sent without a response and may be stored"), "{text}");
        assert!(text.contains("duramen consume log -o 1005"), "{text}");
        assert!(
            text.contains("line 1001 of words, without the lines that are stored already"),
            "{text}"
        );
        assert_eq!(failure.class, FailureClass::Unavailable);
    }

    #[test]
    fn the_error_for_a_bad_line_says_what_is_stored_and_where_to_continue() {
        let failure =
            || Failure::new(FailureClass::BadInput, "line 1001 is too large").advice("split it");
        let text = with_resume_advice(failure(), totals(), 0, true, &args()).to_string();
        assert!(text.contains("acknowledged 1000 records"), "{text}");
        assert!(text.contains("split it\n       then continue with line 1001 of words"), "{text}");
        let text =
            with_resume_advice(failure(), ProduceTotals::default(), 0, true, &args()).to_string();
        assert!(text.contains("no record is stored") && text.contains("line 1 of words"), "{text}");
    }

    #[test]
    fn the_summary_for_programs_says_whether_it_is_complete() {
        let text = as_json("log", totals(), Duration::from_secs(2), false);
        let object: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert_eq!((&object["complete"], &object["last_offset"]), (&false.into(), &1004.into()));
    }
}
