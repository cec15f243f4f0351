//! Every test vector of a release is still among today's, unless it is a message that a minor release was free to
//! change.
//!
//! Other tests generate today's files from typed values, and compare them with the code. So a vector that is still
//! there still means the same. The list `refused` is exempt, because a later version may give those bytes a meaning.

use drachma_protocol::ids::NodeId;
use drachma_protocol::message::client::{Call, Request, Response};
use drachma_protocol::message::hello::{Goodbye, Hello, Welcome};
use drachma_protocol::wire::codec::from_slice;
use drachma_protocol::wire::frame::{self, FrameKind};
use drachma_protocol::wire::hex::from_hex;
use serde_json::{Value, json};

use super::{NAMED_VECTORS, Release, VECTORS, today};
use crate::support::{RawConnection, Received};

fn bytes(vector: &Value) -> Vec<u8> {
    let hex = vector["hex"].as_str().unwrap();
    from_hex(hex).unwrap()
}

/// Decodes a frame. Returns whether its message may get more fields, or nothing if it is invalid.
fn may_grow(vector: &Value) -> Option<bool> {
    let bytes = bytes(vector);
    let frame = frame::decode(&bytes).ok().filter(|frame| vector["kind"] == format!("{:?}", frame.kind))?;
    let body = frame.body;
    let decoded = match frame.kind {
        FrameKind::Hello => from_slice::<Hello>(body).map(|_| true),
        FrameKind::Welcome => from_slice::<Welcome>(body).map(|_| true),
        FrameKind::Goodbye => from_slice::<Goodbye>(body).map(|_| true),
        FrameKind::Tunnel => from_slice::<NodeId>(body).map(|_| false),
        FrameKind::Request => {
            from_slice::<Request>(body).map(|request| matches!(request.call, Call::Map(_) | Call::Operator(_)))
        }
        FrameKind::Response => {
            from_slice::<Response>(body).map(|response| matches!(response, Response::Map(_) | Response::Operator(_)))
        }
        _ => return None,
    };
    decoded.ok()
}

/// Whether `new` is `old` with more fields at the ends of its records.
fn extends(new: &Value, old: &Value) -> bool {
    match (new, old) {
        (Value::Array(new), Value::Array(old)) => {
            new.len() >= old.len() && new.iter().zip(old).all(|(new, old)| extends(new, old))
        }
        _ => new == old,
    }
}

/// Today's frame may have another version and correlation id in its header.
fn has_frame(frames: &[Value], old: &Value) -> bool {
    let Some(may_grow) = may_grow(old) else { return false };
    let mut namesakes = frames.iter().filter(|new| new["kind"] == old["kind"] && new["name"] == old["name"]);
    namesakes.any(|new| new["value"] == old["value"] || (may_grow && extends(&new["value"], &old["value"])))
}

/// The vectors of `old` that have changed or are gone.
fn lost(old: &Value, new: &Value) -> Vec<String> {
    let mut lost = Vec::new();
    for (list, vectors) in old.as_object().unwrap().iter().filter(|(list, _)| *list != "refused") {
        let present = new[list].as_array().map_or(&[][..], Vec::as_slice);
        let is_lost = |old: &&Value| !(if list == "frames" { has_frame(present, old) } else { present.contains(old) });
        lost.extend(vectors.as_array().into_iter().flatten().filter(is_lost).map(|old| format!("{list}: {old}")));
    }
    lost
}

fn frame_named(release: &Release, name: &str) -> Vec<u8> {
    let [old, _] = release.then_and_now(VECTORS);
    bytes(old["frames"].as_array().unwrap().iter().find(|frame| frame["name"] == name).unwrap())
}

/// The frame with which a new client of the release begins.
pub(super) fn first_hello(release: &Release) -> Vec<u8> {
    frame_named(release, "a client that does not know the cluster")
}

/// A node accepts the release's handshake, and answers its first request.
pub(super) fn a_client_connects(release: &Release, mut connection: RawConnection) {
    connection.send_bytes(&first_hello(release));
    let received = connection.receive();
    assert!(matches!(received, Received::Welcome), "{received:?}");
    connection.send_bytes(&frame_named(release, "ask for the map"));
    let received = connection.receive();
    assert!(matches!(received, Received::Answer(_, Response::Map(_))), "{received:?}");
}

#[test]
fn the_vectors_of_every_release_mean_the_same() {
    Release::each(|release| {
        for file in [VECTORS, NAMED_VECTORS] {
            let [mut old, new] = release.then_and_now(file);
            if file == VECTORS && !release.upgrades_in_place() {
                // Its backups and retries only depend on the other vectors.
                old["frames"] = json!([]);
                let is_request = |value: &Value| value["name"].as_str().unwrap().starts_with("the body of");
                old["values"].as_array_mut().unwrap().retain(|value| !is_request(value));
            } else if old["version"] != new["version"]
                && let Some(frames) = old["frames"].as_array_mut()
            {
                // The handshake names the version of the protocol.
                frames.retain(|frame| frame["kind"] != "Hello" && frame["kind"] != "Welcome");
            }
            let lost = lost(&old, &new);
            assert!(lost.is_empty(), "changed or gone in {file}:\n{}", lost.join("\n"));
        }
    });
}

#[test]
fn a_changed_vector_is_found() {
    let old = today(VECTORS);
    let position =
        |name: &str| old["frames"].as_array().unwrap().iter().position(|frame| frame["name"] == name).unwrap();
    let edited = |pointer: &str, edit: fn(&mut Value)| {
        let mut new = old.clone();
        edit(new.pointer_mut(pointer).unwrap());
        new
    };
    let count = |pointer: &str, edit: fn(&mut Value)| lost(&old, &edited(pointer, edit)).len();
    let grow: fn(&mut Value) = |value| value.as_array_mut().unwrap().push(json!(0));
    let change: fn(&mut Value) = |value| *value = json!("c0");
    let tolerant = position("welcome");
    let strict = position("cancel an id");

    assert_eq!(count("/values", grow), 0, "a new vector");
    assert_eq!(count(&format!("/frames/{tolerant}/value"), grow), 0, "a new field of a tolerant message");
    assert_eq!(count(&format!("/frames/{strict}/value"), grow), 1, "a new field of a strict message");
    assert_eq!(count(&format!("/frames/{tolerant}/value/0"), change), 1);
    for pointer in ["/values/0/hex", "/routes/0/shard", "/names/0/id", "/derived/0/digest"] {
        assert_eq!(count(pointer, change), 1, "{pointer}");
    }
    assert_eq!(lost(&edited("/frames/0/hex", change), &old).len(), 1, "an old frame that does not decode");
}
