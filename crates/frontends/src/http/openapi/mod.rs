//! Serves `/openapi.json`, the port's OpenAPI description, which is merged from the JSON files in this folder.

use axum::response::IntoResponse;
use http::header::CONTENT_TYPE;
use serde_json::Value;
use std::sync::LazyLock;

const PARTS: [&str; 6] = [
    include_str!("common.json"),
    include_str!("records.json"),
    include_str!("keys.json"),
    include_str!("queue.json"),
    include_str!("node.json"),
    include_str!("faults.json"),
];

pub(super) async fn serve() -> impl IntoResponse {
    static TEXT: LazyLock<String> = LazyLock::new(|| description().to_string());
    ([(CONTENT_TYPE, "application/json")], TEXT.as_str())
}

/// Returns the complete OpenAPI description.
pub fn description() -> Value {
    let mut whole = Value::Null;
    for part in PARTS {
        merge(
            &mut whole,
            serde_json::from_str(part).expect("the embedded OpenAPI files are valid JSON"),
        );
    }
    whole["info"]["version"] = env!("CARGO_PKG_VERSION").into();
    whole
}

fn merge(whole: &mut Value, part: Value) {
    match (whole, part) {
        (Value::Object(whole), Value::Object(part)) => {
            for (name, value) in part {
                merge(whole.entry(name).or_insert(Value::Null), value);
            }
        }
        (whole, part) => *whole = part,
    }
}

#[cfg(test)]
mod tests {
    use super::description;
    use crate::http::fields::fields_of;
    use crate::http::queue::{DELIVERY_FIELDS, enqueue, inspect, namespaces, work};
    use crate::http::{json, keys, records};
    use std::collections::BTreeSet;

    fn set<'a>(names: &[&'a str]) -> BTreeSet<&'a str> {
        names.iter().copied().collect()
    }

    #[test]
    fn bodies_have_the_fields_that_the_handlers_read() {
        let description = description();
        for (schema, fields) in [
            ("Append", fields_of::<records::AppendRequestBody>()),
            ("NewRecord", fields_of::<json::JsonInputRecord>()),
            ("Header", fields_of::<json::JsonRecordHeader>()),
            ("NewNamespace", fields_of::<namespaces::CreateNamespaceRequestBody>()),
            ("Resize", fields_of::<namespaces::ResizeNamespaceRequestBody>()),
            ("WhichNamespace", fields_of::<namespaces::NamespaceParam>()),
            ("NewMessage", fields_of::<enqueue::MessageToEnqueue>()),
            ("Dequeue", fields_of::<work::DequeueRequestBody>()),
            ("Ack", fields_of::<work::AckRequestBody>()),
            ("ResultRecord", fields_of::<work::JobResultRecordJson>()),
            ("Extend", fields_of::<work::ExtendRequestBody>()),
            ("Peek", fields_of::<inspect::PeekRequestBody>()),
            ("List", fields_of::<inspect::ListMessagesRequestBody>()),
            ("WhichQueue", fields_of::<inspect::NamespaceAndTopicParams>()),
            ("WhichMessage", fields_of::<inspect::MessageLookupParams>()),
            ("Delivery", &DELIVERY_FIELDS[..]),
        ] {
            let described = description["components"]["schemas"][schema]["properties"].as_object();
            let described: BTreeSet<&str> = described.unwrap().keys().map(String::as_str).collect();
            assert_eq!(described, set(fields), "{schema}");
        }
    }

    #[test]
    fn queries_have_the_parameters_that_the_handlers_read() {
        let description = description();
        for (path, method, fields) in [
            ("/v1/topics/{topic}/records", "post", fields_of::<records::AppendQueryParams>()),
            ("/v1/topics/{topic}/records", "get", fields_of::<records::ReadRecordsQuery>()),
            ("/v1/topics/{topic}/keys/{key}", "get", fields_of::<keys::GetKeyQuery>()),
        ] {
            let all = description["paths"][path][method]["parameters"].as_array().unwrap();
            let described = all.iter().filter(|one| one["in"] == "query");
            let described: BTreeSet<&str> =
                described.filter_map(|one| one["name"].as_str()).collect();
            assert_eq!(described, set(fields), "{method} {path}");
        }
    }
}
