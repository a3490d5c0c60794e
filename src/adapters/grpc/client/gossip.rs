//! Sends packets of the failure detector to one address.

use std::time::Duration;

use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use crate::messages::handshake::Handshake;
use crate::messages::wire::GossipPacket;

use super::dial::client;

/// How many packets wait for one address. Further ones are dropped.
pub(crate) const GOSSIP_QUEUE: usize = 64;

/// The delay before a stream that ended is opened again.
const GOSSIP_RETRY: Duration = Duration::from_millis(200);

/// Sends packets to one address, over one stream as long as it works.
pub(crate) async fn send_gossip(
    channel: Channel,
    handshake: Handshake,
    mut packets: mpsc::Receiver<GossipPacket>,
) {
    while let Some(first) = packets.recv().await {
        let (sender, stream) = mpsc::channel(GOSSIP_QUEUE);
        let request = handshake.request(ReceiverStream::new(stream), None);
        let mut client = client(channel.clone());
        let feeding = async {
            let mut next = Some(first);
            while let Some(packet) = next {
                if sender.send(packet).await.is_err() {
                    return;
                }
                next = packets.recv().await;
            }
        };
        tokio::select! {
            () = feeding => {}
            _ended = client.gossip(request) => tokio::time::sleep(GOSSIP_RETRY).await,
        }
    }
}
