//! The table of all calls: the router, the access check and the `OpenAPI` description all use it.

use std::sync::Arc;

use axum::Router;
use axum::http::Method;
use axum::routing::{MethodFilter, MethodRouter, on};

use crate::adapters::clients::errors::Code;
use crate::adapters::clients::errors::Code::{
    BadRequest, ConditionFailed, Conflict, DiskFull, DurabilityLag, LogFailed, MemoryFull,
    NotANumber, NotFound, NotReady, Overloaded, ShuttingDown, Vetoed, WrongType,
};
use crate::adapters::http::client::download::BACKUP_PATH;
use crate::adapters::http::metrics::exporter::CONTENT_TYPE;
use crate::adapters::http::request::guard::RequiredAccess;
use crate::domain::Role;
use crate::ports::OpKind;

use super::data_request::DataCall;
use super::http_api::HttpApi;
use super::raw_values::VALUES_PATH;
use super::{inspect, layout, many_keys, operators, transfer, watch};

/// The path of the call with changes as they happen.
pub(crate) const WATCH_PATH: &str = "/watch";

/// The path of the `OpenAPI` description.
pub(crate) const OPENAPI_PATH: &str = "/openapi.json";

/// A call of the API.
pub(crate) struct Route {
    pub(crate) method: &'static str,
    pub(crate) path: &'static str,
    pub(crate) access: RequiredAccess,
    /// The operation, if this is a call on data. Such calls do not reach the router.
    data: Option<DataCall>,
    handler: fn(MethodFilter) -> MethodRouter<Arc<HttpApi>>,
    /// The name of the call in the description.
    pub(crate) id: &'static str,
    pub(crate) summary: &'static str,
    /// The request body, if there is one.
    pub(crate) request: Option<Content>,
    pub(crate) response: Content,
    /// The errors of this call. Those of access control and of reading a body come on top.
    pub(crate) errors: &'static [Code],
}

/// The content of a response.
#[derive(Clone, Copy)]
pub(crate) enum Content {
    /// JSON with this schema.
    Schema(&'static str),
    /// Any JSON object.
    Object,
    /// Text of this media type.
    Text(&'static str),
    Bytes,
}

const READ: RequiredAccess = RequiredAccess::Role(Role::Read);
const WRITE: RequiredAccess = RequiredAccess::Role(Role::Write);
const ADMIN: RequiredAccess = RequiredAccess::Role(Role::Admin);

const READ_ERRORS: &[Code] = &[Vetoed, WrongType, NotReady, ShuttingDown];
const WRITE_ERRORS: &[Code] = &[
    Vetoed,
    WrongType,
    ConditionFailed,
    NotReady,
    ShuttingDown,
    DurabilityLag,
    DiskFull,
    MemoryFull,
];
const COUNT_ERRORS: &[Code] =
    &[Vetoed, WrongType, NotANumber, NotReady, ShuttingDown, DurabilityLag, DiskFull, MemoryFull];

/// A call that succeeds with a message, without a request body. The other fields are set in the table.
const fn call(
    (method, path): (&'static str, &'static str),
    access: RequiredAccess,
    (id, summary): (&'static str, &'static str),
) -> Route {
    Route {
        method,
        path,
        access,
        data: None,
        handler: |method| on(method, operators::not_found),
        id,
        summary,
        request: None,
        response: Content::Schema("Done"),
        errors: &[],
    }
}

/// All calls. Those on data come first, because they are looked up most often.
pub(crate) const ROUTES: &[Route] = &[
    Route {
        data: Some(DataCall { kind: OpKind::Get, is_raw: false }),
        request: Some(Content::Schema("GetRequest")),
        response: Content::Schema("Answer"),
        errors: READ_ERRORS,
        ..call(
            ("POST", "/get"),
            READ,
            ("get", "Reads a key from as many replicas as the quorum says"),
        )
    },
    Route {
        data: Some(DataCall { kind: OpKind::Add, is_raw: false }),
        request: Some(Content::Schema("AddRequest")),
        response: Content::Schema("Answer"),
        errors: WRITE_ERRORS,
        ..call(("POST", "/add"), WRITE, ("add", "Writes a value"))
    },
    Route {
        data: Some(DataCall { kind: OpKind::Remove, is_raw: false }),
        request: Some(Content::Schema("RemoveRequest")),
        response: Content::Schema("Answer"),
        errors: WRITE_ERRORS,
        ..call(
            ("DELETE", "/remove"),
            WRITE,
            ("remove", "Removes a key and returns the removed value"),
        )
    },
    Route {
        data: Some(DataCall { kind: OpKind::Expire, is_raw: false }),
        request: Some(Content::Schema("ExpireRequest")),
        response: Content::Schema("Expiry"),
        errors: &[Vetoed, NotReady, ShuttingDown, DurabilityLag, DiskFull],
        ..call(("POST", "/expire"), WRITE, ("expire", "Changes how long a key lives"))
    },
    Route {
        data: Some(DataCall { kind: OpKind::Increment, is_raw: false }),
        request: Some(Content::Schema("IncrementRequest")),
        response: Content::Schema("Answer"),
        errors: COUNT_ERRORS,
        ..call(("POST", "/increment"), WRITE, ("increment", "Adds to a number, and returns it"))
    },
    Route {
        handler: |method| on(method, many_keys::members),
        request: Some(Content::Schema("MembersRequest")),
        response: Content::Schema("Members"),
        errors: READ_ERRORS,
        ..call(
            ("POST", "/members"),
            READ,
            ("members", "Lists the members of a map or set, page by page"),
        )
    },
    Route {
        data: Some(DataCall { kind: OpKind::Get, is_raw: true }),
        response: Content::Bytes,
        errors: &[BadRequest, NotFound, WrongType, Vetoed, Overloaded, NotReady, ShuttingDown],
        ..call(("GET", VALUES_PATH), READ, ("getValue", "Reads a value as it is, without JSON"))
    },
    Route {
        data: Some(DataCall { kind: OpKind::Add, is_raw: true }),
        request: Some(Content::Bytes),
        response: Content::Schema("Answer"),
        errors: WRITE_ERRORS,
        ..call(("PUT", VALUES_PATH), WRITE, ("putValue", "Writes a value as it is, without JSON"))
    },
    Route {
        handler: |method| on(method, many_keys::batch),
        request: Some(Content::Schema("BatchRequest")),
        response: Content::Schema("Batch"),
        errors: &[NotReady, ShuttingDown],
        ..call(("POST", "/batch"), READ, ("batch", "Carries out up to 1,000 operations"))
    },
    Route {
        handler: |method| on(method, many_keys::list),
        request: Some(Content::Schema("KeysRequest")),
        response: Content::Schema("Keys"),
        errors: &[NotReady, ShuttingDown],
        ..call(("POST", "/keys"), READ, ("keys", "Lists keys, page by page"))
    },
    Route {
        handler: |method| on(method, many_keys::count),
        request: Some(Content::Schema("CountRequest")),
        response: Content::Schema("Count"),
        errors: &[NotReady, ShuttingDown],
        ..call(("POST", "/count"), READ, ("count", "Counts keys"))
    },
    Route {
        handler: |method| on(method, transfer::export),
        request: Some(Content::Schema("ExportRequest")),
        response: Content::Bytes,
        errors: &[Vetoed, NotReady, ShuttingDown],
        ..call(
            ("POST", "/export"),
            READ,
            ("export", "A snapshot, as lines of JSON or as an RDB file"),
        )
    },
    Route {
        handler: |method| on(method, transfer::import),
        request: Some(Content::Bytes),
        response: Content::Object,
        errors: &[Vetoed, NotReady, ShuttingDown, DurabilityLag, DiskFull, MemoryFull],
        ..call(
            ("POST", "/import"),
            WRITE,
            ("import", "Only for lally import; the format may change"),
        )
    },
    Route {
        handler: |method| on(method, watch::watch),
        response: Content::Text("text/event-stream"),
        errors: &[BadRequest, NotReady, ShuttingDown],
        ..call(
            ("GET", WATCH_PATH),
            READ,
            ("watch", "Changes as they happen, as server-sent events"),
        )
    },
    Route {
        handler: |method| on(method, inspect::copies),
        request: Some(Content::Schema("CopiesRequest")),
        response: Content::Schema("Copies"),
        errors: READ_ERRORS,
        ..call(("POST", "/copies"), READ, ("copies", "What each member holds of a key"))
    },
    Route {
        handler: |method| on(method, operators::nodes),
        response: Content::Schema("Nodes"),
        errors: &[Overloaded],
        ..call(("GET", "/nodes"), READ, ("nodes", "The other live members"))
    },
    Route {
        handler: |method| on(method, operators::health),
        ..call(
            ("GET", "/healthz"),
            RequiredAccess::Nothing,
            ("health", "Whether the process is running"),
        )
    },
    Route {
        handler: |method| on(method, operators::readiness),
        errors: &[NotReady],
        ..call(
            ("GET", "/readyz"),
            RequiredAccess::Nothing,
            ("readiness", "Whether the node is ready, and why not"),
        )
    },
    Route {
        handler: |method| on(method, operators::cluster),
        response: Content::Schema("Cluster"),
        ..call(("GET", "/cluster"), READ, ("cluster", "The cluster as this node sees it"))
    },
    Route {
        handler: |method| on(method, operators::failover),
        request: Some(Content::Schema("FailoverRequest")),
        response: Content::Schema("Failover"),
        errors: &[NotFound, Conflict, NotReady, ShuttingDown],
        ..call(
            ("POST", "/cluster/failover"),
            ADMIN,
            ("failover", "Moves the role of the home node to another member"),
        )
    },
    Route {
        handler: |method| on(method, operators::forget),
        request: Some(Content::Schema("ForgetRequest")),
        errors: &[NotFound, Conflict, NotReady, ShuttingDown],
        ..call(
            ("POST", "/cluster/forget"),
            ADMIN,
            ("forget", "Removes a member that is down and will never come back"),
        )
    },
    Route {
        handler: |method| on(method, operators::safe_to_stop),
        response: Content::Schema("StopCheck"),
        ..call(
            ("GET", "/cluster/safe-to-stop"),
            READ,
            ("safeToStop", "Whether this node can be stopped now"),
        )
    },
    Route {
        handler: |method| on(method, layout::show),
        response: Content::Schema("Layout"),
        ..call(
            ("GET", "/layout"),
            READ,
            ("layout", "Which nodes hold which partitions, and what moves wait for"),
        )
    },
    Route {
        handler: |method| on(method, layout::change),
        request: Some(Content::Schema("LayoutChange")),
        response: Content::Schema("Layout"),
        errors: &[Conflict, NotReady],
        ..call(
            ("POST", "/layout"),
            ADMIN,
            ("changeLayout", "Changes the layout, or shows what a change would do"),
        )
    },
    Route {
        handler: |method| on(method, inspect::slow_requests),
        response: Content::Schema("SlowRequests"),
        ..call(
            ("GET", "/slow-requests"),
            READ,
            ("slowRequests", "The last slow requests of this node, and what they waited for"),
        )
    },
    Route {
        handler: |method| on(method, inspect::access),
        response: Content::Schema("Access"),
        ..call(("GET", "/access"), READ, ("access", "What the token of the request allows"))
    },
    Route {
        handler: |method| on(method, inspect::config),
        response: Content::Schema("Config"),
        errors: &[NotFound],
        ..call(
            ("GET", "/admin/config"),
            ADMIN,
            ("config", "The settings of this node, and where they come from"),
        )
    },
    Route {
        handler: |method| on(method, operators::compact_log),
        response: Content::Schema("Compacted"),
        errors: &[Overloaded, NotReady, ShuttingDown, DiskFull, LogFailed],
        ..call(("POST", "/admin/compact"), ADMIN, ("compact", "Compacts the log"))
    },
    Route {
        handler: |method| on(method, operators::set_log_level),
        request: Some(Content::Schema("LogLevelRequest")),
        errors: &[NotFound],
        ..call(
            ("PUT", "/admin/log-level"),
            ADMIN,
            ("logLevel", "Changes the log level, until the next reload or restart"),
        )
    },
    Route {
        handler: |method| on(method, operators::backup),
        response: Content::Bytes,
        errors: &[NotFound, LogFailed, Overloaded, NotReady, ShuttingDown],
        ..call(("GET", BACKUP_PATH), ADMIN, ("backup", "A backup of this node, as a file"))
    },
    Route {
        handler: |method| on(method, operators::scrape),
        response: Content::Text(CONTENT_TYPE),
        ..call(
            ("GET", "/metrics"),
            RequiredAccess::Metrics,
            ("metrics", "Metrics for Prometheus; docs/metrics.md lists them"),
        )
    },
    Route {
        handler: |method| on(method, operators::description),
        response: Content::Object,
        ..call(("GET", OPENAPI_PATH), RequiredAccess::Nothing, ("openapi", "This description"))
    },
];

impl Route {
    /// The operation on data that a request with this method asks for.
    pub(crate) fn data_call(&self, method: &Method) -> Option<DataCall> {
        // The server leaves out the body of a response to HEAD.
        let is_head = method == Method::HEAD && self.method == "GET";
        self.data.filter(|_| is_head || method.as_str() == self.method)
    }

    /// Whether a request for this path may be this call.
    fn is_at(&self, path: &str) -> bool {
        match self.path.strip_suffix("{*key}") {
            Some(prefix) => path.len() > prefix.len() && path.starts_with(prefix),
            None => path == self.path,
        }
    }

    fn filter(&self) -> MethodFilter {
        match self.method {
            "POST" => MethodFilter::POST,
            "PUT" => MethodFilter::PUT,
            "DELETE" => MethodFilter::DELETE,
            _ => MethodFilter::GET,
        }
    }
}

/// The call with this method and path. If the method is wrong, another call with this path.
pub(crate) fn find(method: &Method, path: &str) -> Option<&'static Route> {
    let mut same_path = ROUTES.iter().filter(|route| route.is_at(path));
    let first = same_path.next()?;
    if first.method == method.as_str() {
        return Some(first);
    }
    same_path.find(|route| route.method == method.as_str()).or(Some(first))
}

/// The router. It also has the calls on data, so that other methods on their paths are refused with the allowed one.
pub(crate) fn router(http_api: Arc<HttpApi>) -> Router {
    let add = |router: Router<_>, route: &Route| {
        router.route(route.path, (route.handler)(route.filter()))
    };
    ROUTES
        .iter()
        .fold(Router::new(), add)
        .fallback(operators::not_found)
        .method_not_allowed_fallback(operators::method_not_allowed)
        .with_state(http_api)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_is_found_by_its_method_and_path_or_else_by_its_path() {
        for route in ROUTES {
            let method = route.method.parse().unwrap();
            let found = find(&method, &route.path.replace("{*key}", "a/b")).unwrap();
            assert_eq!((found.method, found.path), (route.method, route.path));
            assert_eq!(find(&Method::TRACE, route.path).unwrap().path, route.path);
            assert_eq!(route.data_call(&Method::TRACE), None);
        }
        for path in ["/nothing", "/", "", "*", "/admin", "/get/", "//get", "/%67et", "/values/"] {
            assert!(find(&Method::GET, path).is_none(), "{path}");
        }
    }

    /// A new call must require a role, or be listed here.
    #[test]
    fn every_call_needs_a_role_but_those_that_everybody_may_make() {
        let open = ["/healthz", "/readyz", OPENAPI_PATH];
        for route in ROUTES {
            let is_open = route.access == RequiredAccess::Nothing;
            assert_eq!(is_open, open.contains(&route.path), "{}", route.path);
            assert!(!route.path.starts_with("/admin/") || route.access == ADMIN);
        }
    }
}
