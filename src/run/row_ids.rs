//! Gives the transfers of a scenario their ids: those in the file, or else each one's [`row_id`].

use std::collections::HashMap;

use drachma_formats::run_file::{Action, Row, Scenario};
use drachma_protocol::ids::{AccountId, TransferId, TxnId};
use drachma_protocol::model::Transfer;

use crate::import::manifest::ManifestEntry;
use crate::import::{EqualRows, content, explicit_fingerprint, row_id};

#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum RowOperation {
    Read(AccountId),
    Transfer(Transfer),
}

#[derive(Debug)]
pub(super) struct RowIds {
    pub(super) run_id: String,
    // For each row: the number of equal rows before it.
    equal_before: Vec<u32>,
}

impl RowIds {
    /// Derives the ids of all rows.
    ///
    /// # Errors
    /// If two different transfers have the same id.
    pub(super) fn new(scenario: &Scenario, run_id: String) -> Result<RowIds, String> {
        let mut equal_before = vec![0; scenario.len()];
        let mut equal_rows = EqualRows::default();
        let mut first_rows: HashMap<TransferId, usize> = HashMap::new();
        for row in (0..scenario.len()).map(|index| scenario.row(index)) {
            let Action::Transfer(transfer) = &row.action else { continue };
            equal_before[row.index] = equal_rows.add(&content::of_transfer(transfer));
            let Some(id) = row.id() else { continue };
            let first = *first_rows.entry(id).or_insert(row.index);
            if first != row.index && scenario.row(first).action != row.action {
                let here = scenario.location(row.index);
                return Err(format!(
                    "{here}: id {id} is already used by another payment, at {}",
                    scenario.location(first)
                ));
            }
        }
        Ok(RowIds { run_id, equal_before })
    }

    /// The request of a row; nothing if it stops or starts nodes.
    pub(super) fn operation(&self, row: &Row<'_>) -> Option<RowOperation> {
        match row.action {
            Action::Balance(account) => Some(RowOperation::Read(account)),
            _ => self.transfer(row).map(RowOperation::Transfer),
        }
    }

    pub(super) fn transfer(&self, row: &Row<'_>) -> Option<Transfer> {
        let Action::Transfer(transfer) = row.action else { return None };
        let derived =
            || TransferId(row_id(&self.run_id, &content::of_transfer(&transfer), self.equal_before[row.index]));
        Some(Transfer { id: row.id().unwrap_or_else(derived), ..transfer })
    }

    /// All transfers, as the run's manifest has them.
    pub(super) fn manifest_rows(&self, scenario: &Scenario) -> Vec<(ManifestEntry, TxnId)> {
        let mut rows = Vec::new();
        for (index, line) in scenario.lines().enumerate() {
            let row = scenario.row(index);
            let Some(transfer) = self.transfer(&row) else { continue };
            let explicit_id = row.id().map(|id| id.to_string().into_boxed_str());
            let fingerprint = match &explicit_id {
                Some(explicit_id) => explicit_fingerprint(explicit_id, &content::of_transfer(&transfer)),
                None => transfer.id.0,
            };
            rows.push((ManifestEntry { fingerprint, line, is_named: false, explicit_id }, TxnId::from(&transfer)));
        }
        rows
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;

    fn parse_with_ids(files: &[&str]) -> Result<(Scenario, RowIds), String> {
        let mut scenario = Scenario::new(1, 1);
        for (number, text) in (1..).zip(files) {
            scenario.add(&format!("{number}.csv"), (*text).to_owned()).expect("readable");
        }
        let row_ids = RowIds::new(&scenario, "r".to_owned())?;
        Ok((scenario, row_ids))
    }

    /// The id of each row that writes, with the transfer.
    fn ids(files: &[&str]) -> BTreeMap<TransferId, String> {
        let (scenario, row_ids) = parse_with_ids(files).expect("fine");
        let rows = (0..scenario.len()).map(|index| scenario.row(index));
        let transfers = rows.filter_map(|row| row_ids.transfer(&row));
        transfers.map(|transfer| (transfer.id, content::of_transfer(&transfer))).collect()
    }

    fn keys(files: &[&str]) -> BTreeSet<TransferId> {
        ids(files).into_keys().collect()
    }

    const PAY: &str = "from,to,amount\n301,302,1\n303,304,1\n305,306,1\n";

    #[test]
    fn reordered_rows_keep_their_ids() {
        let pay = keys(&[PAY]);
        assert_eq!(pay.len(), 3);
        let more = keys(&["from,to,amount\n307,308,1\n301,302,1\n303,304,1\n305,306,1\n"]);
        assert!(more.is_superset(&pay) && more.len() == 4, "one put in front");
        let fewer = keys(&["from,to,amount\n305,306,1\n301,302,1\n"]);
        assert!(fewer.is_subset(&pay) && fewer.len() == 2, "one taken out, the others turned round");
        for same in [
            &["303,304,1\n", "301,302,1\n305,306,1\n"][..],
            &["305,306,1\n301,302,1\n", "303,304,1\n"],
            &["amount;to;from\n1;302;301\n\n1;304;303\n1;306;305\n"],
            &["1,\"(301, 302, 1); (303, 304, 1, all)\",\n2,\"(305,306,1)\",\n"],
            &["1,(301),\n,LF,\n,\"(303, 304, 1)\",\n,\"(301, 302, 1)\",\n,\"(305, 306, 1)\",\n"],
        ] {
            assert_eq!(keys(same), pay, "{same:?}");
        }
    }

    #[test]
    fn equal_rows_are_separate_payments() {
        let one = keys(&["1,2,3\n"]);
        let three = keys(&["1,2,3\n4,5,6\n1,2,3\n", "1,2,3\n"]);
        assert_eq!(three.len(), 4);
        assert!(three.is_superset(&one));
        assert_eq!(three, keys(&["1,2,3\n", "1,2,3\n1,2,3\n4,5,6\n"]));
    }

    #[test]
    fn every_field_of_a_payment_affects_its_id() {
        let all = "from,to,amount,ledger,code,user_data_128,user_data_64,user_data_32\n1,2,3,1,1,0,0,0\n2,1,3,1,1,0,0,0\n1,2,4,1,1,0,0,0\n1,2,3,2,1,0,0,0\n1,2,3,1,2,0,0,0\n1,2,3,1,1,1,0,0\n1,2,3,1,1,0,1,0\n1,2,3,1,1,0,0,1\n";
        let first = keys(&["1,2,3\n"]);
        let all = ids(&[all]);
        assert_eq!(all.len(), 8);
        assert!(all.contains_key(first.first().expect("one")), "the usual ledger and code need not be written");
        assert_eq!(all.values().collect::<BTreeSet<_>>().len(), 8);
        let dated = |date: &str| keys(&[&format!("from,to,amount,effective_at\n1,2,3,{date}\n")]);
        assert!(dated("") == first && dated("2020-01-01") != first);
    }

    #[test]
    fn explicit_ids_replace_derived_ones() {
        let rows = "id,from,to,amount\na1,1,2,3\na2,1,2,3\na1,1,2,3\n";
        assert_eq!(keys(&[rows]), BTreeSet::from([TransferId(0xa1), TransferId(0xa2)]));
        let error =
            parse_with_ids(&["1,2,3\n", "id,from,to,amount\na1,1,2,3\n\na1,1,2,4\n"]).expect_err("two payments");
        let id = TransferId(0xa1);
        assert_eq!(error, format!("2.csv:4:1: id {id} is already used by another payment, at 2.csv:2:1"));
    }

    #[test]
    fn derived_row_ids_are_stable_across_builds() {
        let ids: Vec<String> = ids(&["1,2,3\n1,2,3\n"]).into_keys().map(|id| id.to_string()).collect();
        assert_eq!(ids, ["2cb71a9012a0fa721701bac53e1075f2", "3597dd6123a11283fd2197f2bf3670ee"]);
    }
}
