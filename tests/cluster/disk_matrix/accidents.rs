//! What other programs do to the disk of a running node. The scrubber has its usual period, so it finds nothing first.

use std::process::Command;

use drachma_protocol::ids::NodeId;

use super::faults::Accident;
use super::{Checked, NODES, Trial, TrialOutcome, directory, run};
use crate::balance::has_line;
use crate::disks::{fill, move_to_small_disk};

impl Trial<'_> {
    /// Lets an accident happen to some nodes, and returns once it is over.
    pub(super) fn inject_accident(&mut self, accident: Accident, nodes: &[NodeId]) -> Checked {
        let script = match accident {
            Accident::Fill => return self.fill_disks(nodes),
            Accident::Delete(names) => format!("rm -r $node/{names}"),
            Accident::Empty(names) => format!("truncate -s 0 $node/{names}"),
            Accident::Overwrite(name) => format!("cp -rT $older/{name} $node/{name}"),
            Accident::Replace(name) => format!("rm -r $node/{name} && cp -a $older/{name} $node/{name}"),
        };
        for node in nodes {
            // A node that repairs in between would make the script fail.
            let script = format!("kill -STOP {0}; trap 'kill -CONT {0}' EXIT; {script}", self.cluster.pid(*node));
            let older = self.base.scratch.0.join(format!("data/{node}"));
            let paths = [("node", directory(&self.cluster, *node)), ("older", older)];
            run(Command::new("bash").args(["-c", &script]).envs(paths));
        }
        self.eventually(|trial| {
            match nodes.iter().find(|node| !trial.cluster.log(**node).contains("another program")) {
                Some(node) => Err((TrialOutcome::Unnoticed, format!("{node} says nothing"))),
                None => Ok(()),
            }
        })?;
        // The snapshots link the same files, so nothing needs a repair.
        if matches!(accident, Accident::Delete("history")) {
            return Ok(());
        }
        // A node updates its problems once a second. Until then it would pass for repaired.
        self.eventually(|trial| {
            let (Ok(health) | Err(health)) = trial.command("cluster health");
            let is_reported = |node: &NodeId| has_line(&health, &["disk_damaged", &node.to_string()]);
            if nodes.iter().all(is_reported) { Ok(()) } else { Err((TrialOutcome::Unnoticed, health)) }
        })
    }

    fn fill_disks(&mut self, nodes: &[NodeId]) -> Checked {
        self.cluster.local.stop(&NODES).unwrap();
        self.mounted.extend(nodes.iter().map(|node| move_to_small_disk(&self.cluster, *node, 96).unwrap()));
        self.start(&NODES)?;
        self.eventually(|trial| {
            trial.command("leader move g1 n1").map_err(|output| (TrialOutcome::NeedsOperator, output))
        })?;
        for has_restarted in [false, true] {
            for node in nodes {
                fill(&directory(&self.cluster, *node), 0);
            }
            self.cluster
                .await_output("cluster health", |output| output.matches("may refuse writes").count() >= nodes.len());
            if nodes.len() == 1 {
                self.books.pay(100)?;
            } else {
                self.books.check_refusal()?;
            }
            self.command(&format!("backup full-{has_restarted} --create"))
                .map_err(|output| (TrialOutcome::GroupDown, output))?;
            self.check_processes()?;
            if !has_restarted {
                self.cluster.local.kill_all(nodes).unwrap();
                self.start(nodes)?;
            }
        }
        for node in nodes {
            std::fs::remove_file(directory(&self.cluster, *node).join("filler")).unwrap();
        }
        Ok(())
    }
}
