//! `drachma pay`: a payment with names and decimal amounts.

use clap::Args;
use drachma_client::books::{AccountRef, Amount, Check, Hold, LedgerName, Leg, Payment, Quantity};
use drachma_formats::literals::read;
use drachma_formats::{bytes, units};
use drachma_protocol::model::KeyCondition;

use crate::cli::accounts::ledger_name;
use crate::cli::action::Action;
use crate::cli::exit::Failure;
use crate::cli::payment::RecordArgs;

/// `drachma pay`.
#[derive(Args, Debug)]
pub(crate) struct PayArgs {
    /// Account to debit; or several, such as promo,cash, each of which gives what it has in turn
    #[arg(value_parser = parse_sources)]
    from: Sources,
    /// Account to credit
    to: AccountRef,
    /// Decimal amount, such as 20.00
    #[arg(required_unless_present_any = ["up_to", "sweep"], value_parser = parse_amount)]
    amount: Option<Amount>,
    /// The ledger (currency) of the accounts, such as EUR
    #[arg(long, value_parser = ledger_name)]
    ledger: LedgerName,
    #[command(flatten)]
    record: RecordArgs,
    /// Instead of an amount, pay what is available, but at most this
    #[arg(long, value_name = "AMOUNT", conflicts_with_all = ["amount", "sweep"], value_parser = parse_amount)]
    up_to: Option<Amount>,
    /// Instead of an amount, pay everything that is available
    #[arg(long, conflicts_with = "amount")]
    sweep: bool,
    /// Only reserve the amount, for a time such as 7d; `txn capture` pays it, and `txn release` frees it
    #[arg(long, value_name = "DURATION|forever", value_parser = parse_hold)]
    hold: Option<Hold>,
    /// Pay even if the debit account lacks the money or is frozen; needs the permission force
    #[arg(long, conflicts_with = "hold")]
    force: bool,
    /// Only if this key has this value, such as a lock that you hold; may be repeated
    #[arg(long = "if", num_args = 2, value_names = ["KEY", "VALUE"], allow_negative_numbers = true)]
    expected: Vec<String>,
    /// Your own transfer type, such as 10 for top-ups
    #[arg(long, default_value_t = 1, value_parser = read::<u16>)]
    code: u16,
}

#[derive(Clone, Debug)]
struct Sources {
    first: AccountRef,
    fallbacks: Vec<AccountRef>,
}

impl PayArgs {
    pub(crate) fn action(self) -> Result<Action, Failure> {
        let amount = match (self.amount, self.up_to, self.sweep) {
            (Some(amount), None, false) => Quantity::Exactly(amount),
            (None, Some(limit), false) => Quantity::UpTo(limit),
            (None, None, true) => Quantity::Sweep,
            _ => return Err(Failure::usage("a payment has one of an amount, --up-to and --sweep")),
        };
        let mut conditions = Vec::new();
        for [key, value] in self.expected.as_chunks().0 {
            let key = bytes::key(key).map_err(Failure::usage)?;
            let value = bytes::value_of(value.as_str()).map_err(Failure::usage)?;
            conditions.push(Check::Is(KeyCondition { key, value: Some(value) }));
        }
        let PayArgs { from: Sources { first, fallbacks }, to, ledger, record, hold, force, code, .. } = self;
        let transfer = Leg { ledger: ledger.into(), from: first, fallbacks, to, amount, code, force };
        record.action(Payment { transfers: vec![transfer], hold, conditions, ..Payment::default() })
    }
}

/// No account's name contains a comma.
fn parse_sources(word: &str) -> Result<Sources, String> {
    let mut accounts = word.split(',').map(str::parse);
    let first = accounts.next().expect("even an empty text has one part")?;
    Ok(Sources { first, fallbacks: accounts.collect::<Result<_, _>>()? })
}

fn parse_amount(word: &str) -> Result<Amount, String> {
    if word == "all" {
        return Err("to pay everything that is available, write --sweep instead of an amount".to_owned());
    }
    word.parse()
}

fn parse_hold(word: &str) -> Result<Hold, &'static str> {
    if word == "forever" {
        return Ok(Hold::Forever);
    }
    let duration = units::parse(word).ok().filter(|duration| !duration.is_zero() && duration.subsec_nanos() == 0);
    let seconds = duration.and_then(|duration| u32::try_from(duration.as_secs()).ok());
    seconds.map(Hold::Seconds).ok_or("expected `forever`, or 1 to 2^32-1 whole seconds, such as 30s or 7d")
}
