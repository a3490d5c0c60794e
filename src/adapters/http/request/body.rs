//! Reads request bodies, with limits on size and time.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::http::{HeaderMap, header};
use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, SizeHint};
use lally_clients::admission::{BodyMemory, RequestSlots, ReservedMemory};
use lally_clients::errors::{ApiError, Code};
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use crate::LiveOptions;

use super::headers::find_header;
use super::limits::{MAX_LARGE_BODY_BYTES, SizeLimits};

/// How much of a refused body is read and discarded before the response. If the connection were closed while the
/// client is still sending, the client would not get the response.
const LINGER_BYTES: usize = 16 * 1_024 * 1_024;

/// Up to this size, the buffer of a body that arrives in pieces grows with it.
const SMALL_BYTES: usize = 64 * 1_024;

/// The body of a request, completely read.
#[derive(Debug)]
pub(crate) struct HeldBody<'a> {
    pub(crate) bytes: Bytes,
    /// The memory reserved for it, if it did not arrive together with its headers.
    pub(crate) memory: Option<ReservedMemory<'a>>,
}

/// Reads the body of a request, and checks its size. If it did not arrive together with its headers,
/// this takes a slot from `places` and memory from `room`, and sets `waited`.
pub(crate) async fn read<'a, B: Body<Data = Bytes> + Unpin>(
    headers: &HeaderMap,
    body: B,
    options: &LiveOptions,
    places: RequestSlots<'_>,
    room: BodyMemory<'a>,
    waited: &mut Duration,
) -> Result<HeldBody<'a>, ApiError> {
    check_encoding(headers)?;
    let is_large = SizeLimits::of(headers) == SizeLimits::Redis;
    let max = if is_large { MAX_LARGE_BODY_BYTES } else { options.max_body_bytes() };
    let declared = declared_length(headers);
    let too_long = declared.is_some_and(|length| length > max as u64);
    if too_long && expects_continue(headers) {
        return Err(too_large(max));
    }
    let mut reading = pin!(collect(body, max, declared));
    // Most bodies arrive together with their headers, and need neither a timer nor memory for one.
    if let Some(read) = reading.as_mut().now_or_never() {
        return read.map(|bytes| HeldBody { bytes, memory: None });
    }
    let _place = places.take()?;
    // A body that is too long is discarded and needs no memory. A body without a declared length can reach the
    // maximum.
    let expected = declared.map_or(Ok(max), usize::try_from).unwrap_or(max);
    let room = room.take(if too_long { 0 } else { expected })?;
    let since = Instant::now();
    let timeout = options.body_read_timeout();
    let read = Box::pin(tokio::time::timeout(timeout, reading)).await;
    *waited = since.elapsed();
    match read {
        Ok(read) => read.map(|bytes| HeldBody { bytes, memory: Some(room) }),
        Err(_) if too_long => Err(too_large(max)),
        Err(_) => {
            let ms = timeout.as_millis();
            let message = format!("the body did not arrive within {ms} ms");
            Err(ApiError::new(Code::RequestTimeout, message))
        }
    }
}

/// Whether the client waits for permission before it sends the body (RFC 9110, 10.1.1).
fn expects_continue(headers: &HeaderMap) -> bool {
    find_header(headers, &header::EXPECT).is_some()
}

/// Reads and discards the rest of a refused request's body while the response is sent, at most for `timeout`.
pub(crate) fn linger<B: Body<Data = Bytes> + Send + Unpin + 'static>(
    headers: &HeaderMap,
    body: B,
    refused: Option<Code>,
    timeout: Duration,
) {
    let comes = match refused {
        // Reading more of the body would not help.
        Some(Code::TooLarge | Code::RequestTimeout) => false,
        // The client may have received `100 Continue`.
        Some(Code::Overloaded) => true,
        _ => !expects_continue(headers),
    };
    if comes && !body.is_end_stream() {
        TaskTracker::new().spawn(tokio::time::timeout(timeout, discard(body)));
    }
}

/// A request body that is shared with a handler, which may not read all of it.
pub(crate) struct SharedBody<B>(Arc<Mutex<B>>);

impl<B> SharedBody<B> {
    pub(crate) fn new(body: B) -> Self {
        Self(Arc::new(Mutex::new(body)))
    }
}

impl<B> Clone for SharedBody<B> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<B: Body + Unpin> Body for SharedBody<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        Pin::new(&mut *self.0.lock()).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.0.lock().is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.lock().size_hint()
    }
}

/// Refuses a body that is declared as something else than JSON.
pub(crate) fn check_media_type(headers: &HeaderMap) -> Result<(), ApiError> {
    let Some(given) = find_header(headers, &header::CONTENT_TYPE) else {
        return Ok(());
    };
    let essence = given.to_str().unwrap_or_default().split(';').next().unwrap_or_default().trim();
    let ends_in_json = || {
        let suffix_at = essence.len().saturating_sub("+json".len());
        essence.get(suffix_at..).is_some_and(|suffix| suffix.eq_ignore_ascii_case("+json"))
    };
    if essence.eq_ignore_ascii_case("application/json") || ends_in_json() {
        return Ok(());
    }
    let message = "the content type is not JSON; send `content-type: application/json`, or none at \
                   all (curl: --json instead of -d, or -H 'content-type: application/json')";
    Err(ApiError::new(Code::UnsupportedMediaType, message))
}

fn check_encoding(headers: &HeaderMap) -> Result<(), ApiError> {
    match find_header(headers, &header::CONTENT_ENCODING) {
        Some(encoding) if !encoding.as_bytes().eq_ignore_ascii_case(b"identity") => {
            let message = "the body is compressed (content-encoding); send it uncompressed";
            Err(ApiError::new(Code::UnsupportedMediaType, message))
        }
        _ => Ok(()),
    }
}

fn declared_length(headers: &HeaderMap) -> Option<u64> {
    find_header(headers, &header::CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

fn too_large(max: usize) -> ApiError {
    let message = format!("the body is longer than the {max} bytes allowed (max_body_bytes)");
    ApiError::new(Code::TooLarge, message)
}

async fn collect<B: Body<Data = Bytes> + Unpin>(
    mut body: B,
    max: usize,
    declared: Option<u64>,
) -> Result<Bytes, ApiError> {
    let limit = declared.map_or(Ok(max), usize::try_from).unwrap_or(usize::MAX);
    if limit > max {
        discard(body).await;
        return Err(too_large(max));
    }
    let Some(first) = next(&mut body).await? else {
        return Ok(Bytes::new());
    };
    if first.len() > max {
        discard(body).await;
        return Err(too_large(max));
    }
    // Nearly every body is one chunk, which is used without copying.
    if body.is_end_stream() {
        return Ok(first);
    }
    let Some(second) = next(&mut body).await? else {
        return Ok(first);
    };
    let mut whole = BytesMut::from(first.as_ref());
    let mut more = Some(second);
    while let Some(chunk) = more {
        if whole.len() + chunk.len() > max {
            discard(body).await;
            return Err(too_large(max));
        }
        append(&mut whole, &chunk, limit);
        more = next(&mut body).await?;
    }
    Ok(whole.freeze())
}

/// Appends a chunk. Small buffers double their size. Larger ones get the full `limit` at once, because doubling could
/// take up to twice as much memory as was reserved.
fn append(whole: &mut BytesMut, chunk: &[u8], limit: usize) {
    let needed = whole.len() + chunk.len();
    if needed > whole.capacity() {
        let wanted = if needed < SMALL_BYTES { limit.min(2 * needed) } else { limit };
        let before = std::mem::replace(whole, BytesMut::with_capacity(wanted.max(needed)));
        whole.extend_from_slice(&before);
    }
    whole.extend_from_slice(chunk);
}

/// The next chunk. Trailers are ignored.
async fn next<B: Body<Data = Bytes> + Unpin>(body: &mut B) -> Result<Option<Bytes>, ApiError> {
    while let Some(frame) = body.frame().await {
        let Ok(frame) = frame else {
            return Err(ApiError::bad_request("the body ended early, or its chunks are malformed"));
        };
        if let Ok(chunk) = frame.into_data() {
            return Ok(Some(chunk));
        }
    }
    Ok(None)
}

async fn discard<B: Body<Data = Bytes> + Unpin>(mut body: B) {
    let mut discarded = 0;
    while let Ok(Some(chunk)) = next(&mut body).await {
        discarded += chunk.len();
        if discarded > LINGER_BYTES {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClientOptions;
    use axum::body::Body;
    use axum::extract::Request;
    use axum::http::HeaderValue;
    use futures_util::stream;
    use std::sync::atomic::AtomicUsize;

    async fn read_all(request: Request, options: &ClientOptions) -> Result<Bytes, ApiError> {
        let (live, places) = (LiveOptions::from(*options), AtomicUsize::new(0));
        let (room, mut waited) = (AtomicUsize::new(0), Duration::default());
        let (places, room) =
            (RequestSlots::new(&places, 1), BodyMemory::new(&room, options.max_body_bytes));
        let (head, body) = request.into_parts();
        let read = read(&head.headers, body, &live, places, room, &mut waited).await;
        read.map(|HeldBody { bytes: body, memory: _ }| body)
    }

    #[test]
    fn json_or_missing_content_type_is_accepted() {
        let check = |given: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(given));
            check_media_type(&headers).map_err(|refusal| refusal.code)
        };
        assert_eq!(check_media_type(&HeaderMap::new()), Ok(()));
        for json in ["application/json", "Application/JSON ; charset=utf-8", "application/x+json"] {
            assert_eq!(check(json), Ok(()), "{json}");
        }
        for other in ["text/plain", "", "json", "application/jsonx", "application/x-www-form"] {
            assert_eq!(check(other), Err(Code::UnsupportedMediaType), "{other}");
        }
    }

    fn chunked(chunks: Vec<&'static [u8]>) -> Body {
        Body::from_stream(stream::iter(chunks.into_iter().map(Ok::<_, std::io::Error>)))
    }

    #[tokio::test]
    async fn chunked_body_is_reassembled_and_size_limited() {
        let options = ClientOptions { max_body_bytes: 5, ..ClientOptions::default() };
        let read = |chunks| read_all(Request::new(chunked(chunks)), &options);
        assert_eq!(read(vec![]).await, Ok(Bytes::new()));
        assert_eq!(read(vec![b"abcde"]).await, Ok(Bytes::from_static(b"abcde")));
        assert_eq!(read(vec![b"a", b"bc", b"de"]).await, Ok(Bytes::from_static(b"abcde")));
        for long in [vec![&b"abcdef"[..]], vec![b"abc", b"def"], vec![b"a", b"b", b"cdef", b"g"]] {
            assert_eq!(read(long).await.unwrap_err().code, Code::TooLarge);
        }
    }

    #[test]
    fn chunked_body_buffer_stays_within_reserved_memory() {
        for limit in [10, SMALL_BYTES, 2 << 20, (5 << 20) + 1, 17 << 20] {
            for piece in [1 << 10, 10_000, 64 << 10, 1 << 20] {
                let mut whole = BytesMut::new();
                let (mut moves, mut at) = (0, whole.as_ptr());
                while whole.len() < limit {
                    let chunk = vec![b'x'; piece.min(limit - whole.len())];
                    append(&mut whole, &chunk, limit);
                    assert!(
                        whole.capacity() <= limit.max(64),
                        "{piece} of {limit}: {}",
                        whole.capacity()
                    );
                    moves += usize::from(whole.as_ptr() != at);
                    at = whole.as_ptr();
                }
                assert!(moves <= 9, "{piece} of {limit}: moved {moves} times");
            }
        }
    }

    #[tokio::test]
    async fn truncated_body_is_rejected() {
        let chunks = vec![Ok(&b"ab"[..]), Err(std::io::Error::other("reset"))];
        let request = Request::new(Body::from_stream(stream::iter(chunks)));
        let refusal = read_all(request, &ClientOptions::default()).await.unwrap_err();
        assert_eq!(refusal.code, Code::BadRequest);
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_body_times_out() {
        let never = Body::from_stream(stream::pending::<Result<Bytes, std::io::Error>>());
        let refusal = read_all(Request::new(never), &ClientOptions::default()).await.unwrap_err();
        assert_eq!(refusal.code, Code::RequestTimeout);
        assert!(refusal.message.contains("10000 ms"));
    }

    #[tokio::test]
    async fn oversized_expect_continue_is_rejected_before_body_is_sent() {
        let never = Body::from_stream(stream::pending::<Result<Bytes, std::io::Error>>());
        let mut request = Request::new(never);
        request.headers_mut().insert(header::CONTENT_LENGTH, HeaderValue::from_static("9999999"));
        request.headers_mut().insert(header::EXPECT, HeaderValue::from_static("100-continue"));
        let refusal = read_all(request, &ClientOptions::default()).await.unwrap_err();
        assert_eq!(refusal.code, Code::TooLarge);
    }
}
