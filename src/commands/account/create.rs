//! `drachma account create`.

use clap::Args;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use drachma_client::Status;
use drachma_client::books::{Code, Create, LedgerName, Rule};
use drachma_formats::literals::read;
use drachma_http::json::responses::Account;
use drachma_protocol::model::{CreateResult, NewAccount, Operation};
use drachma_protocol::placement::layout::Layout;
use drachma_protocol::placement::map::ShardMap;
use serde::Serialize;
use serde_json::json;

use crate::cli::accounts::{NUMBERED_LEDGER, account_name, account_number, ledger_name};
use crate::cli::action::{Action, Requires};
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::tables::{self, Column, Created};
use crate::cli::{Context, output, rights};

const RULES: [(Rule, &str); 4] = [
    (Rule::NoOverdraft, "No debit takes the balance below zero, unless it is forced or within an overdraft limit"),
    (Rule::NeverPositive, "The balance never rises above zero"),
    (Rule::AlwaysZero, "Money can only pass through, within one transaction"),
    (Rule::None, "No limit"),
];

const EXISTS_DIFFERENT_HINT: &str =
    "hint: an account's rule, code and history never change; create another account for the new ones";

/// `drachma account create`.
#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    /// The new accounts
    #[arg(required = true, value_name = "ACCOUNT")]
    accounts: Vec<String>,
    /// Their ledger (currency), such as EUR. Without it, they are numbered accounts for `drachma transfer`
    #[arg(long, value_parser = ledger_name)]
    ledger: Option<LedgerName>,
    /// Your own account type; cannot be changed later
    #[arg(long, default_value_t = 1, value_parser = read::<u16>)]
    code: u16,
    /// The limit on the balance; cannot be changed later
    #[arg(long, default_value = Rule::NoOverdraft.name(), value_parser = rule_parser())]
    rule: Rule,
    /// Store no past balances, which saves space but slows statements of old periods; cannot be changed later
    #[arg(long, requires = "ledger")]
    no_history: bool,
}

fn rule_parser() -> impl TypedValueParser<Value = Rule> {
    let words = RULES.map(|(rule, help)| PossibleValue::new(rule.name()).help(help));
    PossibleValuesParser::new(words)
        .try_map(|word| RULES.iter().map(|(rule, _)| *rule).find(|rule| rule.name() == word).ok_or("unknown rule"))
}

impl CreateArgs {
    pub(super) fn action(self) -> Result<Action, Failure> {
        let CreateArgs { accounts: words, ledger, code, rule, no_history } = self;
        if let Some(ledger) = ledger {
            let mut accounts = Vec::new();
            for word in &words {
                let account = account_name(word).map_err(Failure::usage)?;
                accounts.push(Create { ledger: ledger.clone().into(), account, rule, code, history: !no_history });
            }
            return Ok(Action::connected(Requires::Nothing, async move |context, _| {
                create_named(context, &accounts).await
            }));
        }
        let mut accounts = Vec::new();
        for word in &words {
            let id = account_number(word).map_err(Failure::usage)?;
            accounts.push(NewAccount {
                id,
                ledger: NUMBERED_LEDGER,
                code,
                flags: rule.flags(),
                ..NewAccount::default()
            });
        }
        Ok(Action::connected(Requires::Nothing, async move |context, _| create_numbered(context, &accounts).await))
    }
}

#[derive(Serialize)]
#[serde(untagged)]
enum Creation {
    Done(Box<Created<Account>>),
    Refused { name: String, result: &'static str },
}

/// Creates accounts one after the other, and stops at an error that the next ones would have, too.
async fn create_named(context: &Context, accounts: &[Create]) -> Outcome {
    let mut rows = Vec::new();
    let mut outcome = Ok(Exit::Done);
    for create in accounts {
        match context.books.create(create, Some(context.timeout)).await {
            Ok(made) => rows.push(Creation::Done(Box::new(Created::new(made.is_new, made.value.into())))),
            Err(error) if error.code() == Some(Code::ExistsDifferent) => {
                rows.push(Creation::Refused { name: create.account.to_string(), result: Code::ExistsDifferent.name() });
                outcome = Ok(Exit::Failed);
            }
            Err(error) => {
                outcome = Err(error.into());
                break;
            }
        }
    }
    let exists_different = rows.iter().any(|row| matches!(row, Creation::Refused { .. }));
    if !rows.is_empty() {
        tables::print_outcome(
            context.format,
            &[Column::text("account", "/name"), Column::text("result", "/result")],
            rows,
        )?;
    }
    if exists_different {
        output::remark(EXISTS_DIFFERENT_HINT);
    }
    outcome
}

/// Exit status 1 if an account exists with different content or is outside all ranges, 3 if a response is missing.
async fn create_numbered(context: &Context, accounts: &[NewAccount]) -> Outcome {
    let results = context.client.create_accounts(accounts, Some(context.timeout)).await;
    if let Some(denied) = results.iter().position(|result| *result == Err(Status::Denied)) {
        rights::explain(context, Status::Denied, &[Operation::Create(accounts[denied])]).await;
    }
    let mut rows = Vec::new();
    let mut worst = Exit::Done;
    for (account, result) in accounts.iter().zip(&results) {
        let (word, exit) = match result {
            Ok(CreateResult::Created) => ("created", Exit::Done),
            Ok(CreateResult::Exists) => ("exists", Exit::Done),
            Ok(CreateResult::ExistsDifferent) => ("exists_different", Exit::Failed),
            Ok(CreateResult::Limit) => ("accounts_limit", Exit::Failed),
            Ok(CreateResult::Moved) => ("outside_all_ranges", Exit::Failed),
            Ok(CreateResult::Denied) | Err(Status::Denied) => ("denied", Exit::Failed),
            Err(status) => (status.name(), Exit::Unavailable),
        };
        if worst.status() < exit.status() {
            worst = exit;
        }
        rows.push(json!({"number": account.id.to_string(), "result": word}));
    }
    tables::print_outcome(
        context.format,
        &[Column::number("account", "/number"), Column::text("result", "/result")],
        rows,
    )?;
    if results.contains(&Ok(CreateResult::ExistsDifferent)) {
        output::remark(EXISTS_DIFFERENT_HINT);
    }
    for (account, _) in accounts.iter().zip(results).filter(|(_, result)| *result == Ok(CreateResult::Moved)) {
        let ranges = ranges(&context.client.map().map);
        output::remark(format!(
            "{} is outside the configured ranges ({ranges}); see [placement] in the configuration",
            account.id
        ));
    }
    Ok(worst)
}

/// The accounts that a cluster can have, such as `1-9000`; adjacent ranges are joined.
fn ranges(map: &ShardMap) -> String {
    let Layout::Range(ranges) = &map.layout else { return "all".to_owned() };
    let mut ranges: Vec<(u128, u128)> = ranges.iter().map(|range| (range.first.0, range.last.0)).collect();
    ranges.sort_unstable();
    ranges.dedup_by(|(next_first, next_last), (_, last)| {
        let is_adjacent = last.checked_add(1) == Some(*next_first);
        if is_adjacent {
            *last = *next_last;
        }
        is_adjacent
    });
    ranges.iter().map(|(first, last)| format!("{first}-{last}")).collect::<Vec<_>>().join(", ")
}
