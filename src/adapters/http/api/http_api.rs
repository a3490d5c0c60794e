//! `HttpApi`: carries out requests and answers them.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::http::{HeaderMap, Response};
use bytes::Bytes;
use hyper::body::Body as HttpBody;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::adapters::clients::admission::{BodyMemory, RequestSlot, RequestSlots, ReservedMemory};
use crate::adapters::clients::errors::{ApiError, Code};
use crate::adapters::clients::metrics::{ClientCall, Metrics, Outcome};
use crate::adapters::clients::options::LiveOptions;
use crate::adapters::clients::reply_budget::{NoRoom, UNCOUNTED_BYTES};
use crate::adapters::clients::slow_log::RequestDetails;
use crate::adapters::http::json::fields::DataRequest;
use crate::adapters::http::json::render;
use crate::adapters::http::json::render::ResponseBody;
use crate::adapters::http::metrics::exporter::Exporter;
use crate::adapters::http::request::body;
use crate::adapters::http::request::body::HeldBody;
use crate::adapters::http::request::guard::{Guard, RequiredAccess};
use crate::adapters::http::request::identity::{Ids, RequestIdentity};
use crate::adapters::http::request::limits::SizeLimits;
use crate::ports::{ClientApi, Verdict};

use super::data_request::DataCall;

type Result<T = (Outcome, Response<ResponseBody>), E = ApiError> = std::result::Result<T, E>;

/// What a request holds while it is carried out.
type Admission<'a> = (RequestSlot<'a>, Option<ReservedMemory<'a>>);

/// The state that all calls share.
pub(crate) struct HttpApi {
    pub(crate) api: Arc<dyn ClientApi>,
    pub(crate) options: LiveOptions,
    pub(crate) guard: Guard,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) exporter: Exporter,
    pub(crate) ids: Ids,
    /// The turns of batches.
    pub(crate) batches: Arc<Semaphore>,
}

impl HttpApi {
    /// Reads the body, carries out the request, and counts the result. While a request waits for its body, it does
    /// not count towards `max_in_flight`. Otherwise a few slow clients could take all slots.
    pub(crate) async fn handle_data_request(
        &self,
        call: DataCall,
        access: RequiredAccess,
        request: Request,
    ) -> Response<ResponseBody> {
        let (started, mut found) = (Instant::now(), RequestDetails::default());
        let mut identity = RequestIdentity::of(request.headers());
        let result = async {
            // `_admission` holds a slot and the memory of the body until the request is answered.
            let (request, _admission) = self.admit(call, access, request, &mut found).await?;
            let trace = identity.trace();
            let (answer, response) = request.carry_out(&*self.api, call.is_raw, trace).await?;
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
            let ids = (identity.id(), trace_id.as_deref());
            self.metrics.slow_log.note(
                (ClientCall::from(call.kind).as_str(), outcome),
                (started, took),
                ids,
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

    /// Reads and checks a call on data. Its head and body are freed after that, so they do not stay in memory while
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
        let (client, (bytes, room)) = read.inspect_err(|ApiError { code, .. }| {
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
        Ok((request, (slot, room)))
    }

    /// Runs `work` if there is a free slot, and counts the result.
    pub(crate) async fn answer(
        &self,
        call: ClientCall,
        work: impl Future<Output = Result>,
    ) -> Response<ResponseBody> {
        let started = Instant::now();
        let result = self.with_slot(work).await;
        self.finish(call, started, result).2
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

    /// A refused request has no effect, because `work` does not start before there is a slot.
    async fn with_slot(&self, work: impl Future<Output = Result>) -> Result {
        let _place = self.working().take()?;
        work.await
    }

    fn working(&self) -> RequestSlots<'_> {
        RequestSlots::new(&self.metrics.in_flight, self.options.max_in_flight())
    }

    /// As many requests can wait for their bodies as can be processed.
    fn awaited(&self) -> RequestSlots<'_> {
        RequestSlots::new(&self.metrics.bodies_awaited, self.options.max_in_flight())
    }

    /// Counts a long response towards `max_reply_memory` until it is sent. Without room, a read is refused.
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
