//! `ApiError`: why a request was refused. This is the one place that maps errors of the application to codes.

use std::borrow::Cow;

use lally_domain::CannotForget;
use lally_ports::{ClientError, FailoverError, ForgetError, LayoutError, Refusal};

/// The `code` of an error response. The counters in `metrics` have the same order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Code {
    /// The request is malformed.
    BadRequest,
    /// A hook rejected the operation.
    Vetoed,
    /// The path, key or node does not exist.
    NotFound,
    /// The path does not support this HTTP method.
    MethodNotAllowed,
    /// The body did not arrive in time.
    RequestTimeout,
    /// The state of the cluster does not allow this change.
    Conflict,
    /// A key, value, body or reply exceeds its size limit.
    TooLarge,
    /// The body has an unsupported media type or encoding.
    UnsupportedMediaType,
    /// The node or the cluster cannot serve this request yet.
    NotReady,
    /// A limit on concurrent requests or their memory is reached.
    Overloaded,
    /// The node is stopping.
    ShuttingDown,
    /// The log cannot keep up with the writes.
    DurabilityLag,
    /// The disk of the log is full.
    DiskFull,
    /// The data has reached `max_memory`.
    MemoryFull,
    /// The log has failed with an I/O error.
    LogFailed,
    /// The token is missing or invalid.
    Unauthorized,
    /// The client is not allowed to do this.
    Forbidden,
    /// The key holds another data type.
    WrongType,
    /// The value is not an integer, or the result is out of range.
    NotANumber,
    /// The condition of a conditional write is not met.
    ConditionFailed,
}

impl Code {
    /// All codes, in the order of their declaration.
    pub const ALL: [Self; 20] = [
        Self::BadRequest,
        Self::Vetoed,
        Self::NotFound,
        Self::MethodNotAllowed,
        Self::RequestTimeout,
        Self::Conflict,
        Self::TooLarge,
        Self::UnsupportedMediaType,
        Self::NotReady,
        Self::Overloaded,
        Self::ShuttingDown,
        Self::DurabilityLag,
        Self::DiskFull,
        Self::MemoryFull,
        Self::LogFailed,
        Self::Unauthorized,
        Self::Forbidden,
        Self::WrongType,
        Self::NotANumber,
        Self::ConditionFailed,
    ];

    /// The code as clients see it, such as `bad_request`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::BadRequest => "bad_request",
            Self::Vetoed => "vetoed",
            Self::NotFound => "not_found",
            Self::MethodNotAllowed => "method_not_allowed",
            Self::RequestTimeout => "request_timeout",
            Self::Conflict => "conflict",
            Self::TooLarge => "too_large",
            Self::UnsupportedMediaType => "unsupported_media_type",
            Self::NotReady => "not_ready",
            Self::Overloaded => "overloaded",
            Self::ShuttingDown => "shutting_down",
            Self::DurabilityLag => "durability_lag",
            Self::DiskFull => "disk_full",
            Self::MemoryFull => "memory_full",
            Self::LogFailed => "log_failed",
            Self::Unauthorized => "unauthorized",
            Self::Forbidden => "forbidden",
            Self::WrongType => "wrong_type",
            Self::NotANumber => "not_a_number",
            Self::ConditionFailed => "condition_failed",
        }
    }
}

/// Why a request was refused. Nothing was done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiError {
    /// The kind of error, for programs.
    pub code: Code,
    /// What is wrong, for people.
    pub message: Cow<'static, str>,
}

impl ApiError {
    /// Creates an error with this code and message.
    pub fn new(code: Code, message: impl Into<Cow<'static, str>>) -> Self {
        Self { code, message: message.into() }
    }

    /// Creates an error for a malformed request.
    pub fn bad_request(message: impl Into<Cow<'static, str>>) -> Self {
        Self::new(Code::BadRequest, message)
    }
}

impl From<ClientError> for ApiError {
    fn from(error: ClientError) -> Self {
        let code = match &error {
            ClientError::NotReady(_)
            | ClientError::NoPrimary
            | ClientError::NoOwner
            | ClientError::SpansShards => Code::NotReady,
            ClientError::Overloaded(_) => Code::Overloaded,
            ClientError::ShuttingDown => Code::ShuttingDown,
            ClientError::TooLarge { .. } => Code::TooLarge,
            ClientError::DurabilityLag => Code::DurabilityLag,
            ClientError::DiskFull => Code::DiskFull,
            ClientError::MemoryFull { .. } => Code::MemoryFull,
            ClientError::NoBackups => Code::NotFound,
            ClientError::LogFailed(_) => Code::LogFailed,
            ClientError::Vetoed { .. } => Code::Vetoed,
            ClientError::Refused(refusal) => match refusal {
                Refusal::WrongType(_) => Code::WrongType,
                Refusal::NotANumber | Refusal::OutOfRange => Code::NotANumber,
                Refusal::ConditionFailed => Code::ConditionFailed,
                Refusal::TooLong => Code::TooLarge,
            },
        };
        Self::new(code, error.to_string())
    }
}

impl From<FailoverError> for ApiError {
    fn from(error: FailoverError) -> Self {
        match error {
            FailoverError::Unavailable(error) => error.into(),
            FailoverError::Unknown(_) => Self::new(Code::NotFound, error.to_string()),
            FailoverError::NoSuccessor => Self::new(Code::Conflict, error.to_string()),
        }
    }
}

impl From<LayoutError> for ApiError {
    fn from(error: LayoutError) -> Self {
        match error {
            LayoutError::Refused(reason) => Self::new(Code::Conflict, reason),
            LayoutError::Unavailable(reason) => Self::new(Code::NotReady, reason),
        }
    }
}

impl From<ForgetError> for ApiError {
    fn from(error: ForgetError) -> Self {
        match error {
            ForgetError::Unavailable(error) => error.into(),
            ForgetError::Refused(refused) => {
                let code = match refused {
                    CannotForget::Unknown(_) => Code::NotFound,
                    CannotForget::ThisNode(_) | CannotForget::NotDown(_) => Code::Conflict,
                };
                Self::new(code, refused.to_string())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_list_is_complete_and_in_enum_order() {
        for (index, code) in Code::ALL.into_iter().enumerate() {
            assert_eq!(code as usize, index);
        }
        assert_eq!(Code::ConditionFailed as usize + 1, Code::ALL.len());
    }

    #[test]
    fn client_errors_map_to_expected_codes() {
        let cases = [
            (ClientError::NotReady("joining".into()), "not_ready"),
            (ClientError::Overloaded("the log is slow"), "overloaded"),
            (ClientError::ShuttingDown, "shutting_down"),
            (ClientError::TooLarge { bytes: 2, max_bytes: 1 }, "too_large"),
            (ClientError::DurabilityLag, "durability_lag"),
            (ClientError::DiskFull, "disk_full"),
            (ClientError::NoBackups, "not_found"),
            (ClientError::MemoryFull { max_memory: 1 << 30 }, "memory_full"),
            (ClientError::LogFailed("disk".into()), "log_failed"),
            (ClientError::Vetoed { hook: "audit", reason: "no".into() }, "vetoed"),
            (Refusal::WrongType(None).into(), "wrong_type"),
            (Refusal::NotANumber.into(), "not_a_number"),
            (Refusal::OutOfRange.into(), "not_a_number"),
            (Refusal::ConditionFailed.into(), "condition_failed"),
            (Refusal::TooLong.into(), "too_large"),
        ];
        for (error, code) in cases {
            let text = error.to_string();
            let refusal = ApiError::from(error);
            assert_eq!(refusal.code.as_str(), code);
            assert_eq!(refusal.message, text);
        }
    }
}
