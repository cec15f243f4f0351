//! The roles of two groups on six nodes, with broken links between them. n1 leads g1, and n4 leads g2.

use drachma_protocol::message::txn::{Ping, Relay};

use super::*;

struct Cluster {
    roles: BTreeMap<Address, Box<dyn Role>>,
    now: Time,
    /// The broken links, each as the sending and the receiving node.
    cut: Vec<(u16, u16)>,
    /// How long a message takes.
    delay: Span,
    wire: VecDeque<InFlight>,
    /// The messages that have reached their receiver, by kind, and whether they were relayed.
    arrived: Vec<(&'static str, bool)>,
    /// The role that made each proposal so far.
    proposed: Vec<Address>,
}

struct InFlight {
    from: Address,
    to: Address,
    message: TxnMessage,
    arrival: Time,
}

impl Cluster {
    fn new(cut: &[(u16, u16)]) -> Cluster {
        let mut roles: BTreeMap<Address, Box<dyn Role>> = BTreeMap::new();
        for node in 1..=6 {
            for me in [RoleKind::Coordinator, RoleKind::Participant].map(|role| at(node, role)) {
                roles.insert(me, role(TxnConfig { ping_after: Some(Span::from_millis(100)), ..config(me) }));
            }
        }
        let (wire, arrived, proposed) = Default::default();
        let mut cluster =
            Cluster { roles, now: Time(0), cut: cut.to_vec(), delay: Span::from_millis(1), wire, arrived, proposed };
        for me in cluster.roles.keys().copied().collect::<Vec<_>>() {
            let leader = 3 * me.group.0 - 2;
            let follow = format!("follow leader=n{leader}");
            cluster.give(me, if me.node.0 == leader { "serve ballot=5" } else { &follow });
        }
        cluster
    }

    /// Gives a role an input in the notation of the scripts.
    fn give(&mut self, me: Address, command: &str) {
        self.step(me, input(me, command));
    }

    fn step(&mut self, me: Address, input: Input) {
        let role = self.roles.get_mut(&me).expect("a role");
        for effect in step(role.as_mut(), me, self.now, [input, Input::Turn]) {
            match effect {
                Effect::Send { to, message: Message::Txn(message) } => {
                    self.wire.push_back(InFlight { from: me, to, message, arrival: self.now + self.delay });
                }
                Effect::Send { message: Message::Local(LocalMessage::Propose(_)), .. } => self.proposed.push(me),
                _ => {}
            }
        }
    }

    fn run(&mut self, millis: u64) {
        for _ in 0..millis {
            self.now = self.now + Span::from_millis(1);
            while let Some(InFlight { from, to, message, .. }) = self.wire.pop_front_if(|next| next.arrival <= self.now)
            {
                if self.cut.contains(&(from.node.0, to.node.0)) {
                    continue;
                }
                match &message {
                    TxnMessage::Relay(relay) if relay.to != to => {}
                    TxnMessage::Relay(relay) => self.arrived.extend(relay.open().map(|inner| (inner.kind(), true))),
                    direct => self.arrived.push((direct.kind(), false)),
                }
                self.step(to, Input::Message { from, message: Message::Txn(message) });
            }
            let due = self.roles.iter().filter(|(_, role)| role.deadline().is_some_and(|due| due <= self.now));
            for me in due.map(|(me, _)| *me).collect::<Vec<_>>() {
                self.step(me, Input::Timer);
            }
        }
    }

    /// Two groups with a round trip of a second, which a transfer has let them measure.
    fn distant() -> Cluster {
        let mut cluster = Cluster { delay: Span::from_millis(500), ..Cluster::new(&[]) };
        cluster.assert_votes(3_000);
        cluster.give(COORDINATOR, "decided 7@1 5#1 commit");
        cluster.run(1_000);
        cluster.give(PARTICIPANT, "resolved 7@1 5#1");
        cluster.run(2_000);
        cluster.arrived.clear();
        cluster
    }

    fn count(&self, kind: &str) -> usize {
        self.arrived.iter().filter(|(arrived, _)| *arrived == kind).count()
    }

    /// Begins a transfer, and checks that both its prepare and its vote get through within `millis` each.
    #[track_caller]
    fn assert_votes(&mut self, millis: u64) {
        for command in ["request 1 deadline=60000 7:1->101:5", "begun 7@1 5#1", "voted 7@1 5#1 yes"] {
            self.give(COORDINATOR, command);
        }
        self.run(millis);
        assert_eq!(std::mem::take(&mut self.proposed), [COORDINATOR, PARTICIPANT], "both prepare");
        self.give(PARTICIPANT, "voted 7@1 5#1 yes");
        self.run(millis);
        assert_eq!(std::mem::take(&mut self.proposed), [COORDINATOR], "the coordinator decides");
    }
}

#[test]
fn a_silent_link_between_leaders_is_bypassed_in_either_direction() {
    for cut in [&[(1, 4), (4, 1)][..], &[(1, 4)], &[(4, 1)]] {
        Cluster::new(cut).assert_votes(400);
    }
}

#[test]
fn a_leader_without_any_connection_to_the_other_group_goes_through_its_own_followers() {
    let mut cluster = Cluster::new(&[(1, 4), (1, 5), (1, 6), (4, 1), (5, 1), (6, 1)]);
    for node in 4..=6 {
        cluster.give(COORDINATOR, &format!("link n{node} down"));
    }
    cluster.assert_votes(200);
}

#[test]
fn an_inquiry_reaches_a_leader_behind_a_broken_link() {
    let mut cluster = Cluster::new(&[(1, 4), (4, 1)]);
    cluster.give(PARTICIPANT, "prepare n1 7:1->101:5 4#1");
    cluster.give(PARTICIPANT, "voted 7@1 4#1 yes");
    cluster.run(3_000);
    assert!(cluster.arrived.contains(&("Resolve", true)), "{:?}", cluster.arrived);
}

#[test]
fn a_relay_that_fails_is_replaced_and_a_repaired_link_is_used_again() {
    let mut cluster = Cluster::new(&[(1, 4), (4, 1)]);
    cluster.assert_votes(400);
    cluster.give(COORDINATOR, "decided 7@1 5#1 commit");
    // Breaks exactly these links, and lets the routes settle. Returns whether probe replies then arrive directly, and
    // whether they arrive through a relay.
    let probes = |cluster: &mut Cluster, cut: &[(u16, u16)]| {
        cluster.cut = cut.iter().flat_map(|(a, b)| [(*a, *b), (*b, *a)]).collect();
        cluster.run(1_000);
        cluster.arrived.clear();
        cluster.run(1_000);
        [false, true].map(|is_relayed| cluster.arrived.contains(&("ProbeReply", is_relayed)))
    };
    assert_eq!(probes(&mut cluster, &[(1, 4), (2, 4), (3, 4), (5, 1)]), [false, true], "only n6 can relay");
    assert_eq!(probes(&mut cluster, &[(1, 4), (3, 4), (5, 1), (6, 1)]), [false, true], "only n2 can relay");
    assert_eq!(probes(&mut cluster, &[]), [true, false]);
}

#[test]
fn working_links_get_no_pings() {
    let mut cluster = Cluster::new(&[]);
    cluster.assert_votes(2_000);
    assert!(cluster.arrived.iter().all(|(kind, is_relayed)| *kind != "Ping" && !is_relayed), "{:?}", cluster.arrived);
}

#[test]
fn a_distant_group_with_slow_disks_gets_each_message_once_and_directly() {
    let mut cluster = Cluster::distant();
    cluster.give(COORDINATOR, "request 2 deadline=60000 8:1->101:5");
    cluster.run(2_000);
    cluster.give(COORDINATOR, "begun 8@1 5#2");
    cluster.give(COORDINATOR, "voted 8@1 5#2 yes");
    cluster.run(500);
    cluster.give(PARTICIPANT, "voted 8@1 5#2 yes");
    cluster.run(2_500);
    cluster.give(COORDINATOR, "decided 8@1 5#2 commit");
    cluster.run(2_500);
    let counts = ["Prepare", "Resolve", "Redirect", "Inquire"].map(|kind| cluster.count(kind));
    assert_eq!(counts, [1, 1, 0, 0], "{:?}", cluster.arrived);
    assert!(cluster.count("Probe") <= 8 && cluster.count("Vote") <= 2, "{:?}", cluster.arrived);
    assert!(cluster.arrived.iter().all(|(_, is_relayed)| !is_relayed), "{:?}", cluster.arrived);
}

#[test]
fn a_message_that_is_lost_on_a_long_link_is_sent_again_once() {
    let mut cluster = Cluster::distant();
    cluster.give(COORDINATOR, "request 2 deadline=60000 8:1->101:5");
    cluster.wire.clear();
    cluster.run(4_000);
    assert_eq!(cluster.count("Prepare"), 1, "{:?}", cluster.arrived);
}

#[test]
fn the_waits_shrink_again_when_a_link_becomes_quick() {
    let mut cluster = Cluster::distant();
    cluster.delay = Span::from_millis(1);
    cluster.give(COORDINATOR, "request 2 deadline=60000 8:1->101:5");
    cluster.run(10);
    cluster.cut = vec![(1, 4)];
    cluster.run(400);
    assert!(cluster.count("Redirect") > 0, "another node is asked: {:?}", cluster.arrived);
}

#[test]
fn only_voters_of_the_two_groups_relay_and_only_over_two_links() {
    let ping = TxnMessage::Ping(Ping { group: GroupId(1), is_response: false, sent_at: Time(0) });
    let relay = Relay::new(COORDINATOR, PARTICIPANT, &ping);
    // Whether `me` forwards or answers the relayed ping.
    let reacts = |sender: Address, me: Address, relay: &Relay| {
        let mut cluster = Cluster::new(&[]);
        cluster.give(me, "group g1 n1 n2 n3 joining=n9");
        cluster.step(me, Input::Message { from: sender, message: Message::Txn(TxnMessage::Relay(relay.clone())) });
        !cluster.wire.is_empty()
    };
    let on = |node| at(node, RoleKind::Coordinator);
    assert!(
        reacts(COORDINATOR, on(2), &relay) && reacts(on(2), PARTICIPANT, &relay) && reacts(on(5), PARTICIPANT, &relay)
    );
    assert!(!reacts(on(3), on(2), &relay), "a second relay");
    assert!(!reacts(on(7), PARTICIPANT, &relay), "a voter of a third group");
    assert!(!reacts(Address { group: GroupId(1), ..on(9) }, PARTICIPANT, &relay), "a learner");
    let forged = Relay { from: Address { group: GroupId(1), ..on(7) }, ..relay.clone() };
    assert!(!reacts(on(2), PARTICIPANT, &forged), "an origin without a replica of its group");
    // A relay inside a relay, and a payload that cannot be decoded.
    assert!(!reacts(on(2), PARTICIPANT, &Relay::new(COORDINATOR, PARTICIPANT, &TxnMessage::Relay(relay.clone()))));
    assert!(!reacts(on(2), PARTICIPANT, &Relay { message: vec![0xc1].into(), ..relay }));
}
