//! An existing cluster's settings: its bootstrap record, plus its current nodes and groups.

use std::collections::BTreeMap;
use std::net::IpAddr;

use drachma_actors::leader::PipelineLimits;
use drachma_protocol::ids::{ClusterId, NodeId};
use drachma_protocol::placement::cluster::{ClusterMap, GroupFact};
use drachma_protocol::time::Span;

use super::address::{is_loopback, split};
use super::http::Http;
use super::{ConfigSource, GroupSettings, NodeSettings, OwnAddresses, Settings, SettingsError, check, shape, tls};

impl Settings {
    /// The settings for an existing cluster. The immutable ones come from its `bootstrap` record, and the nodes and
    /// groups from its `map`; both were found at `location`. The rest is as configured. The only warnings are about
    /// differences.
    ///
    /// # Errors
    /// If this is the configuration of another cluster.
    pub fn for_existing_cluster(
        self,
        id: ClusterId,
        bootstrap: &str,
        map: ClusterMap,
        location: &str,
    ) -> Result<Settings, SettingsError> {
        let wrong = |message: String| Err(SettingsError { origin: self.origin.clone(), at: None, message });
        // It has addresses but no [tls], which `parse` would refuse.
        let stored = check::settings(&ConfigSource { text: bootstrap, origin: location })?;
        if stored.name != self.name {
            return wrong(format!(
                "this is the configuration of cluster `{}`, but {location} belongs to cluster `{}`",
                self.name, stored.name
            ));
        }
        if let Some(own) = self.id.filter(|own| *own != id) {
            return wrong(format!(
                "this is the configuration of cluster {own}, but {location} belongs to cluster {id}"
            ));
        }
        if self.is_restored() && self.restore != stored.restore {
            return wrong(format!(
                "{location} belongs to cluster {id}, which was not created with this [restore]; a restore needs empty data directories"
            ));
        }

        let written = self.shape();
        let Settings { initial_map, map: shards, limits, accounts, initial_balance, restore, .. } = stored;
        let joined =
            Settings { id: Some(id), initial_map, map: shards, limits, accounts, initial_balance, restore, ..self }
                .with_map(map);
        let warnings =
            joined.ignored_settings_warning(&written, location).into_iter().chain(joined.missing_read_only()).collect();
        Ok(Settings { warnings, ..joined })
    }

    /// A warning for each read-only member in the configuration that its group does not have.
    pub fn missing_read_only(&self) -> impl Iterator<Item = String> {
        let is_member = |group, node| self.current_map.group(group).is_some_and(|fact| fact.read_only.contains(node));
        self.read_only.iter().filter(move |(group, node)| !is_member(*group, node)).map(|(group, node)| {
            format!(
                "{node} is not a read-only member of {group}: run `drachma group member add {group} {node} --read-only`"
            )
        })
    }

    /// The warning about a configuration with the shape `written`, unless it describes the cluster as it was or is.
    fn ignored_settings_warning(&self, written: &str, location: &str) -> Option<String> {
        // A configuration may list any of the cluster's nodes, for their addresses.
        let is_known = |line: &&str| self.current_map.nodes.iter().any(|fact| *line == format!("node {}", fact.node));
        // The default nodes of the placement group depend on the listed nodes, and on their zones.
        // [restore] may be left out once the cluster exists.
        let is_optional =
            |line: &str| line.starts_with(shape::PLACEMENT_GROUP) || line.starts_with(super::restore::RESTORED);
        let is_compared = |line: &&str| !is_known(line) && !is_optional(line);
        let rest = |shape: &str| shape.lines().filter(is_compared).collect::<Vec<_>>().join("\n");
        let difference = |settings: &Settings| shape::difference(&rest(&settings.shape()), &rest(written));
        let from_initial = difference(self);
        let from_current = difference(&self.as_current());
        (!from_initial.is_empty() && !from_current.is_empty()).then(|| {
            format!(
                "only addresses, zones, [tls], [timers], [storage], [log], [metrics], [http], [chaos] and some [limits] can change after \
                 the cluster was created. {location} has other settings, which stay in force (- in force, + ignored):\n{from_current}"
            )
        })
    }

    /// The newest known cluster map: the initial one, unless these are the settings of an [existing
    /// cluster](Settings::for_existing_cluster).
    pub fn cluster_map(&self) -> &ClusterMap {
        &self.current_map
    }

    /// The cluster map with which the cluster was created.
    pub fn initial_map(&self) -> &ClusterMap {
        &self.initial_map
    }

    /// The same settings with the nodes and groups of this map.
    #[must_use]
    pub fn with_map(self, current_map: ClusterMap) -> Settings {
        Settings { current_map, ..self }.derived()
    }

    /// The settings for a new cluster with this id, and this one's initial nodes and groups.
    #[must_use]
    pub fn rebootstrapped(self, id: ClusterId) -> Settings {
        let mut map = self.initial_map.clone();
        for fact in &mut map.nodes {
            fact.address = self.listed_address(fact.node).unwrap_or(&fact.address).to_owned();
        }
        let map = self.with_zones(map);
        self.with_id(id).with_map(map)
    }

    /// Recomputes `nodes` and `groups` from the current map.
    pub(super) fn derived(mut self) -> Settings {
        let address = |node, known: &String| self.listed_address(node).unwrap_or(known).to_owned();
        let nodes = self
            .current_map
            .present_nodes()
            .map(|fact| NodeSettings { id: fact.node, address: address(fact.node, &fact.address) });
        self.nodes = nodes.collect();
        self.groups = self
            .current_map
            .data_groups()
            .map(|fact| GroupSettings { id: fact.group, nodes: fact.voters.clone() })
            .collect();
        self
    }

    /// The address that the configuration itself gives a node.
    pub fn listed_address(&self, node: NodeId) -> Option<&str> {
        self.listed.iter().find(|listed| listed.id == node).map(|listed| listed.address.as_str())
    }

    /// The settings of one node. Its address is that on its command line, else the one that it has published last, else
    /// the configured one. Unchanged if it has none.
    ///
    /// # Errors
    /// If the node would accept plain connections from the network, and the configuration does not allow that.
    pub fn of_node(mut self, id: NodeId, own: &OwnAddresses) -> Result<Settings, SettingsError> {
        let published = self.current_map.node(id).filter(|fact| fact.version > 0).map(|fact| fact.address.as_str());
        let Some(address) = own.address.as_deref().or(published).or(self.node_address(id)) else { return Ok(self) };
        let node = NodeSettings { id, address: address.to_owned() };
        let address = &node.address;
        if let Some(listed) = self.listed_address(id).filter(|listed| listed != address && own.address.is_none()) {
            let warning =
                format!("{id} stays at {address}, where it ran last; to move it, start it with --address {listed}");
            self.warnings.push(warning);
        }
        if is_loopback(address)
            && self.current_map.present_nodes().any(|fact| fact.node != id && !is_loopback(&fact.address))
        {
            self.warnings
                .push(format!("nodes on other machines cannot reach {id} at {address}: start it with --address"));
        }
        // Addresses must differ, and this node may have taken that of another.
        self.listed.retain(|listed| listed.id != id && listed.address != *address);
        self.listed.push(node.clone());
        let origin = self.origin.clone();
        let alone = Settings { own: own.clone(), nodes: vec![node], ..self };
        Ok(tls::check_exposure(&ConfigSource { text: "", origin: &origin }, alone)?.derived())
    }

    /// The same settings, in which all addresses and zones come from the cluster map.
    #[must_use]
    pub fn without_addresses(self) -> Settings {
        Settings { listed: Vec::new(), zones: BTreeMap::new(), leader_zones: None, ..self }.derived()
    }

    /// The settings for a node without a configuration, from `text`, that of another node: the same timers, limits and
    /// TLS mode, but nothing that belongs to the other machine, and no fault injection.
    ///
    /// # Errors
    /// If the text is invalid.
    pub fn adopted(text: &str, origin: &str) -> Result<Settings, SettingsError> {
        let other = check::settings(&ConfigSource { text, origin })?;
        let ip = |host: &str| host.trim_matches(['[', ']']).parse::<IpAddr>().ok();
        let listen = other.listen.clone().filter(|host| ip(host).is_some_and(|ip| ip.is_unspecified()));
        let is_anywhere = |host: &str| ip(host).is_some_and(|ip| ip.is_unspecified() || ip.is_loopback());
        let metrics = other.metrics.clone().filter(|(host, _)| is_anywhere(host));
        let is_portable = other.http.address.as_deref().is_some_and(|address| is_anywhere(split(address).0));
        let http = if is_portable && !other.has_https() { other.http.clone() } else { Http::default() };
        let own = Settings {
            data_dir: "data".into(),
            listen,
            metrics,
            http,
            chaos: false,
            clocks: Vec::new(),
            pipeline: PipelineLimits::default(),
            link_delay: Span(0),
            ..other
        };
        Ok(own.with_tls_dir(None).without_addresses())
    }

    /// A complete `cluster.toml` with the nodes, addresses, zones and members that the cluster has now.
    pub fn export(&self) -> String {
        let groups = self.current_map.data_groups();
        let read_only: Vec<_> = groups.flat_map(|fact| fact.read_only.iter().map(|node| (fact.group, *node))).collect();
        shape::to_toml(&self.clone().without_addresses().as_current(), &read_only)
    }

    /// The settings that would bootstrap a cluster with the current nodes, voters and owners.
    fn as_current(&self) -> Settings {
        let groups = self.current_map.data_groups().map(|fact| {
            // A configuration has at most one witness, after the other nodes.
            let (mut witnesses, mut nodes): (Vec<_>, Vec<_>) =
                fact.voters.iter().partition(|node| fact.witnesses.contains(node));
            witnesses.truncate(1);
            nodes.extend(&witnesses);
            GroupFact::bootstrap(fact.group, nodes, witnesses)
        });
        let placement = self
            .current_map
            .placement_group()
            .map(|fact| GroupFact::bootstrap_placement(fact.group, fact.voters.clone()));
        let nodes = self.nodes.iter().map(|node| (node.id, node.address.clone()));
        let initial_map = ClusterMap::bootstrap(nodes, groups.chain(placement));
        let zones = self.current_map.present_nodes().filter_map(|fact| Some((fact.node, fact.zone.clone()?))).collect();
        let mut shards = self.map.clone();
        shards.learn(self.current_map.owners.iter().copied());
        let leader_zones = self.current_map.leader_zones.as_ref().map(|fact| fact.zones.clone());
        Settings { initial_map, map: shards, zones, leader_zones, listed: self.nodes.clone(), ..self.clone() }
    }
}
