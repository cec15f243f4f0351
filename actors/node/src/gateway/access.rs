//! The calls that read and change the access list.
//!
//! The list names the cluster's users and their rights, and the placement group replicates it. A *denial* revokes a
//! credential on this node alone, without waiting for a new list.

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use drachma_actors::gossip::access::AccessLag;
use drachma_protocol::ids::{GroupId, Origin};
use drachma_protocol::message::access::{AccessPage, AccessRefusal, SetAccessCall};
use drachma_protocol::message::client::{Call, RefusalReason, Request, Response};
use drachma_protocol::message::operator::{LeaderTransferCall, OperatorAnswer, OperatorCall};
use drachma_protocol::message::placer::CatalogDone;
use drachma_protocol::model::{Grant, Permission};
use drachma_protocol::placement::access::AccessVersion;
use drachma_protocol::placement::catalog::CatalogResult;
use drachma_protocol::wire::codec::Nothing;
use drachma_tls::{AccessRules, CallerCredentials, Denial};

use super::{GatewayActor, InternalRequest};
use crate::storage::blocking;

impl GatewayActor {
    /// Handles a call about the access list, and refuses users while that list is outdated. Returns the request if it
    /// still has to be routed: any other call, or a change for the placer to log.
    pub(super) fn intercept_access(
        &mut self,
        origin: Origin,
        mut request: Request,
        grant: &Grant,
        ctx: &mut Context<Self>,
    ) -> Option<Request> {
        // Operators and admins must get through, so that they can repair an outdated list.
        let is_for_data = |needed| !matches!(needed, Permission::Operate | Permission::Admin);
        if self.is_access_outdated() && request.call.permission().is_some_and(is_for_data) {
            self.answer(origin, &Response::refused(RefusalReason::Lagging));
            return None;
        }
        let answer = match &mut request.call {
            Call::Operator(OperatorCall::Access(call)) => {
                Ok(OperatorAnswer::Access(self.access_page(call.with_text, grant)))
            }
            Call::Operator(OperatorCall::SetAccess(call)) => {
                match self.prepare_list_change(origin, request.group, call) {
                    Ok(true) => return Some(request),
                    Ok(false) => {
                        Ok(OperatorAnswer::Catalog(CatalogDone { result: CatalogResult::Invalid(Nothing {}) }))
                    }
                    Err(why) => Err(why),
                }
            }
            Call::Operator(OperatorCall::Deny(call)) => match self.deny(origin, &call.denial, grant, ctx) {
                // The response follows once the denial is durable.
                Ok(()) => return None,
                Err(why) => Err(why),
            },
            _ => return Some(request),
        };
        let answer = answer.unwrap_or_else(|why| OperatorAnswer::AccessRefused(AccessRefusal { why }));
        self.answer(origin, &Response::Operator(answer));
        None
    }

    pub(super) fn is_access_outdated(&self) -> bool {
        self.context.security.is_some() && self.context.map_sync.is_access_outdated()
    }

    /// Offers the leaderships of a node that serves no users to the peer that has the newer list.
    pub(super) fn hand_over_if_outdated(&mut self) {
        let lag = self.context.map_sync.access_lag().filter(|_| self.is_access_outdated());
        let Some(AccessLag::Outdated(peer, _)) = lag else { return };
        let map = self.context.view.map();
        for fact in map.data_groups() {
            if fact.voters.contains(&peer) && self.registry.has(fact.group) {
                let call = OperatorCall::LeaderTransfer(LeaderTransferCall { target: Some(peer) });
                self.send_internal(InternalRequest::HandOver, fact.group, call);
            }
        }
    }

    fn access_page(&self, with_text: bool, grant: &Grant) -> AccessPage {
        // Report a list only once the saved map names it: only then does the node pass it on, and notice its loss.
        let list =
            self.context.map_sync.access_list().filter(|list| self.context.view.map().access == Some(list.version));
        let page = AccessPage {
            has_list: self.context.map_sync.knows_of_access_list(),
            version: list.as_ref().map(|list| list.version),
            ..AccessPage::default()
        };
        if !grant.reads_access_list() {
            return page;
        }
        let rules = self.context.security.as_ref().map(|security| security.rules());
        let credentials = self.context.security.as_ref().map(|security| security.credentials());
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
        if self.context.security.is_some() {
            self.check_change(origin, |rules, caller| rules.check_list(&call.text, caller))?;
        }
        if let Some((peer, version)) = self.context.map_sync.missed_access() {
            return Err(format!(
                "the placement group's leader lacks access list {version}, which may revoke you: make a node with that list \
                 the leader, or stop {peer}, which has it, and try again after ten seconds"
            ));
        }
        let held =
            self.context.map_sync.access_list().map(|list| list.version).filter(|version| version.group == group);
        if call.after != held.map_or(0, |version| version.number) {
            return Ok(false);
        }
        // The first list was installed at bootstrap, so it cannot be recovered from the placement group's log. If the
        // voters have lost it, the list that replaces it must not reuse its number.
        if held.is_none() && group == AccessVersion::FIRST.group && self.context.map_sync.knows_of_access_list() {
            call.after = AccessVersion::FIRST.number;
        }
        Ok(true)
    }

    /// Puts a denial in force, and responds when it is on disk.
    fn deny(&self, origin: Origin, denial: &str, grant: &Grant, ctx: &mut Context<Self>) -> Result<(), String> {
        let denial: Denial = denial.parse().map_err(|form| format!("expected {form}"))?;
        self.check_change(origin, |rules, caller| rules.check_denial(&denial, caller))?;
        let log = self.log.clone();
        let text = denial.to_string();
        let grant = grant.clone();
        if let Some(security) = &self.context.security {
            security.deny([denial.clone()]);
        }
        let saved = async move { blocking(&log, move |log| log.save_denial(text)).await };
        ctx.spawn(saved.into_actor(self).map(move |saved, gateway, _| {
            if saved.is_ok() {
                gateway.begin_internal_turn();
                gateway.answer(origin, &Response::Operator(OperatorAnswer::Access(gateway.access_page(false, &grant))));
            }
        }));
        Ok(())
    }

    fn check_change(
        &self,
        origin: Origin,
        check: impl FnOnce(&AccessRules, CallerCredentials<'_>) -> Result<(), String>,
    ) -> Result<(), String> {
        let client = self.clients.get(origin.connection);
        let caller = client.as_ref().and_then(|client| Some((client.slot.proof.as_ref()?, client.slot.token.get())));
        let (security, caller) =
            self.context.security.as_ref().zip(caller).ok_or("this needs a connection with TLS")?;
        check(&security.rules(), caller)
    }
}
