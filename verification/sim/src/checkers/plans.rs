//! Checks that a reshard plan does not overfit its sample: on fresh traffic, it must achieve the predicted share of
//! transfers across groups. This needs no cluster, so it is not part of a run.

use drachma_actors::placer::plan::reshard::{ReshardEffect, TrafficSample, from_history};
use drachma_protocol::ids::GroupId;
use drachma_protocol::placement::layout::Layout;
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::placement::plan::{CurrentPlacement, PLAN_LIMIT};
use drachma_workload::communities::{Communities, Settings};

use super::{Violation, ViolationClass};

/// How much the share of transfers across groups may exceed the promised one: five standard deviations for these
/// samples.
const TOLERANCE: f64 = 0.07;

/// Plans from a sample with 0 to 100% noise, depending on the seed, and evaluates the plan on fresh traffic.
pub(crate) fn find_overfitting(seed: u64) -> Option<Violation> {
    let settings = Settings { accounts: 1000, size: 10, noise_percent: 100 - seed % 5 * 25 };
    let mut partners = Communities::new(settings, seed);
    let [history, fresh] = [(); 2].map(|()| {
        let mut sample = TrafficSample::default();
        for _ in 0..6000 {
            sample.push(partners.draw());
        }
        sample
    });
    let present = CurrentPlacement::new(ShardMap::new(Layout::hash(3), (1..=3).map(GroupId).collect()));
    let proposal = from_history(&history, &present, PLAN_LIMIT);
    let promised = proposal.effect.share_after();
    let achieved = ReshardEffect::of(&proposal.moves, &fresh, &present).share_after();
    let text = format!("a plan promises {:.0} % across groups, and gives {:.0} %", promised * 100.0, achieved * 100.0);
    (!proposal.moves.is_empty() && achieved > promised + TOLERANCE).then_some(Violation {
        checker: "plans",
        class: ViolationClass::Safety,
        text,
    })
}
