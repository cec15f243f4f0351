//! The recorded requests for time zones, chargebacks and closing entries. Most are commands, whose options and JSON
//! members are promised too.
//!
//! Each round has a ledger of its own, because a closing cannot be undone.

use serde_json::json;

use crate::releases::step::{RecordedStep, command};

/// The books of a shop for 2020, in the ledger of a round.
pub(super) struct Year(pub(super) u32);

impl Year {
    /// `#` stands for the round.
    fn command(&self, status: i32, line: &str) -> RecordedStep {
        command(status, line.replace('#', &self.0.to_string()))
    }

    fn resource(&self, status: i32, method: &str, rest: &str) -> RecordedStep {
        RecordedStep::new(status, format!("{method} /v1/ledgers/YEAR{}{rest}", self.0))
    }

    /// Creates the ledger, books the year and closes it. Tests repeat only the [writes](Self::writes).
    pub(super) fn opening(&self) -> Vec<RecordedStep> {
        let ledger = json!({"number": 200 + self.0, "scale": 0, "time_zone": "America/Chicago"});
        let lines = json!([
            {"label": "Cash", "type": "asset", "match": "bank"},
            {"label": "Sales", "type": "income", "match": "sales"},
            {"label": "Retained earnings", "type": "equity", "match": "retained"},
        ]);
        let before = vec![
            self.resource(201, "PUT", "").with(ledger),
            self.resource(200, "PUT", "/chart").with(json!({"lines": lines, "closing_code": 99})),
            self.command(0, "account create bank --ledger YEAR# --rule none"),
            self.command(0, "account create sales retained --ledger YEAR#"),
        ];
        let after = vec![
            self.resource(200, "POST", "/close-period").with(json!({"before": "2021-01-01"})),
            // From now on, only the closing has the closing code.
            self.resource(200, "PUT", "/chart").with(json!({"lines": lines})),
        ];
        [before, self.writes(), after].concat()
    }

    /// Each has the same status at every repetition.
    pub(super) fn writes(&self) -> Vec<RecordedStep> {
        vec![
            self.command(0, "pay bank sales 60 --ledger YEAR# --name auth-# --hold forever --metadata cart=7"),
            self.command(0, "txn capture auth-# 50 --name sale-# --effective-at 2020-12-30"),
            self.command(0, "pay sales retained 50 --ledger YEAR# --name end-# --code 99 --effective-at 2020-12-31"),
            self.command(0, "txn reverse sale-# 20 --force --name dispute-#"),
            self.command(6, "txn reverse sale-# 20 --name dispute-#"),
            self.command(0, "pay retained bank --sweep --ledger YEAR# --name dividend-#"),
            self.command(0, "txn cancel never-#"),
        ]
    }

    pub(super) fn reads(&self) -> Vec<RecordedStep> {
        vec![
            self.resource(200, "GET", ""),
            self.resource(200, "GET", "/updates"),
            self.resource(200, "GET", "/report?since=2020-01-01&until=2021-01-01"),
            self.resource(200, "GET", "/report?until=2021-01-01&by=code"),
            self.command(0, "txn show sale-#"),
            self.command(0, "account show sales --ledger YEAR#"),
            self.command(0, "account statement sales --ledger YEAR# --dates effective"),
        ]
    }

    /// The chargeback still counts as a refund.
    pub(super) fn follow_ups(&self) -> Vec<RecordedStep> {
        vec![
            self.command(1, "txn reverse sale-# 31 --force --name excess-dispute-#"),
            self.command(0, "txn reverse sale-# --full --force --name last-dispute-#"),
            self.command(0, "balance sales --ledger YEAR#").gives(json!([{"balance": "-50"}])),
        ]
    }
}
