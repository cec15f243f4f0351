//! The cost of large clusters, at small sizes. `drachma sim --scale` measures any size.

use drachma_sim::roles::REAL;
use drachma_sim::world::scale::{Scale, measure};

#[test]
fn a_move_costs_a_few_messages_for_each_node_and_an_idle_node_the_same_in_any_cluster() {
    let [small, large] = [4, 12].map(|groups| measure(&REAL, groups, 1).unwrap());
    assert!(small.idle > 0 && large.idle <= small.idle, "{small:?} {large:?}");
    for Scale { nodes, links, announced, lost, .. } in [small, large] {
        // Each replica of the two groups may announce.
        assert!((nodes - 1..=6 * nodes).contains(&announced.messages), "{announced:?}");
        assert!(announced.maps <= nodes / 4 && announced.all <= 20 * nodes, "{announced:?}");
        assert!(lost.messages <= 12 * nodes && links <= 16 + 8 + 4, "{lost:?} {links}");
        assert!([announced, lost].iter().all(|spread| spread.time.is_some_and(|time| time < 3_000_000)), "{lost:?}");
    }
}
