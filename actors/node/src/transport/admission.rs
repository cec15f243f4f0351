//! Compares a caller's Hello with its certificate, and checks open connections again when the node's files, access list
//! or cluster map change.

use std::rc::Rc;
use std::sync::Arc;

use drachma_protocol::ids::{NodeId, ProcessId};
use drachma_protocol::message::hello::{Caller, ConnectionRefusal, Goodbye, Hello, Welcome};
use drachma_protocol::model::{Grant, UserRole};
use drachma_tls::{JOIN_DAYS, Principal, Token};

use super::ServerState;
use super::duplicate_node::ProcessVerdict;
use super::hello::{AdmittedCaller, goodbye, removed};
use super::slots::ConnectionSlot;
use crate::map_view::MapView;
use crate::security::Security;

/// Checks a Hello, and sets the connection's grant.
///
/// # Errors
/// The Goodbye, if the caller is refused.
pub(crate) fn authenticate(
    server: &ServerState,
    slot: &ConnectionSlot,
    hello: &Hello,
) -> Result<(AdmittedCaller, Welcome), Goodbye> {
    let Some(security) = &server.security else {
        // Refuse a token: ignoring it would give its user every right.
        let refused = || Err(unauthorized("this node has no TLS, and so no users or tokens".to_owned()));
        return if hello.token.is_some() { refused() } else { server.identity.check_hello(hello) };
    };
    if must_wait(security, slot, hello) {
        return Err(goodbye(ConnectionRefusal::Overloaded, "this node waits for the access list"));
    }
    // Check the certificate first, because other refusals reveal something about the cluster.
    let result = identify(security, slot).and_then(|principal| {
        let (admitted, welcome) = server.identity.check_hello(hello)?;
        let token = hello.token.as_deref().map(str::parse::<Token>).transpose();
        slot.token.set(token.map_err(|form| unauthorized(format!("expected {form}")))?.map(|token| token.digest()));
        slot.grant.replace(grant(server, slot, principal, admitted)?);
        Ok((admitted, welcome))
    });
    match &result {
        Ok(_) => {
            security.audit.accepted(slot.address, slot.certificate.as_ref());
            slot.certificate_use
                .set(slot.certificate.as_ref().and_then(|certificate| security.record_use(certificate)));
        }
        Err(reason) => security.audit.refused(slot.address, slot.certificate.as_ref(), &reason.text),
    }
    result
}

/// Whether the caller is a user whom the node cannot authorize yet. Its client then tries again, or tries another node.
fn must_wait(security: &Security, slot: &ConnectionSlot, hello: &Hello) -> bool {
    let Some(certificate) = slot.certificate.as_ref().filter(|_| !security.admits_users()) else { return false };
    match security.identify(certificate) {
        Ok(Principal::Node(_)) => hello.token.is_some(),
        Ok(Principal::User(_)) => !security.has_started(),
        Err(_) => hello.caller != Caller::Peer,
    }
}

/// Ensures that only one process speaks for a peer that [`authenticate`] has accepted.
///
/// # Errors
/// The Goodbye, if several processes run as this node.
pub(crate) fn check_process(server: &ServerState, node: NodeId, process: ProcessId) -> Result<(), Goodbye> {
    let verdict = server.processes.borrow_mut().on_hello(node, process, server.clock.now());
    let reason = match verdict {
        ProcessVerdict::Same => return Ok(()),
        ProcessVerdict::Successor => {
            goodbye(ConnectionRefusal::Overloaded, format!("another process has connected as {node}"))
        }
        ProcessVerdict::Duplicate => unauthorized(format!(
            "two processes run as {node}, and both are refused: stop both, delete the copy of its data directory, and start \
             the original"
        )),
    };
    // After the first refusal there are no connections left, so each conflict is logged once.
    if server.slots.disconnect_peer(node, &reason) && verdict == ProcessVerdict::Duplicate {
        tracing::error!(node = %server.identity.node, peer = %node, "{}", reason.text);
    }
    if verdict == ProcessVerdict::Duplicate {
        server.counters.duplicate_nodes_refused.increment();
        return Err(reason);
    }
    Ok(())
}

/// Updates the grants of open connections after each reload, and closes those that have lost their access.
pub(crate) fn reauthorize_all(server: Rc<ServerState>, security: Arc<Security>) -> impl Future<Output = ()> {
    let mut changes = security.changes();
    async move {
        while changes.changed().await.is_ok() {
            for (slot, caller) in server.slots.admitted() {
                if let Err(reason) = reauthorize(&server, &security, &slot, caller) {
                    security.audit.refused(slot.address, slot.audit_identity().as_ref(), &reason.text);
                    server.counters.connections_revoked.increment();
                    slot.disconnect(&reason);
                }
                // Closing thousands of connections must not delay heartbeats.
                tokio::task::coop::consume_budget().await;
            }
        }
    }
}

/// Closes the connections of nodes when they are removed from the cluster.
pub(crate) async fn disconnect_removed(server: Rc<ServerState>) {
    let mut view = server.identity.view.clone();
    let mut known = 0;
    loop {
        view.changed().await;
        let count = view.map().nodes.iter().filter(|fact| fact.is_removed).count();
        if std::mem::replace(&mut known, count) == count {
            continue;
        }
        for (slot, caller) in server.slots.admitted() {
            match (caller, certified_node(&server, &slot)) {
                (AdmittedCaller::Peer(node), _) if view.is_removed(node) => slot.disconnect(&removed(node)),
                (AdmittedCaller::Client, Some(node)) if view.is_removed(node) => {
                    slot.disconnect(&unauthorized(removed(node).text))
                }
                _ => {}
            }
        }
    }
}

/// Whether a caller that is not admitted as a peer may send its cluster map. That is how a node which joined while this
/// one was down makes itself known. It gains nothing by that, because it is entitled to join anyway.
pub(crate) fn may_introduce(server: &ServerState, slot: &ConnectionSlot) -> bool {
    let is_valid = |node| !has_missed_joining(&server.identity.view, slot, node);
    slot.certificate.is_none() || certified_node(server, slot).is_some_and(is_valid)
}

/// Whether the certificate of `node` is a join file that was not used in time.
pub(crate) fn has_missed_joining(view: &MapView, slot: &ConnectionSlot, node: NodeId) -> bool {
    view.map().node(node).is_none() && slot.certificate.as_ref().is_some_and(|certificate| !certificate.may_join())
}

/// The node whose certificate the caller has.
pub(crate) fn certified_node(server: &ServerState, slot: &ConnectionSlot) -> Option<NodeId> {
    server.security.as_ref()?.node_of(slot.certificate.as_ref()?)
}

fn reauthorize(
    server: &ServerState,
    security: &Security,
    slot: &ConnectionSlot,
    caller: AdmittedCaller,
) -> Result<(), Goodbye> {
    let grant = grant(server, slot, identify(security, slot)?, caller)?;
    if grant.user() != slot.grant.borrow().user() {
        return Err(unauthorized("the certificate or token now belongs to another user: reconnect".to_owned()));
    }
    slot.grant.replace(grant);
    Ok(())
}

/// The owner of the connection's certificate; `None` for an allowed connection without TLS.
fn identify(security: &Security, slot: &ConnectionSlot) -> Result<Option<Principal>, Goodbye> {
    match &slot.certificate {
        Some(certificate) => security.identify(certificate).map(Some).map_err(unauthorized),
        None if security.allows_plain => Ok(None),
        None => Err(unauthorized("this cluster requires TLS".to_owned())),
    }
}

/// A connection with a token has only the rights of that token's user. A field "on behalf of" would instead let a
/// stolen node file post as anyone.
fn grant(
    server: &ServerState,
    slot: &ConnectionSlot,
    principal: Option<Principal>,
    claim: AdmittedCaller,
) -> Result<Grant, Goodbye> {
    let is_api = matches!((&principal, claim), (Some(Principal::Node(_)), AdmittedCaller::Client));
    let own = certificate_grant(server, slot, principal, claim)?;
    let Some(token) = slot.token.get() else { return Ok(own) };
    if !is_api {
        return Err(unauthorized("only a node's HTTP API may present a token: use your identity file".to_owned()));
    }
    let rules = server.security.as_ref().map(|security| security.rules());
    rules.as_ref().and_then(|rules| rules.bearer(token)).ok_or_else(|| {
        unauthorized(match rules.as_ref().and_then(|rules| rules.expired_at(token)) {
            Some(expiry) => format!("token {} expired at {expiry}", token.id()),
            None => format!("token {} is not in the access list of {}", token.id(), server.identity.node),
        })
    })
}

/// The rights that the caller's certificate gives.
fn certificate_grant(
    server: &ServerState,
    slot: &ConnectionSlot,
    principal: Option<Principal>,
    claim: AdmittedCaller,
) -> Result<Grant, Goodbye> {
    match (principal, claim) {
        (None, _) => Ok(Grant::UNRESTRICTED),
        (Some(Principal::User(grant)), AdmittedCaller::Client) => Ok(grant),
        (Some(Principal::User(_)), AdmittedCaller::Peer(claimed)) => {
            Err(unauthorized(format!("the caller claims to be {claimed}, but has the certificate of a user")))
        }
        (Some(Principal::Node(node)), AdmittedCaller::Peer(claimed)) if node != claimed => {
            Err(unauthorized(format!("the caller claims to be {claimed}, but has the certificate of {node}")))
        }
        (Some(Principal::Node(node)), _) if server.identity.view.is_removed(node) => {
            Err(unauthorized(removed(node).text))
        }
        (Some(Principal::Node(node)), _) if has_missed_joining(&server.identity.view, slot, node) => {
            Err(unauthorized(format!(
                "the join file of {node} has expired, because it was not used within {JOIN_DAYS} days: delete it, and create \
                 a new one with `drachma access cert join {node}`"
            )))
        }
        (Some(Principal::Node(node)), _) => Ok(node_grant(node)),
    }
}

/// A node's own requests are an operator's: it joins the cluster, or asks for the map after losing its disk. The
/// gateway denies it changes that concern others.
fn node_grant(node: NodeId) -> Grant {
    let grant = node.to_string().parse().and_then(|name| Grant::new(name, &[UserRole::Operator], None, None));
    grant.expect("a node's id is a valid name")
}

fn unauthorized(text: String) -> Goodbye {
    goodbye(ConnectionRefusal::Stranger, text)
}
