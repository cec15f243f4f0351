//! Names of transactions, accounts and ledgers, and the numbers that are derived from them.
//!
//! The derivations can never change: a retry would pay again, and a name would lead to another account. They use
//! SHA-256, because users choose the names.
//!
//! | first 32 bits of the account number | the other 96 bits |
//! |---|---|
//! | `ffffff00`: the home of a shard's names; never an account | the shard |
//! | `ffffff01`: a named account | SHA-256 of the ledger's number (4 bytes, big-endian) and the name |
//! | `ffffff02`: a ledger's definition, by name | SHA-256 of the name |
//! | `ffffff03`: a ledger's definition, by number | the number |
//! | `ffffff04`: the home of a named account's names; never an account | those of that account |
//! | `ffffff05`: the home of a raw account's names; never an account | that account |
//!
//! A name that begins with `-` or `_` is *stored* after `0==.`, and numbers are derived from that spelling.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use sha2::{Digest, Sha256};

use crate::ids::{AccountId, ShardId, TransferId};
use crate::wire::codec::{Decode, DecodeError, Encode, Reader, wire_struct};

use super::account::{Account, Flags, NewAccount};

/// The maximum length of the name of a transaction, account or ledger, in bytes.
pub const MAX_NAME_LENGTH: usize = 255;

/// The maximum scale of a ledger. An amount has 38 digits, and a 39th that cannot take every value.
pub const SCALE_LIMIT: u8 = 38;

/// The characters of a kind of name: ASCII letters, digits, and some signs.
struct Alphabet {
    signs: &'static str,
    /// Whether each byte is allowed. With comparisons, a random key would cause many mispredicted branches.
    allows: [bool; 256],
}

impl Alphabet {
    const fn with_signs(signs: &'static str) -> Alphabet {
        let mut allows = [false; 256];
        let mut byte = 0u8;
        while byte.is_ascii() {
            allows[byte as usize] = byte.is_ascii_alphanumeric();
            byte += 1;
        }
        let mut rest = signs.as_bytes();
        while let [sign, others @ ..] = rest {
            allows[*sign as usize] = true;
            rest = others;
        }
        Alphabet { signs, allows }
    }

    /// The first character of a text that is not allowed.
    fn first_wrong(&self, text: &str) -> Option<char> {
        let start = text.bytes().position(|byte| !self.allows[usize::from(byte)])?;
        // All earlier bytes are ASCII, so a character begins here.
        text[start..].chars().next()
    }
}

static LEDGER_ALPHABET: Alphabet = Alphabet::with_signs("-_.:=");
static ACCOUNT_ALPHABET: Alphabet = Alphabet::with_signs("-_.:=@");
/// Transactions are often named by generators, so their names have the characters of base64 and of URLs, too.
static TRANSACTION_ALPHABET: Alphabet = Alphabet::with_signs("-_.:=+/~");

/// The length of a UUID with its hyphens.
const UUID_LENGTH: usize = 36;

/// Precedes a stored name that begins with `-` or `_`. No encoding of random bytes produces it.
const ESCAPE: &str = "0==.";

const TRANSACTION: &str = "a transaction";

const NAME_HOME: u32 = 0xffff_ff00;
const NAMED_ACCOUNT: u32 = 0xffff_ff01;
const LEDGER_BY_NAME: u32 = 0xffff_ff02;
const LEDGER_BY_NUMBER: u32 = 0xffff_ff03;
const HOME_AT_NAMED: u32 = 0xffff_ff04;
const HOME_AT_RAW: u32 = 0xffff_ff05;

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

    #[inline]
    fn rest(self) -> u128 {
        self.0 & ((1 << 96) - 1)
    }

    /// The second reserved account of a shard. It holds the outcomes of the shard's names that have no explicit home.
    pub fn name_home(shard: ShardId) -> AccountId {
        AccountId::with_prefix(NAME_HOME, u128::from(shard.0))
    }

    /// Whether it has a prefix of the homes of names, those of [shards](AccountId::name_home) or of
    /// [accounts](TxnName::first_at_home). No call may use such a number without the name.
    #[inline]
    pub fn is_name_home(self) -> bool {
        matches!(self.prefix(), NAME_HOME | HOME_AT_NAMED | HOME_AT_RAW)
    }

    /// The account with which this number moves: for the home of an account's names that account, otherwise itself.
    #[inline]
    pub fn anchor(self) -> AccountId {
        match self.prefix() {
            HOME_AT_NAMED => AccountId::with_prefix(NAMED_ACCOUNT, self.rest()),
            HOME_AT_RAW => AccountId(self.rest()),
            _ => self,
        }
    }

    /// The named account with these lower 96 bits.
    pub fn named(hash: [u8; 12]) -> AccountId {
        let mut bytes = [0; 16];
        bytes[4..].copy_from_slice(&hash);
        AccountId::with_prefix(NAMED_ACCOUNT, u128::from_be_bytes(bytes))
    }

    /// Whether it has the prefix of [named accounts](AccountName::account).
    pub fn is_named(self) -> bool {
        self.prefix() == NAMED_ACCOUNT
    }

    /// Whether it has a prefix of the closed accounts that [define ledgers](LedgerDefinition::accounts).
    pub fn is_definition(self) -> bool {
        matches!(self.prefix(), LEDGER_BY_NAME | LEDGER_BY_NUMBER)
    }

    /// Whether it is derived from the name of an account or a ledger, so that its existence reveals that the name is in
    /// use.
    #[inline]
    pub fn is_from_name(self) -> bool {
        matches!(self.prefix(), NAMED_ACCOUNT | LEDGER_BY_NAME)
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

/// The stored spelling of a name without a home.
fn escape(text: &str) -> Cow<'_, str> {
    if text.starts_with(['-', '_']) { [ESCAPE, text].concat().into() } else { text.into() }
}

/// The reverse of [`escape`].
pub(super) fn unescape(text: &str) -> Cow<'_, str> {
    text.strip_prefix(ESCAPE).filter(|rest| rest.starts_with(['-', '_'])).unwrap_or(text).into()
}

/// Respells the name of a transaction, and that of its home.
fn with_home(text: &str, respell: fn(&str) -> Cow<'_, str>) -> Cow<'_, str> {
    let account = text.split_once('@').and_then(|(_, home)| home.split_once(':')).map_or("", |(_, account)| account);
    match (respell(&text[..text.len() - account.len()]), respell(account)) {
        (start, end) if start.len() + end.len() == text.len() && end.len() == account.len() => text.into(),
        (start, end) => [start, end].concat().into(),
    }
}

/// Respells a name in which `@` means nothing.
fn without_home(text: &str, respell: fn(&str) -> Cow<'_, str>) -> Cow<'_, str> {
    respell(text)
}

/// The length of a stored name, for an error.
fn describe_length(stored: &str) -> String {
    let reason = if stored.contains(ESCAPE) { ": a leading `-` or `_` counts as 5" } else { "" };
    format!("{}{reason}", stored.len())
}

/// Checks the stored name of a transaction without its home.
///
/// Brackets may only enclose a UUID, as Windows writes it. Elsewhere they are the sign of a template that was not
/// filled in: under `order-{id}`, every order but the first would be a replay or a conflict.
fn check_transaction(text: &str) -> Result<(), NameError> {
    if text.contains("/.") {
        // A proxy that decodes paths would turn the cancel of `a/../b` into that of `b`.
        return Err(NameError { of: TRANSACTION, problem: "must not contain `/.`".to_owned() });
    }
    let plain = check(text, TRANSACTION, &TRANSACTION_ALPHABET);
    if plain.is_ok() || text.len() > MAX_NAME_LENGTH {
        return plain;
    }
    let mut masked = text.to_owned();
    for (start, window) in text.as_bytes().windows(UUID_LENGTH + 2).enumerate() {
        if let [b'{', uuid @ .., b'}'] | [b'(', uuid @ .., b')'] = window
            && uuid.iter().all(|byte| byte.is_ascii_hexdigit() || *byte == b'-')
        {
            masked.replace_range(start..start + window.len(), &"0".repeat(window.len()));
        }
    }
    check(&masked, TRANSACTION, &TRANSACTION_ALPHABET)
}

/// Checks the length and the characters of a stored name.
fn check(text: &str, of: &'static str, alphabet: &Alphabet) -> Result<(), NameError> {
    let problem = if let Some(wrong) = alphabet.first_wrong(text) {
        format!("may only contain ASCII letters, digits and the signs `{}`, not {wrong:?}", alphabet.signs)
    } else if !(1..=MAX_NAME_LENGTH).contains(&text.len()) {
        format!("must have 1 to {MAX_NAME_LENGTH} characters, not {}", describe_length(text))
    } else if matches!(text.as_bytes()[0], b'-' | b'_' | b'.' | b':' | b'=' | b'@') {
        format!("must not begin with `{}`", &text[..1])
    } else {
        return Ok(());
    };
    Err(NameError { of, problem })
}

macro_rules! names {
    ($($name:ident $respell:ident $expected:literal),+) => {$(
        impl $name {
            pub fn as_str(&self) -> &str {
                &self.text
            }

            /// Its spelling on the wire and on disk.
            pub(super) fn stored(&self) -> Cow<'_, str> {
                $respell(&self.text, escape)
            }
        }

        /// Also takes the stored spelling.
        impl FromStr for $name {
            type Err = NameError;

            fn from_str(text: &str) -> Result<$name, NameError> {
                $name::from_stored(&$respell(text, escape))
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
                self.stored().encode(out);
            }

            fn encoded_len(&self) -> usize {
                self.stored().encoded_len()
            }
        }

        impl Decode for $name {
            fn decode(reader: &mut Reader<'_>) -> Result<$name, DecodeError> {
                $name::from_stored(reader.text()?).map_err(|_| DecodeError::Expected($expected))
            }
        }
    )+};
}
names!(
    TxnName with_home "the name of a transaction",
    AccountName without_home "the name of an account",
    LedgerName without_home "the name of a ledger"
);

/// The name of a transaction, such as `order-4711`: 1 to 255 letters, digits and `-_.:=+/~`, not beginning with
/// `.`, `:` or `=`. A UUID in it may be in braces or parentheses. A leading `-` or `_` counts as 5 characters.
///
/// It may end with its *home*, the account with which its outcome is recorded: `order-4711@978:customer:alice` for a
/// named account of ledger 978, `order-4711@~42` for a raw account. The home is part of the name, and counts towards
/// its length.
///
/// It is unique in the cluster and never expires: whatever is sent under one name, at most one transaction commits.
/// Cheap to clone.
#[derive(Clone, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct TxnName {
    text: Arc<str>,
    id: TransferId,
    /// Zero if the name has no explicit home.
    home: AccountId,
}

impl TxnName {
    /// The transaction's id: the first 128 bits of the stored name's SHA-256.
    pub fn id(&self) -> TransferId {
        self.id
    }

    /// The name's explicit home. The account need not exist.
    pub fn home(&self) -> Option<AccountId> {
        (self.home.0 != 0).then_some(self.home)
    }

    /// The ledger of its home, if that is a named account.
    pub fn home_ledger(&self) -> Option<u32> {
        self.home()?;
        self.text.split_once('@')?.1.split_once(':')?.0.parse().ok()
    }

    /// For a name with an explicit home, the `first` account of its `TxnId`. This is a reserved number that is derived
    /// from the home: under the home account itself, a raw transfer could use up the name's id.
    pub fn first_at_home(&self) -> Option<AccountId> {
        let home = self.home()?;
        Some(AccountId::with_prefix(if home.is_named() { HOME_AT_NAMED } else { HOME_AT_RAW }, home.rest()))
    }

    /// This name with a named account as its home, which is another name.
    ///
    /// # Errors
    /// If it has a home already, or gets too long.
    pub fn at_named(&self, ledger: u32, account: &AccountName) -> Result<TxnName, NameError> {
        self.at(format_args!("{ledger}:{account}"))
    }

    /// This name with a raw account as its home, which is another name.
    ///
    /// # Errors
    /// If it has a home already or gets too long, or if the account's number is zero or not below 2^96.
    pub fn at_raw(&self, account: AccountId) -> Result<TxnName, NameError> {
        self.at(format_args!("~{}", account.0))
    }

    fn at(&self, home: fmt::Arguments<'_>) -> Result<TxnName, NameError> {
        match self.home() {
            Some(_) => Err(NameError { of: TRANSACTION, problem: "says its home already".to_owned() }),
            None => format!("{self}@{home}").parse(),
        }
    }

    /// Whether a text is such a name as it is stored, without a home.
    pub(super) fn is_valid(text: &str) -> bool {
        check_transaction(text).is_ok()
    }

    fn from_stored(text: &str) -> Result<TxnName, NameError> {
        let (local, home) = text.split_once('@').map_or((text, None), |(local, home)| (local, Some(home)));
        check_transaction(local)?;
        let home = home.map_or(Ok(AccountId(0)), parse_home)?;
        if text.len() > MAX_NAME_LENGTH {
            let problem =
                format!("must have at most {MAX_NAME_LENGTH} characters with its home, not {}", describe_length(text));
            return Err(NameError { of: TRANSACTION, problem });
        }
        let id = TransferId(hash(Sha256::new_with_prefix(text)));
        Ok(TxnName { text: with_home(text, unescape).into(), id, home })
    }
}

/// The account that follows the `@` in the name of a transaction.
fn parse_home(text: &str) -> Result<AccountId, NameError> {
    let wrong = |problem: &str| NameError { of: TRANSACTION, problem: problem.to_owned() };
    if let Some(digits) = text.strip_prefix('~') {
        let number = canonical::<u128>(digits).filter(|number| (1..1 << 96).contains(number));
        let problem = "must have a number from 1 to 2^96 - 1 after `@~`, without leading zeros";
        return number.map(AccountId).ok_or_else(|| wrong(problem));
    }
    let named = text.split_once(':').and_then(|(ledger, name)| Some((canonical::<u32>(ledger)?, name)));
    let problem = "must not contain `@`, unless it has an account after `@`, in the form `LEDGER_NUMBER:ACCOUNT`";
    let (ledger, name) = named.ok_or_else(|| wrong(problem))?;
    check(name, "the account after `@`", &ACCOUNT_ALPHABET)?;
    Ok(named_account(ledger, name))
}

/// A decimal number in its only spelling. With a second one, two names would look like one, and both would pay.
fn canonical<T: FromStr>(digits: &str) -> Option<T> {
    let is_canonical = digits.bytes().all(|byte| byte.is_ascii_digit()) && (digits == "0" || !digits.starts_with('0'));
    digits.parse().ok().filter(|_| is_canonical)
}

fn named_account(ledger: u32, name: &str) -> AccountId {
    let hasher = Sha256::new_with_prefix(ledger.to_be_bytes()).chain_update(name);
    AccountId::with_prefix(NAMED_ACCOUNT, hash(hasher) >> 32)
}

/// The account that a text in the note of a payment stands for: `~42`, or a name. It takes any text, so that its
/// results stay the same when more names become valid.
pub(super) fn account_in_note(ledger: u32, text: &str) -> AccountId {
    text.strip_prefix('~').and_then(canonical).map_or_else(|| named_account(ledger, &escape(text)), AccountId)
}

/// The name of an account within its ledger, such as `customer:alice`: 1 to 255 letters, digits and `-_.:=@`,
/// beginning with a letter, a digit, `-` or `_`. Cheap to clone.
#[derive(Clone, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct AccountName {
    text: Arc<str>,
}

impl AccountName {
    /// The number of the account with this name in a ledger.
    pub fn account(&self, ledger: u32) -> AccountId {
        named_account(ledger, &self.stored())
    }

    fn from_stored(text: &str) -> Result<AccountName, NameError> {
        check(text, "an account", &ACCOUNT_ALPHABET)?;
        Ok(AccountName { text: unescape(text).into() })
    }
}

/// The name of a ledger, such as `EUR`: like an [`AccountName`] without `@`, but not only digits, which would be its
/// number. Cheap to clone.
#[derive(Clone, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct LedgerName {
    text: Arc<str>,
}

impl LedgerName {
    /// The account that holds the definition of the ledger with this name, if there is one.
    pub fn account(&self) -> AccountId {
        AccountId::with_prefix(LEDGER_BY_NAME, hash(Sha256::new_with_prefix(self.stored().as_bytes())) >> 32)
    }

    fn from_stored(text: &str) -> Result<LedgerName, NameError> {
        let of = "a ledger";
        check(text, of, &LEDGER_ALPHABET)?;
        if text.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(NameError { of, problem: "must not consist of digits only: that is a number".to_owned() });
        }
        Ok(LedgerName { text: unescape(text).into() })
    }
}

/// The name and scale of a ledger. A name and a number each get at most one definition, which never changes.
#[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct LedgerDefinition {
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
        definition.accounts().iter().any(|new| new.matches(account)).then_some(definition)
    }
}

/// The name behind an account number. The number is derived from the label, so a label cannot be false.
#[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum Label {
    Account {
        ledger: u32,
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

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> TxnName {
        text.parse().unwrap()
    }

    #[test]
    fn a_name_says_its_home() {
        let order = name("order-4711");
        let alice = "customer:alice@example.org".parse::<AccountName>().unwrap();
        assert_eq!(order.home(), None);

        let named = order.at_named(978, &alice).unwrap();
        assert_eq!(named, name("order-4711@978:customer:alice@example.org"));
        assert_eq!(named.home(), Some(alice.account(978)));

        let raw = order.at_raw(AccountId(42)).unwrap();
        assert_eq!((raw.as_str(), raw.home()), ("order-4711@~42", Some(AccountId(42))));
        assert_eq!([&order, &named, &raw].map(TxnName::home_ledger), [None, Some(978), None]);
        for name in [&named, &raw] {
            let first = name.first_at_home().unwrap();
            assert!(first.is_name_home() && !first.needs_label() && Some(first.anchor()) == name.home());
        }
        assert!(order.id() != named.id() && order.id() != raw.id() && named.id() != raw.id());
    }

    #[test]
    fn a_leading_sign_is_stored_as_every_release_reads_it() {
        use crate::wire::codec::{from_slice, to_vec};
        for (shown, stored) in [
            ("-Zq", "0==.-Zq"),
            ("_", "0==._"),
            ("a@978:-b", "a@978:0==.-b"),
            ("--a@978:_b@1:-c", "0==.--a@978:0==._b@1:-c"),
            ("-a@~7", "0==.-a@~7"),
            ("0==.a", "0==.a"),
            ("0==.0==.-a", "0==.0==.-a"),
        ] {
            let name = name(shown);
            assert_eq!((name.as_str(), to_vec(&name)), (shown, to_vec(&stored)));
            assert_eq!(name.id(), TransferId(hash(Sha256::new_with_prefix(stored))));
            assert_eq!((from_slice(&to_vec(&stored)), stored.parse()), (Ok(name.clone()), Ok(name)));
            assert_eq!(from_slice::<TxnName>(&to_vec(&shown)).is_ok(), shown == stored, "one encoding");
        }
        let account = "-b@1:-c".parse::<AccountName>().unwrap();
        assert_eq!((account.as_str(), account.account(978)), ("-b@1:-c", named_account(978, "0==.-b@1:-c")));
        assert_eq!(name("a").at_named(978, &account).unwrap().home(), Some(account.account(978)));
        assert_eq!(to_vec(&"_1".parse::<LedgerName>().unwrap()), to_vec(&"0==._1"));

        assert!("-".repeat(251).parse::<TxnName>().is_ok());
        assert!("-".repeat(252).parse::<TxnName>().unwrap_err().to_string().ends_with("counts as 5"));
    }

    #[test]
    fn generated_keys_are_names_and_are_stored_as_they_are() {
        use crate::wire::codec::{from_slice, to_vec};
        let uuid = "8E03978e-40d5-43e8-bc93-6894a57f9324";
        let mut keys = vec![format!("{{{uuid}}}"), format!("({uuid})"), format!("urn:uuid:{uuid}"), "f".repeat(128)];
        let alphabet = || ('0'..='9').chain('a'..='z').chain('A'..='Z').chain(['+', '/', '~']);
        keys.extend(alphabet().flat_map(|first| alphabet().map(move |second| format!("{first}{second}-_=="))));
        for key in keys {
            for text in [format!("shop:{key}"), format!("{key}@978:alice"), key] {
                let name = name(&text);
                assert_eq!(name.as_str(), text);
                assert_eq!(name.id(), TransferId(hash(Sha256::new_with_prefix(&text))));
                assert_eq!(from_slice(&to_vec(&text)), Ok(name));
            }
        }
        assert!("a/../b".parse::<TxnName>().is_err() && "/./b".parse::<TxnName>().is_err());
        assert!("a/b".parse::<AccountName>().is_err() && "a+b".parse::<LedgerName>().is_err());
    }

    #[test]
    fn an_alphabet_has_exactly_ascii_letters_digits_and_its_signs() {
        for alphabet in [&LEDGER_ALPHABET, &ACCOUNT_ALPHABET, &TRANSACTION_ALPHABET] {
            for letter in ('\0'..='\u{800}').chain([char::MAX]) {
                let is_wrong = !letter.is_ascii_alphanumeric() && !alphabet.signs.contains(letter);
                assert_eq!(alphabet.first_wrong(&format!("a{letter}b")), is_wrong.then_some(letter));
            }
        }
    }

    #[test]
    fn a_template_that_was_not_filled_in_is_no_name() {
        let unpaired = "{8e03978e-40d5-43e8-bc93-6894a57f9324)";
        let foreign = "é{8e03978e-40d5-43e8-bc93-6894a57f9324}";
        for text in ["order-{id}", "order-{}", "{{guid}}", "$ORDER", "uuid()", "order-%s", "<id>", unpaired, foreign] {
            assert!(text.parse::<TxnName>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_name_has_one_home() {
        assert!(name("a@978:alice").at_raw(AccountId(1)).is_err());
        assert!(name("a@978:alice").at_named(978, &"bob".parse().unwrap()).is_err());
    }

    #[test]
    fn a_home_has_one_spelling() {
        let wrong =
            "a@ @~1 a@~ a@~0 a@~01 a@~+1 a@~1x a@42 a@EUR:b a@0978:b a@+978:b a@4294967296:b a@978: a@:b a@978:~1";
        for text in wrong.split(' ') {
            assert!(text.parse::<TxnName>().is_err(), "{text}");
        }
        assert!(name("a").at_raw(AccountId((1 << 96) - 1)).is_ok());
        assert!(name("a").at_raw(AccountId(1 << 96)).is_err());
    }

    #[test]
    fn the_home_counts_towards_the_length() {
        let long = name(&"a".repeat(MAX_NAME_LENGTH - 3));
        assert!(long.at_raw(AccountId(9)).is_ok());
        assert!(long.at_raw(AccountId(10)).is_err());
    }
}
