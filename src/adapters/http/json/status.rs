//! The HTTP status of each error code.

use axum::http::StatusCode;
use lally_clients::errors::Code;

pub(crate) const fn status(code: Code) -> StatusCode {
    match code {
        Code::BadRequest => StatusCode::BAD_REQUEST,
        Code::Unauthorized => StatusCode::UNAUTHORIZED,
        Code::Vetoed | Code::Forbidden => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::MethodNotAllowed => StatusCode::METHOD_NOT_ALLOWED,
        Code::RequestTimeout => StatusCode::REQUEST_TIMEOUT,
        Code::Conflict | Code::WrongType | Code::NotANumber => StatusCode::CONFLICT,
        Code::ConditionFailed => StatusCode::PRECONDITION_FAILED,
        Code::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        Code::UnsupportedMediaType => StatusCode::UNSUPPORTED_MEDIA_TYPE,
        Code::NotReady | Code::Overloaded | Code::ShuttingDown | Code::DurabilityLag => {
            StatusCode::SERVICE_UNAVAILABLE
        }
        Code::DiskFull | Code::MemoryFull => StatusCode::INSUFFICIENT_STORAGE,
        Code::LogFailed => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_error_code_maps_to_4xx_or_5xx() {
        for code in Code::ALL {
            assert!(status(code).is_client_error() || status(code).is_server_error(), "{code:?}");
        }
        assert_eq!(status(Code::DiskFull).as_u16(), 507);
        assert_eq!(status(Code::MemoryFull).as_u16(), 507);
    }
}
