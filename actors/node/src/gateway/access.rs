//! Decides who may make a call, and serves the calls that read and change the access list.
//!
//! The list names the cluster's users and their rights, and the placement group replicates it. A *denial* revokes a
//! credential on this node alone, without waiting for a new list.

use std::rc::Rc;
use std::sync::Arc;

use drachma_actors::gossip::access::AccessLag;
use drachma_protocol::ids::{GroupId, NodeId, Origin};
use drachma_protocol::message::access::{AccessPage, AccessRefusal, SetAccessCall};
use drachma_protocol::message::client::{Call, RefusalReason, Request, Response};
use drachma_protocol::message::operator::{OperatorAnswer, OperatorCall};
use drachma_protocol::message::placer::CatalogDone;
use drachma_protocol::model::{Grant, Permission};
use drachma_protocol::placement::access::AccessVersion;
use drachma_protocol::placement::catalog::CatalogResult;
use drachma_protocol::wire::codec::Nothing;
use drachma_tls::{AccessRules, CallerCredentials, Denial};

use super::clients::Clients;
use crate::map_sync::MapSyncDriver;
use crate::map_view::MapView;
use crate::roles::group::NodeEnvironment;
use crate::roles::mailbox::GatewayMailbox;
use crate::security::Security;
use crate::storage::{NodeStorage, blocking};
use crate::transport::{ConnectedClient, admission};

#[derive(Clone)]
pub(super) struct AccessControl {
    // `None` without TLS, where every caller has all rights.
    security: Option<Arc<Security>>,
    map_sync: Rc<MapSyncDriver>,
    view: MapView,
    clients: Clients,
    log: Arc<dyn NodeStorage>,
    gateway: GatewayMailbox,
}

/// What becomes of a permitted request.
pub(super) enum Disposition {
    Route,
    Respond(Response),
    /// The response arrives in the gateway's mailbox.
    Deferred,
}

impl AccessControl {
    pub(super) fn new(node: &NodeEnvironment, map_sync: Rc<MapSyncDriver>, clients: Clients) -> AccessControl {
        let NodeEnvironment { security, identity, log, registry, .. } = node.clone();
        AccessControl { security, map_sync, view: identity.view, clients, log, gateway: registry.gateway().clone() }
    }

    /// Whether the caller may make this kind of call. The roles check its rights to single ledgers and accounts.
    pub(super) fn permits(&self, origin: Origin, call: &Call, by: &Grant) -> bool {
        let is_backup = matches!(call, Call::Operator(call) if call.is_open_to_backups() && by.has(Permission::Backup));
        let has_permission = is_backup || call.permission().is_none_or(|needed| by.has(needed));
        has_permission && !self.is_forbidden_to_node(origin, call, by)
    }

    /// Whether the caller is a node that may not make this call. No user has the name of a node.
    fn is_forbidden_to_node(&self, origin: Origin, call: &Call, by: &Grant) -> bool {
        let Call::Operator(call) = call else { return false };
        let Some(node) = by.user().and_then(|user| user.as_str().parse().ok()) else { return false };
        // The node's deadline to join may have passed since it connected.
        let is_late = |client: Rc<ConnectedClient>| admission::has_missed_joining(&self.view, &client.slot, node);
        !call.is_open_to(node) || self.clients.get(origin.connection).is_none_or(is_late)
    }

    /// Whether the connection has the certificate of a node, as that of a node's HTTP API has.
    pub(super) fn is_node(&self, origin: Origin) -> bool {
        let (Some(security), Some(client)) = (&self.security, self.clients.get(origin.connection)) else {
            return false;
        };
        client.slot.certificate.as_ref().is_some_and(|certificate| security.node_of(certificate).is_some())
    }

    /// The text of the access list if the caller is a node, and otherwise nothing.
    pub(super) fn list_for_node(&self, origin: Origin) -> String {
        let list = self.security.as_ref().filter(|_| self.is_node(origin)).and_then(|security| security.rules().list);
        list.map(|list| list.text().to_owned()).unwrap_or_default()
    }

    /// Handles a call about the access list, and refuses users while that list is outdated. All other calls are to be
    /// routed, and so is a valid change, which the placer logs.
    pub(super) fn intercept(&self, origin: Origin, request: &mut Request, grant: &Grant) -> Disposition {
        // Operators and admins must get through, so that they can repair an outdated list.
        let is_for_data = |needed| !matches!(needed, Permission::Operate | Permission::Admin);
        if self.is_outdated() && request.call.permission().is_some_and(is_for_data) {
            return Disposition::Respond(Response::refused(RefusalReason::Lagging));
        }
        let answer = match &mut request.call {
            Call::Operator(OperatorCall::Access(call)) => {
                let security = self.security.as_ref().filter(|_| call.with_certificates && grant.reads_access_list());
                let certificates = security.map(|security| Box::new(security.report()));
                OperatorAnswer::Access(AccessPage { certificates, ..self.access_page(call.with_text, grant) })
            }
            Call::Operator(OperatorCall::SetAccess(call)) => {
                match self.prepare_list_change(origin, request.group, call) {
                    Ok(true) => return Disposition::Route,
                    Ok(false) => OperatorAnswer::Catalog(CatalogDone { result: CatalogResult::Invalid(Nothing {}) }),
                    Err(why) => OperatorAnswer::AccessRefused(AccessRefusal { why }),
                }
            }
            Call::Operator(OperatorCall::Deny(call)) => match self.deny(origin, &call.denial, grant) {
                Ok(()) => return Disposition::Deferred,
                Err(why) => OperatorAnswer::AccessRefused(AccessRefusal { why }),
            },
            _ => return Disposition::Route,
        };
        Disposition::Respond(Response::Operator(answer))
    }

    fn is_outdated(&self) -> bool {
        self.security.is_some() && self.map_sync.is_access_outdated()
    }

    /// The peer that has a newer list, while this node serves no users for lack of it.
    pub(super) fn peer_with_newer_list(&self) -> Option<NodeId> {
        match self.map_sync.access_lag() {
            Some(AccessLag::Outdated(peer, _)) if self.is_outdated() => Some(peer),
            _ => None,
        }
    }

    fn access_page(&self, with_text: bool, grant: &Grant) -> AccessPage {
        // Report a list only once the saved map names it: only then does the node pass it on, and notice its loss.
        let list = self.map_sync.access_list().filter(|list| self.view.map().access == Some(list.version));
        let page = AccessPage {
            has_list: self.map_sync.knows_of_access_list(),
            version: list.as_ref().map(|list| list.version),
            ..AccessPage::default()
        };
        if !grant.reads_access_list() {
            return page;
        }
        let rules = self.security.as_ref().map(|security| security.rules());
        let credentials = self.security.as_ref().map(|security| security.credentials());
        AccessPage {
            serial: credentials.map(|own| own.certificate().serial.clone()).unwrap_or_default(),
            text: list.filter(|_| with_text).map(|list| list.text.clone()).unwrap_or_default(),
            denials: rules.iter().flat_map(AccessRules::own_revocations).map(|denial| denial.to_string()).collect(),
            rescuers: rules.iter().flat_map(AccessRules::rescuers).map(|user| user.to_string()).collect(),
            ..page
        }
    }

    /// Validates a change of the list, and may advance `call.after` past a first list that was lost.
    ///
    /// Returns whether the change is based on the list that this node has authorized its caller with. Without this
    /// check, a revoked admin could overwrite the list that revokes them by naming its number. An error is the reason
    /// for a refusal, as the caller will see it.
    fn prepare_list_change(&self, origin: Origin, group: GroupId, call: &mut SetAccessCall) -> Result<bool, String> {
        // Without TLS every caller has all rights. That is how a cluster gets its list before it switches to TLS.
        if self.security.is_some() {
            self.check_change(origin, |rules, caller| rules.check_list(&call.text, caller))?;
        }
        if let Some((peer, version)) = self.map_sync.missed_access() {
            return Err(format!(
                "the placement group's leader lacks access list {version}, which may revoke you: make a node with that list \
                 the leader, or stop {peer}, which has it, and try again after ten seconds"
            ));
        }
        let held = self.map_sync.access_list().map(|list| list.version).filter(|version| version.group == group);
        if call.after != held.map_or(0, |version| version.number) {
            return Ok(false);
        }
        // The first list was installed at bootstrap, so it cannot be recovered from the placement group's log. If the
        // voters have lost it, the list that replaces it must not reuse its number.
        if held.is_none() && group == AccessVersion::FIRST.group && self.map_sync.knows_of_access_list() {
            call.after = AccessVersion::FIRST.number;
        }
        Ok(true)
    }

    /// Puts a denial in force, and responds when it is on disk.
    fn deny(&self, origin: Origin, denial: &str, grant: &Grant) -> Result<(), String> {
        let denial: Denial = denial.parse().map_err(|form| format!("expected {form}"))?;
        self.check_change(origin, |rules, caller| rules.check_denial(&denial, caller))?;
        let text = denial.to_string();
        if let Some(security) = &self.security {
            security.deny([denial]);
        }
        let access = self.clone();
        let grant = grant.clone();
        actix_rt::spawn(async move {
            if blocking(&access.log, move |log| log.save_denial(text)).await.is_ok() {
                let page = access.access_page(false, &grant);
                access.gateway.deliver(vec![(origin, Response::Operator(OperatorAnswer::Access(page)))]);
            }
        });
        Ok(())
    }

    fn check_change(
        &self,
        origin: Origin,
        check: impl FnOnce(&AccessRules, CallerCredentials<'_>) -> Result<(), String>,
    ) -> Result<(), String> {
        let client = self.clients.get(origin.connection);
        let caller =
            client.as_ref().and_then(|client| Some((client.slot.certificate.as_ref()?, client.slot.token.get())));
        let (security, caller) = self.security.as_ref().zip(caller).ok_or("this needs a connection with TLS")?;
        check(&security.rules(), caller)
    }
}
