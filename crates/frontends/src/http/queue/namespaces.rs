//! Serves `/ns`, `/ns/resize` and `/ns/delete`, which create, list, resize and delete the work queue's namespaces.

use super::call::{self, NamespaceKey, QueueHttpRequest, QueueHttpResult, with_timeout};
use axum::Json;
use axum::response::IntoResponse;
use duramen_client::wire::pb::duramen::v1 as pb;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::json;

#[derive(Deserialize)]
pub struct CreateNamespaceRequestBody {
    name: String,
    #[serde(default)]
    shards: Option<u32>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct NamespaceResponseBody {
    id: u32,
    name: String,
    shards: u32,
    draining_shards: u32,
}

impl From<pb::Namespace> for NamespaceResponseBody {
    fn from(pb::Namespace { id, name, shards, draining_shards }: pb::Namespace) -> Self {
        Self { id, name, shards, draining_shards }
    }
}

pub async fn create(QueueHttpRequest { route, client, body }: QueueHttpRequest) -> QueueHttpResult {
    let CreateNamespaceRequestBody { name, shards } = call::parse_one(&body)?;
    let request = pb::CreateNamespaceRequest { name, shards: shards.unwrap_or(1) };
    let created = route.create_namespace(request, &client).await?;
    Ok(match shards {
        // Report the actual number of queue shards, which may differ from the request if the namespace already existed.
        Some(_) => call::respond(StatusCode::OK, NamespaceResponseBody::from(created)),
        None => call::respond(StatusCode::OK, json!({ "id": created.id, "name": created.name })),
    })
}

pub async fn list(QueueHttpRequest { route, client, .. }: QueueHttpRequest) -> QueueHttpResult {
    let all = route.namespaces(&client)?.into_iter();
    let all = all.map(|known| json!({ "namespace": known.id, "name": known.name }));
    Ok(Json(json!({ "namespaces": all.collect::<Vec<_>>() })).into_response())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ResizeNamespaceRequestBody {
    namespace: NamespaceKey,
    shards: u32,
}

pub async fn resize(
    QueueHttpRequest { route, mut client, body }: QueueHttpRequest,
) -> QueueHttpResult {
    let ResizeNamespaceRequestBody { namespace, shards } = call::object(&body)?;
    let request = pb::ResizeNamespaceRequest { name: namespace.into(), shards };
    let resized = with_timeout(&route, route.resize_namespace(request, &mut client)).await?;
    Ok(Json(NamespaceResponseBody::from(resized)).into_response())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NamespaceParam {
    pub(super) namespace: NamespaceKey,
}

pub async fn delete(QueueHttpRequest { route, client, body }: QueueHttpRequest) -> QueueHttpResult {
    let NamespaceParam { namespace } = call::object(&body)?;
    let request = pb::DeleteNamespaceRequest { name: namespace.into() };
    with_timeout(&route, route.delete_namespace(request, &client)).await?;
    Ok(Json(json!({ "status": "ok" })).into_response())
}
