//! Runs due actions, and polls the nodes for exits, pauses and repaired disks.
//!
//! A node that refuses its disk gets an empty one and is admitted again, as by an operator.

use std::os::unix::process::ExitStatusExt;
use std::time::Instant;

use drachma_node::storage::EXIT_DISK;
use drachma_protocol::ids::NodeId;
use drachma_protocol::message::faults::FaultsCall;
use drachma_sim::script::FOREVER;
use rustix::process::Signal;

use super::rules::{LinkFault, RuleFault};
use super::{FaultEvidence, Nodes, ScheduledAction, disks, rules};
use drachma::cli::exit::{Exit, Failure};

/// How long a node may still trigger a failpoint after confirming its withdrawal, in microseconds. One thread can
/// confirm while another has reached the failpoint and is flushing the log.
const DISARM_DELAY: u64 = 3_000_000;

impl Nodes {
    /// Carries out what is due, and checks the nodes.
    ///
    /// # Errors
    /// If a system call fails.
    pub(in crate::chaos) fn tick(&mut self) -> Result<(), Failure> {
        let now = Instant::now();
        while let Some(index) = self.scheduled.iter().position(|(at, ..)| *at <= now) {
            let (_, incarnation, action) = self.scheduled.swap_remove(index);
            if action.node().is_some_and(|node| self.incarnation(node) != incarnation) {
                continue; // It was for a process that has ended.
            }
            match action {
                ScheduledAction::Start(node) => self.start(node)?,
                ScheduledAction::Resume(node) => self.resume(node)?,
                ScheduledAction::EndSlowdown(node) => self.end_slowdown(node)?,
                ScheduledAction::Disarm(node) => self.disarm(node),
                ScheduledAction::RemoveRule(number) => self.rules.retain(|rule| rule.number != number),
                ScheduledAction::Clog(node, until) => {
                    let length = until.saturating_duration_since(now);
                    let links = rules::links_of(&self.all(), node);
                    self.add_rule(RuleFault::Links(links, LinkFault::Held), length.as_micros() as u64);
                }
            }
        }
        self.detect_pauses();
        self.detect_exits()?;
        self.repair_disks();
        self.slow_down()?;
        self.retarget_failpoint();
        self.deliver_faults();
        Ok(())
    }

    fn end_slowdown(&mut self, node: NodeId) -> Result<(), Failure> {
        self.slow.remove(&node);
        if !self.paused.contains(&node) {
            self.local.resume(node)?;
        }
        Ok(())
    }

    /// A node that is paused without a signal from here has triggered a failpoint.
    fn detect_pauses(&mut self) {
        for armed in self.armed.values().copied().filter(|armed| armed.failpoint.pause).collect::<Vec<_>>() {
            let node = armed.node;
            if !self.slow.contains_key(&node) && self.local.is_paused(node) && self.paused.insert(node) {
                self.notes.push(format!("{node} was paused"));
                self.schedule(armed.length, ScheduledAction::Resume(node));
                self.on_failpoint_triggered(armed);
            }
        }
    }

    /// Handles nodes that exited by themselves. A failpoint, a full disk or a damaged disk explains an exit; any other
    /// exit fails the run.
    fn detect_exits(&mut self) -> Result<(), Failure> {
        for node in self.all() {
            if self.down.contains(&node) || self.local.is_running(node) {
                continue;
            }
            let status = self.local.exit_status(node);
            let code = status.and_then(|s| s.code());
            let signal = status.and_then(|s| s.signal());
            let failpoint = self.armed.get(&node).copied().filter(|armed| !armed.failpoint.pause);
            // A full disk is a limit on the size of files. A node that is still starting does not yet handle the signal
            // for that.
            let is_full = code == Some(EXIT_DISK) || signal == Some(Signal::XFSZ.as_raw());
            let refuses = self.starting.contains(&node) && code == Some(Exit::Usage.status().into());
            match (self.full_disks.get(&node).copied(), failpoint) {
                (Some(length), _) if is_full => {
                    self.notes.push(format!("{node} exited: its disk is full"));
                    self.effects.insert(FaultEvidence::DiskFailed);
                    self.mark_down(node, length);
                }
                (_, Some(armed)) if signal == Some(Signal::KILL.as_raw()) => {
                    self.notes.push(format!("{node} was killed"));
                    self.mark_down(node, armed.length);
                    self.on_failpoint_triggered(armed);
                }
                _ if refuses && self.damaged.contains(&node) => {
                    let message = self.local.log_tail(node);
                    self.notes.push(format!("{node} refuses its damaged disk and gets an empty one: {message}"));
                    self.mark_down(node, FOREVER);
                    self.replace_disk(node)?;
                    self.start(node)?;
                }
                _ => {
                    let how = status.map_or_else(String::new, |status| format!(" ({status})"));
                    self.failures.push(format!("unexpected exit of {node}{how}: {}", self.local.log_tail(node)));
                    self.mark_down(node, 0);
                }
            }
        }
        Ok(())
    }

    /// A node that runs again after damage to its disk is repaired until it is a full member.
    fn repair_disks(&mut self) {
        let ready: Vec<NodeId> = self.starting.iter().copied().filter(|node| self.local.is_ready(*node)).collect();
        for node in ready {
            self.starting.remove(&node);
            if self.damaged.contains(&node) {
                let groups = self.topology.groups_of(node);
                let incarnation = self.incarnation(node);
                let healed = disks::heal(self.client.clone(), node, groups);
                self.admissions.spawn(async move { (healed.await, incarnation) });
            }
        }
        while let Some(Ok((node, incarnation))) = self.admissions.try_join_next() {
            // If it has gone down again meanwhile, it must be repaired again.
            if self.incarnation(node) == incarnation && self.damaged.remove(&node) {
                self.notes.push(format!("{node} has recovered its data"));
            }
        }
    }

    /// A slow node is paused most of the time.
    fn slow_down(&mut self) -> Result<(), Failure> {
        self.ticks += 1;
        for (node, times) in self.slow.clone() {
            if self.paused.contains(&node) {
                continue;
            }
            match self.ticks % times {
                0 => self.local.resume(node)?,
                1 => self.local.pause(node)?,
                _ => {}
            }
        }
        Ok(())
    }

    fn disarm(&mut self, node: NodeId) {
        // The node may have got a new failpoint meanwhile.
        if !self.delivery.may_have_failpoint(node) {
            self.armed.remove(&node);
        }
    }

    fn retarget_failpoint(&mut self) {
        let running = self.running();
        if let Some(armed) = &mut self.failpoint {
            let leaders: Vec<NodeId> = self.leaders.known().into_values().collect();
            armed.retarget(&running, &leaders, &mut self.rng);
        }
    }

    /// Sends every node its current faults for frames.
    fn deliver_faults(&mut self) {
        for node in self.delivery.collect_confirmations() {
            if self.armed.contains_key(&node) {
                self.schedule(DISARM_DELAY, ScheduledAction::Disarm(node));
            }
        }
        for node in self.running().into_iter().filter(|node| !self.starting.contains(node)).collect::<Vec<_>>() {
            let armed = self.failpoint.filter(|armed| armed.node == node);
            self.armed.extend(armed.map(|armed| (node, armed)));
            let failpoint = armed.map(|armed| armed.failpoint);
            self.delivery.deliver(node, FaultsCall { trap: failpoint, ..rules::call(&self.rules, node) });
        }
    }
}
