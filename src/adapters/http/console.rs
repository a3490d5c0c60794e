//! The web console: a page with its script and style sheet, which the binary contains. Their source is in `console/`,
//! and `make console` builds them.
//!
//! The files are public, because they contain no data. The page gets that from the API, like any other client.

use axum::http::{HeaderName, HeaderValue, Method, Request, Response, StatusCode, header};
use bytes::Bytes;

use crate::json::render::ResponseBody;
use crate::request::headers::find_header;

const PAGE: &str = "/console";

/// A file of the console.
struct Asset {
    path: &'static str,
    media_type: &'static str,
    content: &'static [u8],
}

const FILES: [Asset; 4] = [
    Asset {
        path: PAGE,
        media_type: "text/html; charset=utf-8",
        content: include_bytes!("assets/index.html"),
    },
    Asset {
        path: "/console/console.js",
        media_type: "text/javascript; charset=utf-8",
        content: include_bytes!("assets/console.js"),
    },
    Asset {
        path: "/console/console.css",
        media_type: "text/css; charset=utf-8",
        content: include_bytes!("assets/console.css"),
    },
    Asset {
        path: "/console/icon.svg",
        media_type: "image/svg+xml",
        content: include_bytes!("assets/icon.svg"),
    },
];

/// The security headers of the console. The page may only load these files and call this node. No other site may
/// show it in a frame.
const HEADERS: [(HeaderName, &str); 6] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' blob:; connect-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::X_FRAME_OPTIONS, "DENY"),
    (header::REFERRER_POLICY, "no-referrer"),
    (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
    // A new release has new files at the same paths.
    (header::CACHE_CONTROL, "no-cache"),
];

/// The response to a request for the console, or for `/` from a browser. `None` if it is for something else.
pub(crate) fn respond<B>(request: &Request<B>) -> Option<Response<ResponseBody>> {
    let path = request.uri().path();
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return None;
    }
    if path == "/" && wants_page(request) {
        let mut response = Response::new(ResponseBody::from(Bytes::new()));
        *response.status_mut() = StatusCode::FOUND;
        response.headers_mut().insert(header::LOCATION, HeaderValue::from_static(PAGE));
        return Some(response);
    }
    let Asset { media_type, content, .. } = FILES.iter().find(|file| file.path == path)?;
    let mut response = Response::new(ResponseBody::from(Bytes::from_static(content)));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
    for (name, value) in HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    Some(response)
}

/// Whether the request accepts HTML, as those of browsers do. Other clients get the response for an unknown path.
fn wants_page<B>(request: &Request<B>) -> bool {
    let accepted = find_header(request.headers(), &header::ACCEPT);
    accepted.and_then(|value| value.to_str().ok()).is_some_and(|value| value.contains("text/html"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn get(path: &str, accept: &str) -> Option<Response<ResponseBody>> {
        let request = Request::get(path).header(header::ACCEPT, accept).body(()).unwrap();
        respond(&request)
    }

    #[test]
    fn root_redirects_only_browsers_to_console() {
        let sent = get("/", "text/html,application/xhtml+xml,*/*;q=0.8").unwrap();
        assert_eq!(
            (sent.status(), sent.headers()[header::LOCATION].to_str().unwrap()),
            (StatusCode::FOUND, PAGE)
        );
        assert!(get("/", "*/*").is_none());
        assert!(get("/console/nothing", "text/html").is_none());
        let posted = Request::post(PAGE).body(()).unwrap();
        assert!(respond(&posted).is_none());
    }

    #[test]
    fn page_references_only_existing_files() {
        let page = std::str::from_utf8(FILES[0].content).unwrap();
        for name in ["/console/icon.svg", "/console/console.css", "/console/console.js"] {
            assert!(page.contains(&format!("\"{name}\"")), "{name}");
            let file = get(name, "*/*").unwrap();
            assert!(file.headers().contains_key(header::CONTENT_SECURITY_POLICY));
        }
        let size: usize = FILES.iter().map(|file| file.content.len()).sum();
        assert!(size < 150 * 1_024, "{size}");
    }
}
