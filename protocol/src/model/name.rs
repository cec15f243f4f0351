//! Names of transactions, accounts and ledgers, and the numbers that are derived from them.
//!
//! The derivations can never change: a retry would pay again, and a name would lead to another account. They use SHA-256,
//! because users choose the names.
//!
//! | first 32 bits of the account number | the other 96 bits |
//! |---|---|
//! | `ffffff00`: the home of a shard's names; never an account | the shard |
//! | `ffffff01`: a named account | SHA-256 of the ledger's number (4 bytes, big-endian) and the name |
//! | `ffffff02`: a ledger's definition, by name | SHA-256 of the name |
//! | `ffffff03`: a ledger's definition, by number | the number |

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use sha2::{Digest, Sha256};

use crate::ids::{AccountId, ShardId, TransferId};
use crate::wire::codec::{Decode, DecodeError, Encode, Reader, wire_struct};

use super::account::{Account, Flags, NewAccount};

/// The maximum length of the name of a transaction, account or ledger, in bytes.
pub const LONGEST_NAME: usize = 255;

/// The maximum scale of a ledger. An amount has 38 digits, and a 39th that cannot take every value.
pub const SCALE_LIMIT: u8 = 38;

/// The characters of all names, besides letters and digits.
const SIGNS: &str = "-_.:=";

const NAME_HOME: u32 = 0xffff_ff00;
const NAMED_ACCOUNT: u32 = 0xffff_ff01;
const LEDGER_BY_NAME: u32 = 0xffff_ff02;
const LEDGER_BY_NUMBER: u32 = 0xffff_ff03;

/// The first 128 bits of a SHA-256.
fn hash(hasher: Sha256) -> u128 {
    u128::from_be_bytes(hasher.finalize().as_chunks().0[0])
}

impl AccountId {
    fn with_prefix(prefix: u32, rest: u128) -> AccountId {
        AccountId(u128::from(prefix) << 96 | rest)
    }

    #[inline]
    fn prefix(self) -> u32 {
        (self.0 >> 96) as u32
    }

    /// The second reserved account of a shard, under which the outcomes of its names are recorded.
    pub fn name_home(shard: ShardId) -> AccountId {
        AccountId::with_prefix(NAME_HOME, u128::from(shard.0))
    }

    /// Whether it has the prefix of a [home of names](AccountId::name_home). No call may use such a number without the name.
    #[inline]
    pub fn is_name_home(self) -> bool {
        self.prefix() == NAME_HOME
    }

    /// Whether it has the prefix of [named accounts](AccountName::account).
    pub fn is_named(self) -> bool {
        self.prefix() == NAMED_ACCOUNT
    }

    /// Whether it has a prefix of the closed accounts that [define ledgers](LedgerDefinition::accounts).
    pub fn is_definition(self) -> bool {
        matches!(self.prefix(), LEDGER_BY_NAME | LEDGER_BY_NUMBER)
    }

    /// Whether it can only be created with its [`Label`].
    #[inline]
    pub fn needs_label(self) -> bool {
        matches!(self.prefix(), NAMED_ACCOUNT..=LEDGER_BY_NUMBER)
    }

    /// The account that holds the definition of the ledger with this number, if the ledger has one.
    pub fn of_ledger(number: u32) -> AccountId {
        AccountId::with_prefix(LEDGER_BY_NUMBER, u128::from(number))
    }
}

/// A text that is not a valid name.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("the name of {of} {problem}")]
pub struct NameError {
    of: &'static str,
    problem: String,
}

/// Checks the length and the characters of a name. `signs` are allowed besides letters and digits, but not at the start.
fn check(text: &str, of: &'static str, signs: &str) -> Result<(), NameError> {
    let is_wrong = |letter: &char| !letter.is_ascii_alphanumeric() && !signs.contains(*letter);
    let problem = if let Some(wrong) = text.chars().find(is_wrong) {
        format!("may only contain ASCII letters, digits and the signs `{signs}`, not {wrong:?}")
    } else if !(1..=LONGEST_NAME).contains(&text.len()) {
        format!("must have 1 to {LONGEST_NAME} characters, not {}", text.len())
    } else if !text.as_bytes()[0].is_ascii_alphanumeric() {
        format!("must begin with a letter or digit, not with `{}`", &text[..1])
    } else {
        return Ok(());
    };
    Err(NameError { of, problem })
}

macro_rules! names {
    ($($name:ident $expected:literal),+) => {$(
        impl $name {
            /// The name.
            pub fn as_str(&self) -> &str {
                &self.text
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.text)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&self.text, f)
            }
        }

        impl Encode for $name {
            fn encode(&self, out: &mut Vec<u8>) {
                self.as_str().encode(out);
            }

            fn encoded_len(&self) -> usize {
                self.as_str().encoded_len()
            }
        }

        impl Decode for $name {
            fn decode(reader: &mut Reader<'_>) -> Result<$name, DecodeError> {
                reader.text()?.parse().map_err(|_| DecodeError::Expected($expected))
            }
        }
    )+};
}
names!(TxnName "the name of a transaction", AccountName "the name of an account", LedgerName "the name of a ledger");

/// The name of a transaction, such as `order-4711`: 1 to 255 letters, digits and `-_.:=`, beginning with a letter or digit.
///
/// It is unique in the cluster and never expires: whatever is sent under one name, at most one transaction commits. Cheap to
/// clone.
#[derive(Clone, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct TxnName {
    text: Arc<str>,
    id: TransferId,
}

impl TxnName {
    /// The transaction's id: the first 128 bits of the name's SHA-256.
    pub fn id(&self) -> TransferId {
        self.id
    }

    /// Whether a text is such a name.
    pub(super) fn is_valid(text: &str) -> bool {
        check(text, "a transaction", SIGNS).is_ok()
    }
}

impl FromStr for TxnName {
    type Err = NameError;

    fn from_str(text: &str) -> Result<TxnName, NameError> {
        check(text, "a transaction", SIGNS)?;
        Ok(TxnName { text: text.into(), id: TransferId(hash(Sha256::new_with_prefix(text))) })
    }
}

/// The name of an account within its ledger, such as `customer:alice`: like a [`TxnName`], and it may contain `@`. Cheap to clone.
#[derive(Clone, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct AccountName {
    text: Arc<str>,
}

impl AccountName {
    /// The number of the account with this name in a ledger.
    pub fn account(&self, ledger: u32) -> AccountId {
        let hasher = Sha256::new_with_prefix(ledger.to_be_bytes()).chain_update(self.as_str());
        AccountId::with_prefix(NAMED_ACCOUNT, hash(hasher) >> 32)
    }
}

impl FromStr for AccountName {
    type Err = NameError;

    fn from_str(text: &str) -> Result<AccountName, NameError> {
        check(text, "an account", "-_.:=@")?;
        Ok(AccountName { text: text.into() })
    }
}

/// The name of a ledger, such as `EUR`: like a [`TxnName`], but not only digits, which would be its number. Cheap to clone.
#[derive(Clone, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct LedgerName {
    text: Arc<str>,
}

impl LedgerName {
    /// The account that holds the definition of the ledger with this name, if there is one.
    pub fn account(&self) -> AccountId {
        AccountId::with_prefix(LEDGER_BY_NAME, hash(Sha256::new_with_prefix(self.as_str())) >> 32)
    }
}

impl FromStr for LedgerName {
    type Err = NameError;

    fn from_str(text: &str) -> Result<LedgerName, NameError> {
        let of = "a ledger";
        check(text, of, SIGNS)?;
        if text.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(NameError { of, problem: "must not consist of digits only: that is a number".to_owned() });
        }
        Ok(LedgerName { text: text.into() })
    }
}

/// The name and scale of a ledger. A name and a number each get at most one definition, which never changes.
#[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct LedgerDefinition {
    /// The name.
    pub name: LedgerName,
    /// The number that accounts and transfers contain.
    pub number: u32,
    /// The number of digits after the decimal point, up to [`SCALE_LIMIT`].
    pub scale: u8,
}
wire_struct!(LedgerDefinition { name, number, scale });

impl LedgerDefinition {
    /// The two closed accounts that hold the definition: by name, and by number. Each depends on all of it, so a second
    /// definition of the name or the number finds an account with different content.
    pub fn accounts(&self) -> [NewAccount; 2] {
        let by_name = self.name.account();
        [by_name, AccountId::of_ledger(self.number)].map(|id| NewAccount {
            id,
            ledger: self.number,
            flags: Flags::CLOSED,
            user_data_128: by_name.0,
            user_data_32: u32::from(self.scale),
            ..NewAccount::default()
        })
    }

    /// The definition of `name` that an account holds; `None` if it holds none, or that of another name.
    pub fn in_account(name: &LedgerName, account: &Account) -> Option<LedgerDefinition> {
        let scale = u8::try_from(account.user_data_32).ok()?;
        let definition = LedgerDefinition { name: name.clone(), number: account.ledger, scale };
        definition.accounts().iter().any(|new| new.is(account)).then_some(definition)
    }
}

/// The name behind an account number. The number is derived from the label, so a label cannot be false.
#[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum Label {
    /// A named account.
    Account {
        /// Its ledger.
        ledger: u32,
        /// Its name.
        name: AccountName,
    },
    /// The two accounts that define a ledger.
    Ledger(LedgerDefinition),
}

impl Label {
    /// The name of every variant with its tag.
    pub const KINDS: &'static [(&'static str, u64)] = &[("Account", 1), ("Ledger", 2)];

    /// The ledger of its accounts.
    pub fn ledger(&self) -> u32 {
        match self {
            Label::Account { ledger, .. } | Label::Ledger(LedgerDefinition { number: ledger, .. }) => *ledger,
        }
    }

    /// The accounts that it names: one, or two for a ledger.
    pub fn accounts(&self) -> impl Iterator<Item = AccountId> + use<> {
        let accounts = match self {
            Label::Account { ledger, name } => [Some(name.account(*ledger)), None],
            Label::Ledger(definition) => definition.accounts().map(|new| Some(new.id)),
        };
        accounts.into_iter().flatten()
    }
}

impl Encode for Label {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Label::Account { ledger, name } => (1u8, (ledger, name)).encode(out),
            Label::Ledger(definition) => (2u8, definition).encode(out),
        }
    }

    fn encoded_len(&self) -> usize {
        match self {
            Label::Account { ledger, name } => (1u8, (ledger, name)).encoded_len(),
            Label::Ledger(definition) => (2u8, definition).encoded_len(),
        }
    }
}

impl Decode for Label {
    fn decode(reader: &mut Reader<'_>) -> Result<Label, DecodeError> {
        reader.array_of(2)?;
        match reader.uint()? {
            1 => Decode::decode(reader).map(|(ledger, name)| Label::Account { ledger, name }),
            2 => Decode::decode(reader).map(Label::Ledger),
            tag => Err(DecodeError::Tag(tag)),
        }
    }
}
