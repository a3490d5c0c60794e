//! `Address`: where Redis clients reach a node. `SENTINEL` and `CLUSTER` name it.

use bytes::Bytes;
use lally_domain::NodeId;

/// The name of the request for another node's [`Address`].
pub(crate) const ADDRESS: &[u8] = b"address";

/// Where Redis clients reach a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Address {
    pub(crate) node: NodeId,
    pub(crate) host: String,
    pub(crate) port: u16,
}

impl Address {
    pub(crate) fn encode(&self) -> Bytes {
        [&self.node.as_u64().to_be_bytes()[..], &self.port.to_be_bytes(), self.host.as_bytes()]
            .concat()
            .into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (node, rest) = bytes.split_first_chunk()?;
        let (port, host) = rest.split_first_chunk()?;
        Some(Self {
            node: NodeId::new(u64::from_be_bytes(*node)),
            host: String::from_utf8(host.into()).ok()?,
            port: u16::from_be_bytes(*port),
        })
    }
}
