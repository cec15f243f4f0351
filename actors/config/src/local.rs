//! Variants of a configuration for one machine: on a single node, and on other ports.

use drachma_protocol::placement::cluster::{ClusterMap, GroupFact};

use super::address::split;
use super::{Settings, SettingsError, shape};

impl Settings {
    /// The same groups and shards, all on the first node.
    ///
    /// # Errors
    /// If there are more groups than one node may have.
    pub fn single(mut self) -> Result<Settings, SettingsError> {
        self.listed.truncate(1);
        let nodes: Vec<_> = self.listed.iter().map(|node| node.id).collect();
        let groups =
            self.initial_map.data_groups().map(|fact| GroupFact::bootstrap(fact.group, nodes.clone(), Vec::new()));
        let addresses = self.listed.iter().map(|node| (node.id, node.address.clone()));
        self.initial_map = ClusterMap::bootstrap(addresses, groups).with_placement_group();
        self.clocks.retain(|(node, _)| nodes.contains(node));
        self.zones.clear();
        self.leader_zones = None;
        self.read_only.clear();
        self.revalidated("--single")
    }

    /// The same cluster with its first HTTP port at `port`. The ports of nodes and metrics move by the same distance.
    /// Without an address in `[http]`, that port is the one below n1's, as under `drachma up`.
    ///
    /// # Errors
    /// If a port would not be within 1 to 65535.
    pub fn at_port(mut self, port: u16) -> Result<Settings, SettingsError> {
        let counted = || self.listed.first().map(|node| i32::from(split(&node.address).1) - i32::from(node.id.0));
        let first = self.http.address.as_deref().map(|address| split(address).1.into()).or_else(counted);
        let distance = i32::from(port) - first.unwrap_or(0);
        let option = format!("--port {port}");
        let origin = self.origin_with(&option);
        let moved = |old: u16| {
            let new = i32::from(old) + distance;
            u16::try_from(new).ok().filter(|new| *new > 0).ok_or_else(|| {
                let message = format!("port {old} would move to {new}, but ports are 1 to 65535");
                SettingsError { origin: origin.clone(), at: None, message }
            })
        };
        for address in self.listed.iter_mut().map(|node| &mut node.address).chain(&mut self.http.address) {
            let new = moved(split(address).1)?.to_string();
            address.replace_range(address.rfind(':').map_or(0, |colon| colon + 1).., &new);
        }
        if let Some((_, port)) = &mut self.metrics {
            *port = moved(*port)?;
        }
        self.revalidated(&option)
    }

    /// Such as `cluster.toml with --single --port 8000`.
    fn origin_with(&self, option: &str) -> String {
        let with = if self.origin.contains(" with --") { "" } else { " with" };
        format!("{}{with} {option}", self.origin)
    }

    /// Applies the rules of a written configuration, and adds the option that has changed it to its origin.
    fn revalidated(self, option: &str) -> Result<Settings, SettingsError> {
        let origin = self.origin_with(option);
        // The user has never seen this text, so a position in it would mislead.
        let checked = Settings::parse(&shape::to_toml(&self, &self.read_only), &origin)
            .map_err(|error| SettingsError { at: None, ..error })?;
        // The text lacks the users, because nodes must not pass them on.
        Ok(Settings { restored_users: self.restored_users, moved: self.moved, ..checked })
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::NodeId;

    use super::*;
    use crate::{RestoredUsers, SAMPLE};

    fn with_all_ports() -> Settings {
        let text = SAMPLE.replace("# address = \"127.0.0.1:9100\"", "address = \"127.0.0.1:9100\"");
        Settings::parse(&text.replace("# address = \"127.0.0.1:7100\"", "address = \"[::1]:8080\""), "a.toml").unwrap()
    }

    #[test]
    fn a_single_node_has_all_groups_and_shards() {
        for whole in [Settings::sample(), Settings::by_range()] {
            let single = whole.clone().single().unwrap();
            assert_eq!((single.nodes(), single.shard_map()), (&whole.nodes()[..1], whole.shard_map()));
            assert_eq!(single.cluster_map().open_groups().count(), 4);
            assert!(single.cluster_map().open_groups().all(|group| group.voters == [NodeId(1)]));
            assert_eq!(single.clone().single().unwrap().to_toml(), single.to_toml());
        }
    }

    #[test]
    fn all_ports_move_by_the_same_distance() {
        let moved = with_all_ports().at_port(9080).unwrap();
        let n2 = NodeId(2);
        assert_eq!(moved.node_address(n2), Some("127.0.0.1:8102"));
        assert_eq!(moved.http_address(n2).as_deref(), Some("[::1]:9079"));
        assert_eq!(moved.metrics_address(n2).as_deref(), Some("127.0.0.1:10101"));
        assert_eq!(moved.clone().at_port(9080).unwrap().to_toml(), moved.to_toml());

        let sample = Settings::sample().single().unwrap().at_port(8000).unwrap();
        assert_eq!(sample.endpoints(), ["127.0.0.1:8001"]);
        assert_eq!(sample.origin(), "the built-in sample with --single --port 8000");
        assert!(sample.is_sample());
    }

    #[test]
    fn the_users_of_a_restore_stay() {
        let users = RestoredUsers { text: "[[user]]".to_owned(), is_override: true };
        let prepared = Settings { restored_users: Some(users.clone()), ..Settings::sample() };
        assert_eq!(prepared.single().unwrap().at_port(8000).unwrap().restored_users(), Some(&users));
    }

    #[test]
    fn no_port_moves_out_of_range() {
        assert!(Settings::sample().at_port(65_526).is_ok());
        for (settings, port, why) in [
            (Settings::sample(), 65_527, "port 7109 would move to 65536"),
            (with_all_ports(), 979, "port 7101 would move to 0"),
            (with_all_ports(), 64_510, "n7 would serve its metrics at port 65536"),
        ] {
            let error = settings.at_port(port).unwrap_err().to_string();
            assert!(error.contains(&format!("with --port {port}: {why}")), "{error}");
        }
    }
}
