//! Measures a replica's load for reports.

use crate::ids::AccountId;
use crate::ledger::Ledger;
use crate::ledger::meter::{Place, Sample};
use crate::ledger::shards::accounts::Lookup;
use crate::message::load::{Measurement, ShardSize};
use crate::message::operator::ShardStatus;
use crate::model::Subject;
use crate::time::Time;

impl Ledger {
    /// Counts a read that this replica serves.
    pub(crate) fn count_read(&mut self, subject: Subject<'_>) {
        let meter = &mut self.state.history.meter;
        let map = self.state.shards.map();
        meter.count(|| match subject {
            Subject::Account(account) => Sample::at(account),
            Subject::Key(key) => Sample::Key(map.shard_of_key(key)),
            Subject::Name(name) => Sample::at(map.layout.home_of(name)),
        });
    }

    /// Returns the load since the previous call, and begins the next measurement.
    pub(crate) fn take_load(&mut self, now: Time) -> Measurement {
        let shards = &self.state.shards;
        let locate = |account: AccountId| match shards.lookup(account) {
            Lookup::Local(place) => Some(Place { shard: place.shard, is_local: true }),
            other => shards.map().shard_of(account).map(|shard| Place { shard, is_local: other == Lookup::NotFound }),
        };
        let mut measurement = self.state.history.meter.take(now, locate);
        let size =
            |status: &ShardStatus| ShardSize { shard: status.shard, term: status.term, bytes: status.disk_bytes };
        measurement.load.shards = self.view().shards_page().shards.iter().map(size).collect();
        measurement
    }
}
