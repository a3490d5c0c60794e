//! The handshake: the metadata of every call, the checks, and how a refusal is sent.
//!
//! There is no session. The metadata of each call says who sends it and which node it is for. So a call is never
//! accepted by a node that has taken over another node's address.

use lally_domain::NodeId;
use lally_ports::{HandshakeError, PeerError, ProtocolRange};
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Request, Status};

const CLUSTER: &str = "lally-cluster-bin";
const PROTOCOL: &str = "lally-protocol";
const NODE: &str = "lally-node";
const CALLER: &str = "lally-caller";
const REFUSAL: &str = "lally-refusal-bin";

/// The error of a push if the disk has no space for values.
pub(crate) const DISK_FULL: &str = "the disk is full";

/// The identity of this node in every call.
#[derive(Debug, Clone)]
pub(crate) struct Handshake {
    pub(crate) cluster: String,
    pub(crate) me: NodeId,
}

impl Handshake {
    /// A request for the node with this id. `None` means any node at the address.
    pub(crate) fn request<T>(&self, message: T, expected: Option<NodeId>) -> Request<T> {
        let mut request = Request::new(message);
        let metadata = request.metadata_mut();
        metadata.insert_bin(CLUSTER, MetadataValue::from_bytes(self.cluster.as_bytes()));
        insert(metadata, PROTOCOL, &range_text(ProtocolRange::OURS));
        insert(metadata, CALLER, &self.me.to_string());
        if let Some(expected) = expected {
            insert(metadata, NODE, &expected.to_string());
        }
        request
    }

    /// Checks whether a call with this metadata is for this node.
    pub(crate) fn check(&self, metadata: &MetadataMap) -> Result<(), Status> {
        let cluster = metadata.get_bin(CLUSTER).and_then(|name| name.to_bytes().ok());
        let theirs = String::from_utf8_lossy(&cluster.unwrap_or_default()).into_owned();
        if theirs != self.cluster {
            let ours = self.cluster.clone();
            return Err(refused(&HandshakeError::WrongCluster { ours, theirs }));
        }
        let protocol = text(metadata, PROTOCOL).and_then(parse_range);
        let theirs = protocol.unwrap_or(ProtocolRange { min: 0, max: 0 });
        if !theirs.overlaps(ProtocolRange::OURS) {
            let ours = ProtocolRange::OURS;
            return Err(refused(&HandshakeError::WrongProtocol { ours, theirs }));
        }
        match text(metadata, NODE).map(str::parse) {
            None => Ok(()),
            Some(Ok(expected)) if expected == self.me => Ok(()),
            Some(Ok(expected)) => {
                Err(refused(&HandshakeError::WrongNode { expected, found: self.me }))
            }
            Some(Err(_)) => Err(Status::invalid_argument("lally-node is not a node id")),
        }
    }
}

/// The id of the calling node, if the metadata contains it. Only for logs.
pub(crate) fn caller(metadata: &MetadataMap) -> Option<NodeId> {
    text(metadata, CALLER)?.parse().ok()
}

/// Encodes a refusal as a status. [`error`] decodes it.
pub(crate) fn refused(refusal: &HandshakeError) -> Status {
    let mut status = Status::failed_precondition(refusal.to_string());
    let form = match refusal {
        HandshakeError::WrongCluster { ours, theirs } => format!("cluster\n{ours}\n{theirs}"),
        HandshakeError::WrongProtocol { ours, theirs } => {
            format!("protocol\n{}\n{}", range_text(*ours), range_text(*theirs))
        }
        HandshakeError::WrongNode { expected, found } => format!("node\n{expected}\n{found}"),
        HandshakeError::Myself => "myself\n\n".to_owned(),
        HandshakeError::SameIdentity { addr } => format!("identity\n{addr}\n"),
        HandshakeError::SameAddress { addr } => format!("address\n{addr}\n"),
    };
    let form = MetadataValue::from_bytes(form.as_bytes());
    status.metadata_mut().insert_bin(REFUSAL, form);
    status
}

/// Converts the status of a failed call. Only if there was no connection is it certain that the peer did not see the
/// call.
pub(crate) fn error(status: &Status) -> PeerError {
    if let Some(refusal) = refusal(status) {
        return PeerError::Refused(refusal);
    }
    match status.code() {
        _ if never_connected(status) => PeerError::Unreachable(root_cause(status)),
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown => {
            PeerError::TimedOut
        }
        Code::Unimplemented | Code::InvalidArgument | Code::OutOfRange | Code::Internal => {
            PeerError::Protocol(status.message().to_owned())
        }
        // A message that is too large has the same code.
        Code::ResourceExhausted if status.message() == DISK_FULL => PeerError::DiskFull,
        _ => PeerError::Rejected(status.message().to_owned()),
    }
}

fn refusal(status: &Status) -> Option<HandshakeError> {
    let form = status.metadata().get_bin(REFUSAL)?.to_bytes().ok()?;
    let form = std::str::from_utf8(&form).ok()?;
    let mut parts = form.split('\n');
    let (kind, one, two) = (parts.next()?, parts.next()?, parts.next()?);
    Some(match kind {
        "cluster" => HandshakeError::WrongCluster { ours: one.to_owned(), theirs: two.to_owned() },
        "protocol" => {
            HandshakeError::WrongProtocol { ours: parse_range(one)?, theirs: parse_range(two)? }
        }
        "node" => {
            HandshakeError::WrongNode { expected: one.parse().ok()?, found: two.parse().ok()? }
        }
        "myself" => HandshakeError::Myself,
        "identity" => HandshakeError::SameIdentity { addr: one.to_owned() },
        "address" => HandshakeError::SameAddress { addr: one.to_owned() },
        _ => return None,
    })
}

fn never_connected(status: &Status) -> bool {
    causes(status).any(<dyn std::error::Error>::is::<tonic::ConnectError>)
}

fn root_cause(status: &Status) -> String {
    causes(status).last().map_or_else(|| status.message().to_owned(), ToString::to_string)
}

fn causes(status: &Status) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(std::error::Error::source(status), |cause| cause.source())
}

fn insert(metadata: &mut MetadataMap, name: &'static str, value: &str) {
    if let Ok(value) = value.parse() {
        metadata.insert(name, value);
    }
}

fn text<'a>(metadata: &'a MetadataMap, name: &str) -> Option<&'a str> {
    metadata.get(name).and_then(|value| value.to_str().ok())
}

fn range_text(range: ProtocolRange) -> String {
    format!("{}-{}", range.min, range.max)
}

fn parse_range(text: &str) -> Option<ProtocolRange> {
    let (min, max) = text.split_once('-')?;
    Some(ProtocolRange { min: min.parse().ok()?, max: max.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn end(cluster: &str, id: u64) -> Handshake {
        Handshake { cluster: cluster.into(), me: NodeId::new(id) }
    }

    fn outcome(from: &Handshake, to: &Handshake, expected: Option<u64>) -> Option<PeerError> {
        let request = from.request((), expected.map(NodeId::new));
        to.check(request.metadata()).err().map(|status| error(&status))
    }

    #[test]
    fn call_for_expected_node_in_same_cluster_is_accepted() {
        assert_eq!(outcome(&end("blue", 1), &end("blue", 2), Some(2)), None);
        assert_eq!(outcome(&end("blue", 1), &end("blue", 2), None), None);
    }

    #[test]
    fn wrong_cluster_or_node_is_rejected_with_reason() {
        let refusal = HandshakeError::WrongCluster { ours: "grün".into(), theirs: "blue".into() };
        assert_eq!(outcome(&end("blue", 1), &end("grün", 2), None), Some(refusal.into()));
        let (expected, found) = (NodeId::new(3), NodeId::new(2));
        let refusal = HandshakeError::WrongNode { expected, found };
        assert_eq!(outcome(&end("blue", 1), &end("blue", 2), Some(3)), Some(refusal.into()));
    }

    #[test]
    fn call_without_handshake_is_rejected() {
        assert!(end("blue", 1).check(&MetadataMap::new()).is_err());
    }

    #[test]
    fn handshake_errors_round_trip() {
        let (ours, theirs) = (ProtocolRange { min: 2, max: 3 }, ProtocolRange { min: 1, max: 1 });
        let addr = "a:1".to_owned();
        for refusal in [
            HandshakeError::WrongProtocol { ours, theirs },
            HandshakeError::Myself,
            HandshakeError::SameIdentity { addr: addr.clone() },
            HandshakeError::SameAddress { addr },
        ] {
            assert_eq!(error(&refused(&refusal)), PeerError::Refused(refusal));
        }
    }
}
