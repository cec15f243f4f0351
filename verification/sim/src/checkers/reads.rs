//! A linearizable read of an account returns a state that the account had, which includes everything acknowledged
//! before the read began, and nothing requested after its end. Consecutive reads never go back. A read of several
//! accounts must satisfy this for each of them.

use std::collections::BTreeMap;

use drachma_protocol::ids::AccountId;

use super::serializable::{Observation, observations};
use super::versions::Versions;
use super::{Checker, FinalState, Verdict};

/// Checks that reads of accounts are linearizable.
pub struct Reads;

impl Checker for Reads {
    fn name(&self) -> &'static str {
        "reads"
    }

    fn at_end(&mut self, end: &FinalState<'_>) -> Verdict {
        let all = end.versions();
        let observations = observations(end.history);
        let mut by_account: BTreeMap<AccountId, Vec<(&Observation, usize)>> = BTreeMap::new();
        for read in &observations {
            for (account, found) in &read.seen {
                let genesis = (1..=u128::from(end.shape.accounts)).contains(&account.0);
                let (Some(found), Some(versions)) = (found, all.get(account)) else {
                    if genesis {
                        return Err(format!("{} did not find account {account}", read.name));
                    }
                    continue; // The account may have been created later, or never.
                };
                let Some(version) = versions.version_of(found) else {
                    return Err(format!("{} saw a state that account {account} never had: {found:?}", read.name));
                };
                check_real_time(read, *account, versions, version)?;
                by_account.entry(*account).or_default().push((read, version));
            }
        }
        by_account.into_values().try_for_each(check_monotonic)
    }
}

fn check_real_time(read: &Observation, account: AccountId, versions: &Versions, version: usize) -> Verdict {
    let begin = read.invoked;
    let end = read.completed;
    if version < versions.min_version(begin) {
        let missed = versions.changes[version..].iter().find(|step| step.committed.is_some_and(|at| at < begin));
        return Err(format!("{} of account {account} missed what was answered before it began: {missed:?}", read.name));
    }
    if version > versions.max_version(end) {
        let seen = versions.changes[..version].iter().find(|step| step.invoked > end);
        return Err(format!("{} of account {account} saw what was asked for after its end: {seen:?}", read.name));
    }
    Ok(())
}

/// Checks that each read sees at least as much as any read that had ended when it began.
fn check_monotonic(mut reads: Vec<(&Observation, usize)>) -> Verdict {
    let mut ended = reads.clone();
    reads.sort_by_key(|(read, _)| read.invoked);
    ended.sort_by_key(|(read, _)| read.completed);
    let mut ended = ended.into_iter().peekable();
    let mut newest: Option<(&Observation, usize)> = None;
    for (read, version) in reads {
        while let Some((before, seen)) = ended.next_if(|(before, _)| before.completed < read.invoked) {
            if newest.is_none_or(|(_, most)| seen > most) {
                newest = Some((before, seen));
            }
        }
        if let Some((before, _)) = newest.filter(|(_, most)| version < *most) {
            return Err(format!("reads went back: {}, then {}", before.name, read.name));
        }
    }
    Ok(())
}
