//! Reads the file of `duramen group reset --from-file`, in the format of `kafka-consumer-groups --from-file`.

use duramen_client::Target;
use duramen_model::{Offset, TopicName};
use std::collections::BTreeMap;

const COLUMNS: [&str; 3] = ["topic", "partition", "offset"];

/// Returns each partition's offset. No field can contain a separator or a quotation mark, so all of them are alike.
///
/// # Errors
/// Returns the number of the first wrong line, and what is wrong with it.
pub fn read_offsets(text: &str) -> Result<BTreeMap<Target, Offset>, (usize, String)> {
    let mut offsets = BTreeMap::new();
    let is_separator = |it: char| it.is_whitespace() || ",;|\"".contains(it);
    for (number, line) in (1..).zip(text.replace("\r\n", "\n").split(['\n', '\r'])) {
        let fields: Vec<_> = line.split(is_separator).filter(|it| !it.is_empty()).collect();
        if fields.is_empty() || fields.iter().map(|it| it.to_lowercase()).eq(COLUMNS) {
            continue;
        }
        let (at, offset) = read_row(&fields).map_err(|fault| (number, fault))?;
        if offsets.insert(at, offset).is_some() {
            return Err((number, "this partition is listed twice".into()));
        }
    }
    Ok(offsets)
}

fn read_row(fields: &[&str]) -> Result<(Target, Offset), String> {
    let &[topic, partition, offset] = fields else {
        return Err(format!(
            "expected the three columns {}, but found {}",
            COLUMNS.join(","),
            fields.len()
        ));
    };
    let wrong = |column, field| {
        format!(
            "the {column} {field:?} is not a whole number from 0 up; the columns are {}",
            COLUMNS.join(",")
        )
    };
    let partition = partition.parse().map_err(|_| wrong("partition", partition))?;
    let offset = offset.parse().map_err(|_| wrong("offset", offset))?;
    let topic = TopicName::new(topic).map_err(|error| error.to_string())?.into();
    Ok((Target { topic, partition }, Offset(offset)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::Chance;

    #[test]
    fn separators_quotes_titles_and_empty_rows_change_nothing() {
        for seed in 0..200 {
            let mut chance = Chance::new(seed);
            let mut pick = |all: &[&'static str]| all[chance.below(all.len() as u64) as usize];
            let between = pick(&[",", ";", "\t", " | ", "\",\""]);
            let end = pick(&["\n", "\r\n", "\r", "\n,,\n"]);
            let head = pick(&["", "TOPIC,Partition,offset\n"]);
            let text =
                format!("{head}a.b{between}1{between}{seed}{end}topic{between}0{between}7{end}");
            let rows = [("a.b", 1, seed), ("topic", 0, 7)];
            let rows = rows.map(|(topic, partition, offset)| {
                (Target { topic: topic.into(), partition }, Offset(offset))
            });
            assert_eq!(read_offsets(&text), Ok(rows.into()), "{text:?}");
        }
    }

    #[test]
    fn a_row_that_could_be_misread_is_refused_with_its_line() {
        for row in [
            "topic,offset,partition",
            "g,t,0,5",
            "t,0,1,000",
            "t,0,-1",
            "t,0,1.5E+7",
            "t,,5",
            "a,0,2",
        ] {
            assert_eq!(read_offsets(&format!("a,0,1\r\n{row}")).unwrap_err().0, 2, "{row}");
        }
    }
}
