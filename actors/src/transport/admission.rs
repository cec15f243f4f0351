//! Compares a caller's Hello with its certificate, and checks open connections again when the node's files, access list
//! or cluster map change.

use std::rc::Rc;
use std::sync::Arc;

use drachma_protocol::ids::{NodeId, ProcessId};
use drachma_protocol::message::hello::{Caller, Goodbye, Hello, Refusal, Welcome};
use drachma_protocol::model::{Grant, UserRole};
use drachma_tls::{JOIN_DAYS, Principal, Token};

use super::ServerState;
use super::hello::{Admitted, goodbye, removed};
use super::places::Place;
use super::twins::Verdict;
use crate::security::Security;
use crate::view::View;

/// Checks a Hello, and sets the connection's grant.
///
/// # Errors
/// The Goodbye, if the caller is refused.
pub(crate) fn judge(server: &ServerState, slot: &Place, hello: &Hello) -> Result<(Admitted, Welcome), Goodbye> {
    let Some(security) = &server.security else {
        // Ignoring it would give its user every right.
        let refused = || Err(stranger("this node has no TLS, and so no users or tokens".to_owned()));
        return if hello.token.is_some() { refused() } else { server.identity.judge(hello) };
    };
    if must_wait(security, slot, hello) {
        return Err(goodbye(Refusal::Overloaded, "this node waits for the access list"));
    }
    // Check the certificate first, because other refusals reveal something about the cluster.
    let result = identify(security, slot).and_then(|principal| {
        let (admitted, welcome) = server.identity.judge(hello)?;
        let token = hello.token.as_deref().map(str::parse::<Token>).transpose();
        slot.token.set(token.map_err(|form| stranger(format!("expected {form}")))?.map(|token| token.digest()));
        slot.grant.replace(grant(server, slot, principal, admitted)?);
        Ok((admitted, welcome))
    });
    match &result {
        Ok(_) => security.audit.accepted(slot.address, slot.proof.as_ref()),
        Err(reason) => security.audit.refused(slot.address, slot.proof.as_ref(), &reason.text),
    }
    result
}

/// Whether the caller is a user whom the node cannot authorize yet. Its client then tries again, or tries another node.
fn must_wait(security: &Security, slot: &Place, hello: &Hello) -> bool {
    let Some(proof) = slot.proof.as_ref().filter(|_| !security.admits_users()) else { return false };
    match security.identify(proof) {
        Ok(Principal::Node(_)) => hello.token.is_some(),
        Ok(Principal::User(_)) => !security.has_started(),
        Err(_) => hello.caller != Caller::Peer,
    }
}

/// Ensures that only one process speaks for a peer that [`judge`] has accepted.
///
/// # Errors
/// The Goodbye, if several processes run as this node.
pub(crate) fn judge_process(server: &ServerState, node: NodeId, process: ProcessId) -> Result<(), Goodbye> {
    let verdict = server.processes.borrow_mut().on_hello(node, process, server.clock.now());
    let reason = match verdict {
        Verdict::Same => return Ok(()),
        Verdict::Successor => goodbye(Refusal::Overloaded, format!("another process has connected as {node}")),
        Verdict::Twins => stranger(format!(
            "two processes run as {node}, and both are refused: stop both, delete the copy of its data directory, and start \
             the original"
        )),
    };
    // After the first refusal there are no connections left, so each conflict is logged once.
    if server.places.dismiss_peer(node, &reason) && verdict == Verdict::Twins {
        tracing::error!(node = %server.identity.node, peer = %node, "{}", reason.text);
    }
    if verdict == Verdict::Twins {
        server.counters.twins_refused.bump();
        return Err(reason);
    }
    Ok(())
}

/// Updates the grants of open connections after each reload, and closes those that have lost their access.
pub(crate) fn judge_again(server: Rc<ServerState>, security: Arc<Security>) -> impl Future<Output = ()> {
    let mut changes = security.changes();
    async move {
        while changes.changed().await.is_ok() {
            for (slot, side) in server.places.admitted() {
                if let Err(reason) = renew(&server, &security, &slot, side) {
                    security.audit.refused(slot.address, slot.audited().as_ref(), &reason.text);
                    server.counters.connections_revoked.bump();
                    slot.dismiss(&reason);
                }
                // Closing thousands of connections must not delay heartbeats.
                tokio::task::coop::consume_budget().await;
            }
        }
    }
}

/// Closes the connections of nodes when they are removed from the cluster.
pub(crate) async fn dismiss_removed(server: Rc<ServerState>) {
    let mut view = server.identity.view.clone();
    let mut known = 0;
    loop {
        view.changed().await;
        let count = view.map().nodes.iter().filter(|fact| fact.is_removed).count();
        if std::mem::replace(&mut known, count) == count {
            continue;
        }
        for (slot, side) in server.places.admitted() {
            match (side, certified_node(&server, &slot)) {
                (Admitted::Peer(node), _) if view.is_removed(node) => slot.dismiss(&removed(node)),
                (Admitted::Client, Some(node)) if view.is_removed(node) => slot.dismiss(&stranger(removed(node).text)),
                _ => {}
            }
        }
    }
}

/// Whether a caller that is not admitted as a peer may send its cluster map. That is how a node which joined while this
/// one was down makes itself known. It gains nothing by that, because it is entitled to join anyway.
pub(crate) fn may_introduce(server: &ServerState, slot: &Place) -> bool {
    let is_valid = |node| !has_missed_joining(&server.identity.view, slot, node);
    slot.proof.is_none() || certified_node(server, slot).is_some_and(is_valid)
}

/// Whether the certificate of `node` is a join file that was not used in time.
pub(crate) fn has_missed_joining(view: &View, slot: &Place, node: NodeId) -> bool {
    view.map().node(node).is_none() && slot.proof.as_ref().is_some_and(|proof| !proof.may_join())
}

/// The node whose certificate the caller has.
pub(crate) fn certified_node(server: &ServerState, slot: &Place) -> Option<NodeId> {
    server.security.as_ref()?.node_of(slot.proof.as_ref()?)
}

fn renew(server: &ServerState, security: &Security, slot: &Place, side: Admitted) -> Result<(), Goodbye> {
    let grant = grant(server, slot, identify(security, slot)?, side)?;
    if grant.user() != slot.grant.borrow().user() {
        return Err(stranger("the certificate or token now belongs to another user: reconnect".to_owned()));
    }
    slot.grant.replace(grant);
    Ok(())
}

/// The owner of the connection's certificate; `None` for an allowed connection without TLS.
fn identify(security: &Security, slot: &Place) -> Result<Option<Principal>, Goodbye> {
    match &slot.proof {
        Some(proof) => security.identify(proof).map(Some).map_err(stranger),
        None if security.allows_plain => Ok(None),
        None => Err(stranger("this cluster requires TLS".to_owned())),
    }
}

/// A connection with a token has only the rights of that token's user. A field "on behalf of" would instead let a
/// stolen node file post as anyone.
fn grant(server: &ServerState, slot: &Place, principal: Option<Principal>, claim: Admitted) -> Result<Grant, Goodbye> {
    let is_api = matches!((&principal, claim), (Some(Principal::Node(_)), Admitted::Client));
    let own = certified(server, slot, principal, claim)?;
    let Some(token) = slot.token.get() else { return Ok(own) };
    if !is_api {
        return Err(stranger("only a node's HTTP API may present a token: use your identity file".to_owned()));
    }
    let rules = server.security.as_ref().map(|security| security.rules());
    rules
        .as_ref()
        .and_then(|rules| rules.bearer(token))
        .ok_or_else(|| stranger(format!("token {} is not in the access list of {}", token.id(), server.identity.node)))
}

/// The rights that the caller's certificate gives.
fn certified(
    server: &ServerState,
    slot: &Place,
    principal: Option<Principal>,
    claim: Admitted,
) -> Result<Grant, Goodbye> {
    match (principal, claim) {
        (None, _) => Ok(Grant::UNRESTRICTED),
        (Some(Principal::User(grant)), Admitted::Client) => Ok(grant),
        (Some(Principal::User(_)), Admitted::Peer(claimed)) => {
            Err(stranger(format!("the caller claims to be {claimed}, but has the certificate of a user")))
        }
        (Some(Principal::Node(node)), Admitted::Peer(claimed)) if node != claimed => {
            Err(stranger(format!("the caller claims to be {claimed}, but has the certificate of {node}")))
        }
        (Some(Principal::Node(node)), _) if server.identity.view.is_removed(node) => Err(stranger(removed(node).text)),
        (Some(Principal::Node(node)), _) if has_missed_joining(&server.identity.view, slot, node) => {
            Err(stranger(format!(
                "the join file of {node} has expired, because it was not used within {JOIN_DAYS} days: delete it, and create \
                 a new one with `drachma access cert join {node}`"
            )))
        }
        (Some(Principal::Node(node)), _) => Ok(of_node(node)),
    }
}

/// A node's own requests are an operator's: it joins the cluster, or asks for the map after losing its disk. The
/// gateway denies it changes that concern others.
fn of_node(node: NodeId) -> Grant {
    let grant = node.to_string().parse().and_then(|name| Grant::new(name, &[UserRole::Operator], None, None));
    grant.expect("a node's id is a valid name")
}

fn stranger(text: String) -> Goodbye {
    goodbye(Refusal::Stranger, text)
}
