//! `Address`: where Redis clients reach a node. `SENTINEL` and `CLUSTER` name it.

use bytes::Bytes;

use crate::domain::NodeId;

/// The question for the [`Address`] of another node.
pub(super) const ADDRESS: &[u8] = b"address";

/// Where Redis clients reach a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Address {
    pub(super) node: NodeId,
    pub(super) host: String,
    pub(super) port: u16,
}

impl Address {
    pub(super) fn encode(&self) -> Bytes {
        [&self.node.as_u64().to_be_bytes()[..], &self.port.to_be_bytes(), self.host.as_bytes()]
            .concat()
            .into()
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (node, rest) = bytes.split_first_chunk()?;
        let (port, host) = rest.split_first_chunk()?;
        Some(Self {
            node: NodeId::new(u64::from_be_bytes(*node)),
            host: String::from_utf8(host.into()).ok()?,
            port: u16::from_be_bytes(*port),
        })
    }
}
