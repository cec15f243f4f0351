//! The messages by which nodes exchange their cluster maps and the access list. `actors/src/gossip/` sends them.

use std::sync::Arc;

use crate::placement::access::{AccessList, AccessVersion};
use crate::placement::cluster::ClusterMap;
use crate::wire::codec::{DecodeError, Encode, from_slice};
use crate::wire::frame::{self, FrameKind};

/// A gossip message about the cluster map or the access list.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum MapMessage {
    /// The sender's whole map.
    Map(Arc<ClusterMap>),
    /// A hash of it.
    Digest(u64),
    /// Groups as the sender's own replicas have applied them.
    Report(Arc<ClusterMap>),
    /// Facts that the sender broadcasts to all nodes.
    Announcement(Arc<ClusterMap>),
    /// Facts that the receiver passes on if it lacked them.
    News(Arc<ClusterMap>),
    /// The version of the sender's access list, with the request for a newer one.
    AccessWanted(Option<AccessVersion>),
    AccessList(Arc<AccessList>),
}

impl MapMessage {
    pub fn kind(&self) -> FrameKind {
        match self {
            MapMessage::Map(_) => FrameKind::Cluster,
            MapMessage::Digest(_) => FrameKind::Digest,
            MapMessage::Report(_) => FrameKind::Report,
            MapMessage::Announcement(_) => FrameKind::Announcement,
            MapMessage::News(_) => FrameKind::News,
            MapMessage::AccessWanted(_) => FrameKind::AccessWanted,
            MapMessage::AccessList(_) => FrameKind::AccessList,
        }
    }

    /// Appends its frame for a connection of this version.
    pub fn encode_frame(&self, out: &mut Vec<u8>, version: u8) {
        frame::encode(out, version, self.kind(), 0, self);
    }

    /// Decodes the body of a frame.
    ///
    /// # Errors
    /// If the frame has another kind, is malformed, or its map is not [valid](ClusterMap::check).
    pub fn decode(kind: FrameKind, body: &[u8]) -> Result<MapMessage, DecodeError> {
        let wrap = match kind {
            FrameKind::Digest => return from_slice(body).map(MapMessage::Digest),
            FrameKind::AccessWanted => return from_slice(body).map(MapMessage::AccessWanted),
            FrameKind::AccessList => {
                let list = Some(from_slice::<Arc<AccessList>>(body)?).filter(|list| list.is_valid());
                return list.map(MapMessage::AccessList).ok_or(DecodeError::Expected("a valid access list"));
            }
            FrameKind::Cluster => MapMessage::Map,
            FrameKind::Report => MapMessage::Report,
            FrameKind::Announcement => MapMessage::Announcement,
            FrameKind::News => MapMessage::News,
            _ => return Err(DecodeError::Expected("a frame about the cluster map")),
        };
        let map: ClusterMap = from_slice(body)?;
        map.check().map_err(|_| DecodeError::Expected("a valid cluster map"))?;
        Ok(wrap(Arc::new(map)))
    }
}

impl Encode for MapMessage {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            MapMessage::Digest(digest) => digest.encode(out),
            MapMessage::AccessWanted(version) => version.encode(out),
            MapMessage::AccessList(list) => list.encode(out),
            MapMessage::Map(map) | MapMessage::Report(map) | MapMessage::Announcement(map) | MapMessage::News(map) => {
                ClusterMap::encode(map, out);
            }
        }
    }
}
