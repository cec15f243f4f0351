//! The option that chooses between the two dates of a transfer.

use clap::{Args, ValueEnum};
use drachma_protocol::time::DateBasis;

#[derive(Clone, Copy, Debug, ValueEnum)]
enum DatesValue {
    /// Its effective date, or without one the date of its posting
    Effective,
    /// The date of its posting
    Posted,
}

/// `--dates`.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct DatesArg {
    /// Which date of a transfer counts [default: effective in reports and trial balances, otherwise posted]
    #[arg(long, value_enum)]
    dates: Option<DatesValue>,
}

impl DatesArg {
    pub(crate) fn given(self) -> Option<DateBasis> {
        self.dates.map(|dates| match dates {
            DatesValue::Effective => DateBasis::Effective,
            DatesValue::Posted => DateBasis::Posted,
        })
    }

    pub(crate) fn is_effective(self) -> bool {
        self.given() == Some(DateBasis::Effective)
    }
}
