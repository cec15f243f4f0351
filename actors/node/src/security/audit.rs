//! Logs who connects, who is refused or denied, and who changes the cluster, under the target `audit`. The ledger
//! itself records who moves money.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::IpAddr;
use std::sync::Mutex;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::access::DenyCall;
use drachma_protocol::message::client::{Call, Request};
use drachma_protocol::message::operator::OperatorCall;
use drachma_protocol::message::placer::CatalogCall;
use drachma_protocol::model::{Grant, UserName};
use drachma_protocol::placement::catalog::CatalogOrder;
use drachma_protocol::placement::event::TEXT_LIMIT;
use drachma_tls::{DAY, VerifiedIdentity};

use crate::process::locked;

/// Maximum number of lines of one kind between two ticks for one certificate, and for all callers without one together.
/// So a flood neither fills the disk nor hides another user.
const MAX_LINES_PER_TICK: u64 = 10;

/// The number of events since the last tick, by kind and serial number.
#[derive(Default)]
pub(crate) struct AuditLog(Mutex<BTreeMap<Topic, u64>>);

type Topic = (&'static str, Option<String>);

impl AuditLog {
    /// Logs an accepted Hello.
    pub(crate) fn accepted(&self, from: IpAddr, certificate: Option<&VerifiedIdentity>) {
        if !self.should_log("accepted", certificate) {
            return;
        }
        let (name, serial) = fields(certificate);
        let now = drachma_tls::now();
        match certificate {
            None => tracing::warn!(target: "audit", %from, "accepted a connection without TLS"),
            Some(certificate) if certificate.due <= now => {
                let days = (certificate.expires - now) / DAY;
                tracing::warn!(target: "audit", %from, name, serial, days, "accepted a certificate that expires soon");
            }
            Some(_) => tracing::debug!(target: "audit", %from, name, serial, "accepted a connection"),
        }
    }

    /// Logs a refused handshake or Hello, or an open connection that has lost its access.
    pub(crate) fn refused(&self, from: IpAddr, certificate: Option<&VerifiedIdentity>, why: &str) {
        if self.should_log("refused", certificate) {
            let (name, serial) = fields(certificate);
            tracing::warn!(target: "audit", %from, name, serial, why, "refused a connection");
        }
    }

    /// Logs a request of this `kind` that was denied, wholly or in part.
    pub(crate) fn denied(&self, from: IpAddr, certificate: Option<&VerifiedIdentity>, kind: impl Debug) {
        if self.should_log("denied", certificate) {
            let (name, serial) = fields(certificate);
            tracing::warn!(target: "audit", %from, name, serial, ?kind, "denied a request");
        }
    }

    /// Logs an admitted request if it changes the cluster. These lines are never omitted, so none can be hidden in a
    /// flood.
    pub(crate) fn admitted(by: &Grant, Request { group, call }: &Request) {
        const TEXT: &str = "admitted a call that changes the cluster";
        let user = || by.user().map(UserName::as_str);
        match call {
            // Without its steps, which may have megabytes. Each is logged when it is ordered.
            Call::Operator(OperatorCall::Catalog(CatalogCall { order: CatalogOrder::Submit(event) })) => {
                let kind = event.kind;
                let steps = event.goals.len();
                let [subject, reason] =
                    [&event.subject, &event.reason].map(|text| &text[..text.floor_char_boundary(TEXT_LIMIT)]);
                tracing::info!(
                    target: "audit",
                    user = user(), %group, call = "Submit", %kind, subject, reason, steps,
                    "{TEXT}"
                );
            }
            // Without the text, which the placement group's log has.
            Call::Operator(OperatorCall::SetAccess(call)) => {
                tracing::info!(
                    target: "audit",
                    user = user(), %group, call = "SetAccess", after = call.after,
                    "{TEXT}"
                );
            }
            Call::Operator(OperatorCall::Deny(DenyCall { denial })) => {
                let denial = &denial[..denial.floor_char_boundary(TEXT_LIMIT)];
                tracing::info!(target: "audit", user = user(), call = "Deny", denial, "{TEXT}");
            }
            Call::Operator(call) if call.is_change() => {
                tracing::info!(target: "audit", user = user(), %group, ?call, "{TEXT}")
            }
            _ => {}
        }
    }

    /// Logs an admitted call of the placer on a node if it changes the cluster.
    pub(crate) fn ordered(placer: NodeId, group: GroupId, call: &OperatorCall) {
        if call.is_change() {
            tracing::info!(
                target: "audit",
                %placer,
                %group,
                ?call,
                "admitted a placer's call that changes the cluster"
            );
        }
    }

    /// Logs how many lines were omitted, and allows new ones.
    pub(crate) fn tick(&self) {
        let events = std::mem::take(&mut *locked(&self.0));
        for ((kind, serial), count) in events.into_iter().filter(|(_, count)| *count > MAX_LINES_PER_TICK) {
            tracing::warn!(
                target: "audit",
                kind,
                serial,
                omitted = count - MAX_LINES_PER_TICK,
                "too many events to log each"
            );
        }
    }

    fn should_log(&self, kind: &'static str, certificate: Option<&VerifiedIdentity>) -> bool {
        let mut events = locked(&self.0);
        let count = events.entry((kind, certificate.map(|certificate| certificate.serial.clone()))).or_default();
        *count += 1;
        *count <= MAX_LINES_PER_TICK
    }
}

fn fields(certificate: Option<&VerifiedIdentity>) -> (Option<&str>, Option<&str>) {
    (
        certificate.and_then(|certificate| certificate.names.first()).map(String::as_str),
        certificate.map(|certificate| certificate.serial.as_str()),
    )
}
