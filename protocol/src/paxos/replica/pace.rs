//! Charges a user for work that grows with the data of others: rows of the history that it does not get, and the accounts of all
//! ledgers in a trial balance. Taking turns is not enough, because one user could still keep the group's thread busy.

use std::collections::BTreeMap;

use crate::model::{Grant, UserName};
use crate::time::{Span, Time};

/// What a row of the history costs its user: about eight times as long as it takes to read.
const PER_ROW: Span = Span(4);
/// What a user may owe without waiting, so that small requests never do.
const CREDIT: Span = Span::from_millis(20);

/// The time until which each user has been charged.
#[derive(Clone, Debug, Default)]
pub(super) struct Pace(BTreeMap<UserName, Time>);

impl Pace {
    /// Charges for rows. A reader of everything, such as a backup, pays nothing: no data is foreign to it.
    pub(super) fn charge(&mut self, by: &Grant, rows: usize, now: Time) {
        if let Some(user) = by.user().filter(|_| rows > 0 && !by.reads_everything()) {
            self.0.retain(|_, until| *until > now);
            let until = self.0.entry(user.clone()).or_insert(now);
            *until = *until + Span(PER_ROW.0.saturating_mul(rows as u64));
        }
    }

    /// Whether more work may be done for a user.
    pub(super) fn allows(&self, user: Option<&UserName>, now: Time) -> bool {
        user.and_then(|user| self.0.get(user)).is_none_or(|until| *until - CREDIT <= now)
    }

    /// When the next user that has to wait may continue.
    pub(super) fn next(&self, now: Time) -> Option<Time> {
        self.0.values().map(|until| *until - CREDIT).filter(|at| *at > now).min()
    }
}
