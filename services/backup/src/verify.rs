//! Verifies, without a cluster, that a backup is complete and that its books are correct.

use std::collections::BTreeMap;

use drachma_ledger::backup::{LatePostings, LedgerSums, Replay, Verifier};
use drachma_protocol::model::{ChangeContent, Label, LedgerDefinition, PeriodFence, Transition};
use drachma_protocol::time::Timestamp;

use crate::coverage::Coverage;
use crate::duplicates::DuplicateFinder;
use crate::ledger_settings::LedgerSettings;
use crate::scratch::ScratchFile;
use crate::{Backup, Error, KeyChoice, VerifiedReader};

#[derive(Clone, Debug)]
pub struct VerificationReport {
    /// The number of its objects, including the bootstrap object.
    pub objects: u64,
    pub transactions: u64,
    /// The number of its checks, which have all matched.
    pub checks: u64,
    /// The cut of the last one. Later changes obey all rules, but were not compared with the cluster's state.
    pub checked: Option<Timestamp>,
    /// The sums of each ledger at the end.
    pub ledgers: BTreeMap<u32, LedgerSums>,
    /// The names and scales of those that have them.
    pub definitions: BTreeMap<u32, LedgerDefinition>,
    /// The first and last cut of each period that can be restored with keys.
    pub periods: Vec<(Timestamp, Timestamp)>,
    /// The postings that have joined closed periods, unless all precede the cluster's restore. The backup can be
    /// restored all the same.
    pub late: Option<LatePostings>,
    /// The closings whose kept totals differ from the postings. A restore corrects them.
    pub wrong_closings: Vec<PeriodFence>,
    pub(crate) settings: LedgerSettings,
}

impl VerificationReport {
    /// Whether the figures of all closed periods are still those of their closings.
    pub fn are_closings_right(&self) -> bool {
        self.late.is_none() && self.wrong_closings.is_empty()
    }
}

impl Backup {
    /// The postings that have joined closed periods, unless all precede the cluster's restore. That has warned of them,
    /// and has counted them in the totals.
    pub fn own_late_postings(&self, books: &Replay) -> Option<LatePostings> {
        let restored_at = self.origin().ancestors.last().map_or(Timestamp(0), |(_, cut)| *cut);
        books.late.filter(|late| late.last_at >= restored_at)
    }

    /// Reads and replays the whole backup. Needs about 25 bytes in temporary files for each payment.
    ///
    /// # Errors
    /// The first damaged object or broken rule.
    pub async fn verify(&self) -> Result<VerificationReport, Error> {
        self.verify_covering(None).await
    }

    /// Verifies the backup, and in the same pass proves that it has every ledger row of an `old` one, which may then
    /// be deleted.
    ///
    /// # Errors
    /// Those of [`Backup::verify`]; if it cannot replace the old backup, or that is damaged.
    pub async fn verify_covering(&self, old: Option<&Backup>) -> Result<VerificationReport, Error> {
        let mut coverage = match old {
            Some(old) => Some(Coverage::begin(self, old).await?),
            None => None,
        };
        let mut reader = VerifiedReader::new(self, self.end(), ScratchFile::temporary()?).await?;
        let mut ids = DuplicateFinder::new()?;
        let mut definitions = BTreeMap::new();
        while let Some(rows) = reader.next(|_, _| {}).await? {
            if let Some(coverage) = &mut coverage {
                coverage.compare(&rows).await?;
            }
            for row in rows {
                if let Some(id) = Verifier::decided_id(&row) {
                    ids.add(id)?;
                }
                if let ChangeContent::Transition(transition) = row.what
                    && let Transition::Created((_, Some(Label::Ledger(definition)))) = *transition
                {
                    definitions.insert(definition.number, definition);
                }
            }
        }
        if let Some(coverage) = coverage {
            coverage.finish().await?;
        }
        let wrong = |cause| Error::Books { place: self.store.url.clone(), cause };
        if let Some(id) = ids.find(self).await? {
            return Err(wrong(format!("id {id} has two outcomes")));
        }
        let checks = reader.verifier().checks;
        let periods = reader.verifier().periods.clone();
        let verified = reader.finish(KeyChoice::WithoutLost).await?;
        Ok(VerificationReport {
            objects: self.last.number + 1,
            transactions: verified.transactions,
            checks,
            checked: (checks > 0).then_some(self.last.tip.checked),
            definitions,
            periods,
            late: self.own_late_postings(&verified.books),
            settings: LedgerSettings::of(&verified),
            ledgers: verified.ledgers,
            wrong_closings: verified.wrong_closings,
        })
    }
}
