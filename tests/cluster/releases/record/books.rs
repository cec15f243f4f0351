//! The recorded requests for charts, account controls, closed periods, searches and events.
//!
//! Each round has a ledger of its own, because a closing cannot be undone.

use serde_json::{Value, json};

use crate::releases::step::{RecordedStep, command};

/// The `holds` of the cluster's `[limits]`, and one more.
const TOO_MANY_HOLDS: u32 = 31;
const OCTOBER: &str = "dates=effective&since=2020-10-01T00:00:00Z&until=2020-11-01T00:00:00Z";

/// The ledger of a round.
pub(super) struct Book(pub(super) u32);

impl Book {
    fn ledger(&self) -> String {
        format!("BOOK{}", self.0)
    }

    fn resource(&self, status: i32, method: &str, rest: &str) -> RecordedStep {
        RecordedStep::new(status, format!("{method} /v1/ledgers/{}{rest}", self.ledger()))
    }

    fn commits(&self, name: &str, body: Value) -> RecordedStep {
        RecordedStep::named(201, &format!("{name}-{}", self.0), "", body)
    }

    fn fails(&self, name: &str, code: &str, body: Value) -> RecordedStep {
        RecordedStep::named(402, &format!("{name}-{}", self.0), "", body).gives(json!({"code": code}))
    }

    fn payment(&self, from: &str, to: &str, amount: &str) -> Value {
        json!({"transfers": [{"ledger": self.ledger(), "from": from, "to": to, "amount": amount}]})
    }

    fn update(&self, name: &str, mut members: Value) -> Value {
        members["ledger"] = json!(self.ledger());
        members["name"] = json!(name);
        json!({"update": [members]})
    }

    fn import(&self) -> Value {
        let mut body = self.payment("bank", "card:dana", "100");
        body["effective_at"] = json!("2020-10-15T00:00:00Z");
        body["metadata"] = json!({"branch": format!("north-{}", self.0)});
        body
    }

    /// A hold from the loan, on condition that it has no other. That needs a condition on pending debits.
    fn only_hold(&self) -> Value {
        let mut body = self.payment("loan", "bank", "7");
        body["hold"] = json!({"expires": false});
        body["conditions"] = json!([{"ledger": self.ledger(), "account": "loan", "of": "held", "at_most": "0"}]);
        body
    }

    /// Creates the ledger. Tests must not repeat these requests: they would replace what a later version has lost.
    pub(super) fn opening(&self) -> Vec<RecordedStep> {
        let account = |name, rule| self.resource(201, "PUT", &format!("/accounts/{name}")).with(json!({"rule": rule}));
        let lines = json!([
            {"label": "Cash", "type": "asset", "match": "bank"},
            {"label": "Cards", "type": "liability", "match": "card:*"},
        ]);
        vec![
            self.resource(201, "PUT", "").with(json!({"number": 100 + self.0, "scale": 0})),
            account("bank", "none"),
            account("card:dana", "no_overdraft"),
            account("card:eve", "no_overdraft"),
            account("loan", "no_credit_balance"),
            self.resource(200, "PUT", "/chart").with(json!({"lines": lines})),
            self.commits("october", self.import()),
            self.resource(200, "POST", "/close-period")
                .with(json!({"before": "2020-11-01T00:00:00Z"}))
                .gives(json!({"totals_kept": true})),
        ]
    }

    /// Each has the same status at every repetition.
    pub(super) fn writes(&self) -> Vec<RecordedStep> {
        let n = self.0;
        let terms = json!({"overdraft_limit": "50", "metadata": {"tier": "gold", "street": "Quince Lane"}});
        let mut forced = self.payment("card:eve", "bank", "9");
        forced["transfers"][0]["force"] = json!(true);
        // Both accounts are in one shard, so each hold counts in full.
        let hold = |index| {
            format!("[[operations]]\npend = {{ id = '{n}14{index:02}', debit = 9, credit = 10, amount = 1 }}\n")
        };
        vec![
            self.commits("october", self.import()),
            self.fails("late", "period_closed", self.import()),
            self.commits("limit", self.update("card:dana", terms)),
            self.commits("overdraft", self.payment("card:dana", "card:eve", "120")),
            self.commits("erase", self.update("card:dana", json!({"metadata": {"street": ""}}))),
            self.commits("freeze", self.update("card:eve", json!({"frozen": "debits"}))),
            RecordedStep::named(422, &format!("freeze-{n}"), "", self.update("card:eve", json!({"frozen": "no"}))),
            self.fails("frozen", "frozen", self.payment("card:eve", "bank", "1")),
            self.commits("forced", forced),
            self.fails("no-floor", "no_floor", self.update("bank", json!({"overdraft_limit": "1"}))),
            self.commits("only-hold", self.only_hold()),
            self.fails("second-hold", "condition", self.only_hold()),
            // A name with a leading sign is stored in another form.
            self.commits("-signed", self.payment("bank", "card:eve", "1")),
            command(1, format!("txn holds.txn --id {n}13")).with((0..TOO_MANY_HOLDS).map(hold).collect::<String>()),
            command(1, format!("txn show --id {n}13 --account 9")).gives(json!([{"code": "holds_limit"}])),
        ]
    }

    pub(super) fn reads(&self) -> Vec<RecordedStep> {
        let n = self.0;
        let ledger = self.ledger();
        let resources = [
            "/chart",
            "/closing",
            // The first one reads the kept totals.
            &format!("/report?{OCTOBER}"),
            &format!("/report?{OCTOBER}&recompute=true"),
            "/accounts?order=name",
            "/accounts/card:dana?include=metadata",
            "/accounts/card:dana/updates",
            "/accounts/card:eve/entries",
        ]
        .map(|rest| self.resource(200, "GET", rest));
        let searches = [
            format!("metadata[branch]=north-{n}"),
            format!("text=north-{n}"),
            format!("ledger={ledger}&account=card:eve&outcome=any"),
            format!("ledger={ledger}&amount=120"),
            format!("ledger={ledger}&{OCTOBER}"),
        ]
        .map(|query| RecordedStep::new(200, format!("GET /v1/transactions?{query}")));
        let events = command(0, format!("changes --named --ledger {ledger}"));
        resources.into_iter().chain(searches).chain([events]).collect()
    }

    /// The closing, the freeze, the limit and the hold still apply to new requests.
    pub(super) fn follow_ups(&self) -> Vec<RecordedStep> {
        vec![
            self.fails("still-closed", "period_closed", self.import()),
            self.fails("still-frozen", "frozen", self.payment("card:eve", "bank", "1")),
            self.fails("beyond-limit", "exceeds_credits", self.payment("card:dana", "bank", "31")),
            self.commits("to-limit", self.payment("card:dana", "bank", "30")),
            self.fails("third-hold", "condition", self.only_hold()),
        ]
    }
}
