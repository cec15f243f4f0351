//! Measures a replica's load for reports.

use drachma_protocol::ids::AccountId;
use drachma_protocol::message::load::{Measurement, ShardSize};
use drachma_protocol::message::operator::ShardStatus;
use drachma_protocol::model::Subject;
use drachma_protocol::time::Time;

use crate::Ledger;
use crate::meter::{LoadSample, SampleLocation};
use crate::shards::accounts::AccountLookup;

impl Ledger {
    /// Counts a read that this replica serves.
    pub fn count_read(&mut self, subject: Subject<'_>) {
        let meter = &mut self.state.history.meter;
        let map = self.state.shards.map();
        meter.count(|| match subject {
            Subject::Account(account) => LoadSample::at(account),
            Subject::Key(key) => LoadSample::Key(map.shard_of_key(key)),
            Subject::Name(name) => LoadSample::at(map.layout.home_of(name)),
        });
    }

    /// Returns the load since the previous call, and begins the next measurement.
    pub fn take_load(&mut self, now: Time) -> Measurement {
        let shards = &self.state.shards;
        let locate = |account: AccountId| match shards.lookup(account) {
            AccountLookup::Local(place) => Some(SampleLocation { shard: place.shard, is_local: true }),
            other => shards
                .map()
                .shard_of(account)
                .map(|shard| SampleLocation { shard, is_local: other == AccountLookup::NotFound }),
        };
        let mut measurement = self.state.history.meter.take(now, locate);
        let size = |status: &ShardStatus| ShardSize {
            shard: status.shard,
            generation: status.generation,
            bytes: status.disk_bytes,
        };
        measurement.load.shards = self.view().shards_page().shards.iter().map(size).collect();
        measurement
    }
}
