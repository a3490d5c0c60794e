//! The limits and headers of all responses with server-sent events.

use std::time::Duration;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use futures_util::StreamExt;
use lally_clients::reply_budget::ReplyBudget;

/// The maximum time between two messages. Proxies close connections that are silent for a minute.
pub(super) const HEARTBEAT: Duration = Duration::from_secs(15);

/// The maximum duration of an event stream. The client must then reconnect, since its token may have been revoked.
const MAX_AGE: Duration = Duration::from_secs(3_600);

/// Sends an [`Sse`](axum::response::Sse). It ends after [`MAX_AGE`], or if there is no memory for an event.
pub(super) fn respond(events: impl IntoResponse, budget: ReplyBudget) -> Response {
    // Without the second header, nginx would buffer events.
    let headers = [("cache-control", "no-store"), ("x-accel-buffering", "no")];
    (headers, events).into_response().map(|body| {
        let events = body.into_data_stream().take_until(tokio::time::sleep(MAX_AGE));
        Body::from_stream(tokio_stream::StreamExt::map_while(events, move |event| {
            let (event, mut reservation) = (event.ok()?, budget.reservation());
            reservation.grow_to(event.len()).ok()?;
            Some(Ok::<_, axum::Error>(reservation.attach(event)))
        }))
    })
}
