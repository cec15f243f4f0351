//! Runs due actions, and polls the nodes for exits, pauses and repaired disks.
//!
//! A node that refuses its disk gets an empty one and is admitted again, as by an operator.

use std::os::unix::process::ExitStatusExt;
use std::time::Instant;

use drachma_actors::storage::EXIT_DISK;
use drachma_protocol::ids::NodeId;
use drachma_protocol::message::faults::FaultsCall;
use drachma_sim::script::FOR_EVER;
use rustix::process::Signal;

use super::rules::What;
use super::{Effect, Later, Nodes, disks, rules};
use drachma::cli::exit::{Exit, Failure};

impl Nodes {
    /// Carries out what is due, and checks the nodes.
    ///
    /// # Errors
    /// If a system call fails.
    pub(in crate::chaos) fn tick(&mut self) -> Result<(), Failure> {
        let now = Instant::now();
        while let Some(index) = self.later.iter().position(|(at, ..)| *at <= now) {
            let (_, incarnation, action) = self.later.swap_remove(index);
            if action.node().is_some_and(|node| self.life(node) != incarnation) {
                continue; // It was for a process that has ended.
            }
            match action {
                Later::Start(node) => self.start(node)?,
                Later::Resume(node) => self.resume(node)?,
                Later::Hasten(node) => self.hasten(node)?,
                Later::Mend(number) => self.rules.retain(|rule| rule.number != number),
                Later::Clog(node, until) => {
                    let length = until.saturating_duration_since(now);
                    let links = rules::around(&self.all(), node);
                    self.rule(links, What::Held, length.as_micros() as u64);
                }
            }
        }
        self.look_at_pauses();
        self.look_at_ends()?;
        self.look_at_disks();
        self.slow_down()?;
        self.tell();
        Ok(())
    }

    fn hasten(&mut self, node: NodeId) -> Result<(), Failure> {
        self.slow.remove(&node);
        if !self.paused.contains(&node) {
            self.local.resume(node)?;
        }
        Ok(())
    }

    /// A node that is paused without a signal from here has triggered a trap.
    fn look_at_pauses(&mut self) {
        for set in self.armed.values().copied().filter(|set| set.trap.pause).collect::<Vec<_>>() {
            let node = set.node;
            if !self.slow.contains_key(&node) && self.local.is_paused(node) && self.paused.insert(node) {
                self.notes.push(format!("{node} is paused"));
                self.after(set.length, Later::Resume(node));
                self.sprung(set);
            }
        }
    }

    /// Handles nodes that exited by themselves. A trap, a full disk or a damaged disk explains an exit; any other exit
    /// fails the run.
    fn look_at_ends(&mut self) -> Result<(), Failure> {
        for node in self.all() {
            if self.down.contains(&node) || self.local.is_running(node) {
                continue;
            }
            let status = self.local.exit_status(node);
            let code = status.and_then(|s| s.code());
            let signal = status.and_then(|s| s.signal());
            let trap = self.armed.get(&node).copied().filter(|set| !set.trap.pause);
            // A full disk is a limit on the size of files. A node that is still starting does not yet handle the signal
            // for that.
            let is_full = code == Some(EXIT_DISK) || signal == Some(Signal::XFSZ.as_raw());
            let refuses = self.starting.contains(&node) && code == Some(Exit::Usage.status().into());
            match (self.ending.get(&node).copied(), trap) {
                (Some(length), _) if is_full => {
                    self.notes.push(format!("{node} exited: its disk is full"));
                    self.effects.insert(Effect::DiskFailed);
                    self.is_down(node, length);
                }
                (_, Some(set)) if signal == Some(Signal::KILL.as_raw()) => {
                    self.notes.push(format!("{node} was killed"));
                    self.is_down(node, set.length);
                    self.sprung(set);
                }
                _ if refuses && self.hurt.contains(&node) => {
                    let message = self.local.last_words(node);
                    self.notes.push(format!("{node} refuses its damaged disk and gets an empty one: {message}"));
                    self.is_down(node, FOR_EVER);
                    self.renew(node)?;
                    self.start(node)?;
                }
                _ => {
                    let how = status.map_or_else(String::new, |status| format!(" ({status})"));
                    self.flaws.push(format!("unexpected exit of {node}{how}: {}", self.local.last_words(node)));
                    self.is_down(node, 0);
                }
            }
        }
        Ok(())
    }

    /// A node that runs again after damage to its disk is repaired until it is a full member.
    fn look_at_disks(&mut self) {
        let ready: Vec<NodeId> = self.starting.iter().copied().filter(|node| self.local.is_ready(*node)).collect();
        for node in ready {
            self.starting.remove(&node);
            if self.hurt.contains(&node) {
                let groups = self.growth.groups_of(node);
                let incarnation = self.life(node);
                let healed = disks::heal(self.client.clone(), node, groups);
                self.admissions.spawn(async move { (healed.await, incarnation) });
            }
        }
        while let Some(Ok((node, incarnation))) = self.admissions.try_join_next() {
            // If it has gone down again meanwhile, it must be repaired again.
            if self.life(node) == incarnation && self.hurt.remove(&node) {
                self.notes.push(format!("{node} has recovered its data"));
            }
        }
    }

    /// A slow node is paused most of the time.
    fn slow_down(&mut self) -> Result<(), Failure> {
        self.beat += 1;
        for (node, times) in self.slow.clone() {
            if self.paused.contains(&node) {
                continue;
            }
            match self.beat % times {
                0 => self.local.resume(node)?,
                1 => self.local.pause(node)?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Sends every node its current faults for frames.
    fn tell(&mut self) {
        for node in self.obedience.free_of_traps() {
            // Unless there is a new trap, which the node will learn of.
            if self.trap.is_none_or(|set| set.node != node) {
                self.armed.remove(&node);
            }
        }
        for node in self.running().into_iter().filter(|node| !self.starting.contains(node)).collect::<Vec<_>>() {
            let set = self.trap.filter(|set| set.node == node);
            self.armed.extend(set.map(|set| (node, set))); // It may have been killed and restarted since.
            let trap = set.map(|set| set.trap);
            self.obedience.tell(node, FaultsCall { trap, ..rules::call(&self.rules, node) });
        }
    }
}
