//! `drachma txn capture`, `txn release` and `txn reverse`: transactions that follow an earlier one.

use clap::Args;
use drachma_client::books::{self, Amount, Amounts, Payment, TxnName};
use drachma_formats::literals::name_argument;

use crate::cli::action::Action;
use crate::cli::exit::Failure;
use crate::cli::payment::RecordArgs;

/// `drachma txn capture` and `drachma txn reverse`.
#[derive(Args, Debug)]
pub(crate) struct AmountsArgs {
    /// The name of the earlier transaction
    #[arg(value_parser = name_argument, allow_hyphen_values = true)]
    earlier: TxnName,
    /// One decimal amount for each of its transfers
    #[arg(value_name = "AMOUNT")]
    amounts: Vec<Amount>,
    /// Instead of amounts, take everything that is left
    #[arg(long)]
    full: bool,
    /// Post it even if a payer lacks the money or is frozen, as for a chargeback; needs the permission force
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    record: RecordArgs,
}

impl AmountsArgs {
    pub(super) fn capture(self) -> Result<Action, Failure> {
        self.action(|of, amounts| books::Action::Capture { of, amounts })
    }

    pub(super) fn reverse(self) -> Result<Action, Failure> {
        self.action(|of, amounts| books::Action::Reverse { of, amounts })
    }

    fn action(self, follow: fn(TxnName, Amounts) -> books::Action) -> Result<Action, Failure> {
        // A script whose variable is empty must not take everything.
        if self.full != self.amounts.is_empty() {
            return Err(Failure::usage("give either one amount for each transfer, or --full for everything"));
        }
        let amounts = if self.full { Amounts::Full } else { Amounts::Each(self.amounts) };
        self.record.action(Payment { action: follow(self.earlier, amounts), force: self.force, ..Payment::default() })
    }
}

/// `drachma txn release`.
#[derive(Args, Debug)]
pub(crate) struct ReleaseArgs {
    /// The name of the hold
    #[arg(value_parser = name_argument, allow_hyphen_values = true)]
    hold: TxnName,
    #[command(flatten)]
    record: RecordArgs,
}

impl ReleaseArgs {
    pub(super) fn action(self) -> Result<Action, Failure> {
        self.record.action(Payment { action: books::Action::Release { of: self.hold }, ..Payment::default() })
    }
}
