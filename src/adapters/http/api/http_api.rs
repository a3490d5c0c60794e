//! `HttpApi`: executes requests and builds their responses.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::http::{HeaderMap, Response};
use bytes::Bytes;
use hyper::body::Body as HttpBody;
use lally_clients::admission::{BodyMemory, RequestSlot, RequestSlots, ReservedMemory};
use lally_clients::errors::{ApiError, Code};
use lally_clients::options::LiveOptions;
use lally_clients::reply_budget::{NoRoom, UNCOUNTED_BYTES};
use lally_clients::stats::metrics::{ClientCall, Metrics, Outcome};
use lally_clients::stats::slow_log::RequestDetails;
use lally_ports::{ClientApi, Verdict};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::json::fields::DataRequest;
use crate::json::render;
use crate::json::render::ResponseBody;
use crate::metrics::exporter::Exporter;
use crate::request::body;
use crate::request::body::HeldBody;
use crate::request::guard::{Guard, RequiredAccess};
use crate::request::identity::{Ids, RequestIdentity};
use crate::request::limits::SizeLimits;

use super::data_request::DataCall;

type Result<T = (Outcome, Response<ResponseBody>), E = ApiError> = std::result::Result<T, E>;

/// The slot and the body memory that a request holds while it executes.
type Admission<'a> = (RequestSlot<'a>, Option<ReservedMemory<'a>>);

/// The state that all calls share.
pub(crate) struct HttpApi {
    pub(crate) api: Arc<dyn ClientApi>,
    pub(crate) options: LiveOptions,
    pub(crate) guard: Guard,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) exporter: Exporter,
    pub(crate) ids: Ids,
    /// Limits the number of concurrent batches.
    pub(crate) batches: Arc<Semaphore>,
}

impl HttpApi {
    /// Reads the body, executes the request, and counts the result. While a request waits for its body, it does not
    /// count towards `max_in_flight`. Otherwise a few slow clients could take all slots.
    pub(crate) async fn handle_data_request(
        &self,
        call: DataCall,
        access: RequiredAccess,
        request: Request,
    ) -> Response<ResponseBody> {
        let (started, mut found) = (Instant::now(), RequestDetails::default());
        let mut identity = RequestIdentity::of(request.headers());
        let result = async {
            // `_admission` holds a slot and the memory of the body until the response is ready.
            let (request, _admission) = self.admit(call, access, request, &mut found).await?;
            let trace = identity.trace();
            let (answer, response) = request.execute(&*self.api, call.is_raw, trace).await?;
            found.wait_times = answer.wait_times;
            Ok((outcome(answer.verdict), response))
        };
        let result = result.await;
        let (outcome, took, mut response) = self.finish(call.kind.into(), started, result);
        let is_slow =
            self.options.initial().slow_log_threshold.is_some_and(|threshold| took > threshold);
        if is_slow || outcome.code().is_some() {
            identity.ensure_id(&self.ids);
        }
        if is_slow {
            self.metrics.record_slow(call.kind.into());
            let trace_id = identity.trace_id();
            self.metrics.slow_log.note(
                ClientCall::from(call.kind).as_str(),
                outcome,
                started,
                took,
                identity.id(),
                trace_id.as_deref(),
                &found,
            );
        }
        tracing::debug!(
            call = ClientCall::from(call.kind).as_str(),
            status = outcome.status(),
            code = outcome.code().map(Code::as_str),
            micros = took.as_micros(),
            request_id = identity.id(),
            trace_id = identity.trace_id().as_deref(),
            "request answered"
        );
        identity.add_id_header(response.headers_mut());
        response
    }

    /// Reads and validates a data request. Its head and body are freed after that, so they do not stay in memory while
    /// the request waits.
    async fn admit(
        &self,
        call: DataCall,
        access: RequiredAccess,
        request: Request,
        found: &mut RequestDetails,
    ) -> Result<(DataRequest, Admission<'_>)> {
        let (head, mut body) = request.into_parts();
        let read = async {
            let client = self.guard.authorize(Some(access), &head.headers)?;
            self.working().check()?;
            Ok((client, self.read(call.is_raw, &head.headers, &mut body, &mut found.body).await?))
        };
        let read: Result<_> = read.await;
        let (client, HeldBody { bytes, memory }) =
            read.inspect_err(|ApiError { code, .. }| {
                body::linger(&head.headers, body, Some(*code), self.options.body_read_timeout());
            })?;
        let slot = self.working().take()?;
        // The response to a write repeats the value, and cannot be refused afterwards.
        if bytes.len() > UNCOUNTED_BYTES && self.options.reply_budget().room() == UNCOUNTED_BYTES {
            return Err(NoRoom::Busy.into());
        }
        let request =
            DataRequest::parse(call, &head, &bytes)?.within(SizeLimits::of(&head.headers))?;
        client.check_key(found.key.insert(request.key.clone()))?;
        self.metrics.sampler.note(&client, || vec![request.key.clone()]);
        Ok((request, (slot, memory)))
    }

    /// Runs `work` if there is a free slot, and counts the result.
    pub(crate) async fn respond(
        &self,
        call: ClientCall,
        work: impl Future<Output = Result>,
    ) -> Response<ResponseBody> {
        let started = Instant::now();
        let result = self.with_slot(work).await;
        let (_, _, response) = self.finish(call, started, result);
        response
    }

    /// Reads a body, which must be JSON unless it is raw. This does not count towards `max_in_flight`.
    pub(crate) async fn read(
        &self,
        is_raw: bool,
        headers: &HeaderMap,
        body: impl HttpBody<Data = Bytes> + Unpin,
        waited: &mut Duration,
    ) -> Result<HeldBody<'_>> {
        if !is_raw {
            body::check_media_type(headers)?;
        }
        let room = BodyMemory::new(&self.metrics.pending_bytes, self.options.max_pending_bytes());
        body::read(headers, body, &self.options, self.awaited(), room, waited).await
    }

    /// Takes a slot and runs `work`. A rejected request has no effect, because `work` does not start without a slot.
    async fn with_slot(&self, work: impl Future<Output = Result>) -> Result {
        let _place = self.working().take()?;
        work.await
    }

    fn working(&self) -> RequestSlots<'_> {
        RequestSlots::new(&self.metrics.in_flight, self.options.max_in_flight())
    }

    /// The slots for requests that wait for their bodies. There are as many as for executing requests.
    fn awaited(&self) -> RequestSlots<'_> {
        RequestSlots::new(&self.metrics.bodies_awaited, self.options.max_in_flight())
    }

    /// Counts a long response towards `max_reply_memory` until it is sent. A read is rejected if it does not fit.
    pub(super) fn reserve(
        &self,
        call: ClientCall,
        mut response: Response<ResponseBody>,
    ) -> Result<Response<ResponseBody>, NoRoom> {
        use ClientCall::{Copies, Get, Keys, Members};
        let bytes = response.body().bytes_left();
        if bytes > UNCOUNTED_BYTES {
            let mut reservation = self.options.reply_budget().reservation();
            match call {
                Get | Members | Keys | Copies => reservation.grow_to(bytes)?,
                _ => reservation.set(bytes),
            }
            response.body_mut().hold(reservation);
        }
        Ok(response)
    }

    /// Counts a request and returns its response.
    fn finish(
        &self,
        call: ClientCall,
        started: Instant,
        result: Result,
    ) -> (Outcome, Duration, Response<ResponseBody>) {
        let (outcome, response) = result
            .and_then(|(outcome, response)| Ok((outcome, self.reserve(call, response)?)))
            .unwrap_or_else(|refusal| (Outcome::Refused(refusal.code), render::refusal(&refusal)));
        let took = started.elapsed();
        self.metrics.record(call, outcome, took);
        (outcome, took, response)
    }
}

pub(super) const fn outcome(verdict: Verdict) -> Outcome {
    match verdict {
        Verdict::Success => Outcome::Success,
        Verdict::Partial => Outcome::Partial,
    }
}
