//! The filter of a list of transactions: what callers ask for, what nodes search by, and the check of their hits.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::AccountId;
use drachma_protocol::model::{RecordFilter, RecordIndexKeys, Tag, TxnName};
use drachma_protocol::time::{Date, DateBasis};
use drachma_protocol::wire::codec::{to_vec, wire_struct};
use unicode_normalization::UnicodeNormalization;

use crate::amount::Amount;
use crate::error::{Code, Error};
use crate::note::hash128;
use crate::plan::check_reference;
use crate::request::{AccountRef, LEGS_LIMIT, LedgerRef, METADATA_ENTRIES_LIMIT, METADATA_LIMIT};
use crate::stored::VerifiedRecord;
use crate::view::{Ledger, Ledgers, Line};

/// Maximum number of pairs of metadata in a filter.
pub const METADATA_FILTERS_LIMIT: usize = 8;

const _: () = assert!(
    3 * LEGS_LIMIT <= RecordIndexKeys::STEPS_LIMIT && METADATA_ENTRIES_LIMIT <= RecordIndexKeys::METADATA_LIMIT,
    "nodes must tag the largest payment"
);

/// Which transactions a list has, by their outcome.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Outcomes {
    /// Only those that have committed.
    #[default]
    Committed,
    /// Rejections, and cancelled names.
    Rejected,
    /// Those that have committed, and those that were rejected.
    Any,
}

/// Selects named transactions. One must match all parts that are given.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct TransactionFilter {
    /// Only transactions that touch this ledger.
    pub ledger: Option<LedgerRef>,
    /// An account of `ledger` that it creates, or that is on either side of one of its transfers. The account need not
    /// exist.
    pub account: Option<AccountRef>,
    /// Its outcome; committed by default.
    pub outcome: Option<Outcomes>,
    /// One of its texts as a whole, whatever the case of its letters: its name or that of the payment that it
    /// captures, releases or reverses, each with or without its home; its reference; or a value of its metadata.
    pub text: Option<String>,
    /// Only transactions with exactly this reference.
    pub reference: Option<String>,
    /// Up to [`METADATA_FILTERS_LIMIT`] exact pairs of its metadata.
    pub metadata: BTreeMap<String, String>,
    /// The start of the period, inclusive.
    pub since: Option<Date>,
    /// The end of the period, exclusive.
    pub until: Option<Date>,
    /// Whether the period is one of effective dates. The order stays that of the decisions.
    pub effective: bool,
    /// With `max_amount`: one of its transfers in `ledger` has an amount within both, inclusive. Like the amounts in
    /// the list, they have the ledger's scale, also if it is given by its number.
    pub min_amount: Option<Amount>,
    /// See `min_amount`.
    pub max_amount: Option<Amount>,
}

/// A filter in the form that cursors store. Texts are hashed, so that any filter fits into a cursor.
#[derive(Eq, PartialEq)]
pub(crate) struct Criteria {
    filter: RecordFilter,
    account: Option<AccountId>,
    texts: Vec<u128>,
}
wire_struct!(Criteria { filter, account, texts });

/// A text in lower case, with its accents as separate characters. Letters that have a case must keep their [`Tag`] in
/// this form, or nodes would not find them.
pub(crate) fn caseless(text: &str) -> String {
    let mut lower = String::with_capacity(text.len());
    for letter in text.nfd() {
        match letter {
            // The capitals of these letters do not lead back to them.
            'ß' | 'ς' | 'ı' | 'և' | '\u{b5}' | 'ﬀ'..='ﬄ' => {
                lower.extend(letter.to_uppercase().flat_map(char::to_lowercase));
            }
            'ẞ' => lower.push_str("ss"),
            // Unicode 18 gave these phonetic letters capitals, but tags never change, and tell the two apart.
            '\u{1df00}'..='\u{1dfff}' => lower.push(letter),
            _ => lower.extend(letter.to_lowercase()),
        }
    }
    lower.replace("i\u{307}", "i")
}

fn hash_of_text(text: &str) -> u128 {
    hash128(&to_vec(&(0u8, caseless(text))))
}

fn hash_of_reference(reference: &str) -> u128 {
    hash128(&to_vec(&(1u8, reference)))
}

fn hash_of_pair((key, value): (&String, &String)) -> u128 {
    hash128(&to_vec(&(2u8, key, value)))
}

fn invalid(detail: impl Into<String>) -> Error {
    Error::refused(Code::Invalid, detail)
}

impl TransactionFilter {
    fn check(&self) -> Result<(), Error> {
        self.reference.as_deref().map_or(Ok(()), check_reference)?;
        let has_amount = self.min_amount.or(self.max_amount).is_some();
        Err(if self.text.as_ref().is_some_and(|text| !(1..=METADATA_LIMIT).contains(&text.len())) {
            invalid(format!("a text to search by has 1 to {METADATA_LIMIT} bytes")).at("text")
        } else if self.metadata.len() > METADATA_FILTERS_LIMIT {
            invalid(format!("a filter has at most {METADATA_FILTERS_LIMIT} pairs of metadata")).at("metadata")
        } else if self.ledger.is_none() && (self.account.is_some() || has_amount) {
            invalid("a filter by account or amount needs a ledger").at("ledger")
        } else if self.since.zip(self.until).is_some_and(|(since, until)| since > until) {
            invalid("the period ends before it begins").at("until")
        } else {
            return Ok(());
        })
    }

    /// The least and the greatest amount, in smallest units.
    fn amounts(&self, ledger: Option<&Ledger>) -> Result<Option<(u128, u128)>, Error> {
        let scale = ledger.map_or(0, |ledger| ledger.scale);
        let units = |amount: Amount| {
            if amount.is_negative() {
                Err(format!("{amount} is negative, but the amounts of transfers never are"))
            } else {
                amount.units(scale)
            }
        };
        let [min, max] = [self.min_amount, self.max_amount]
            .map(|amount| amount.map(units).transpose().map_err(|detail| Error::refused(Code::InvalidAmount, detail)));
        match (min?, max?) {
            (None, None) => Ok(None),
            (Some(min), Some(max)) if min > max => {
                Err(invalid("the minimum amount is above the maximum").at("min_amount"))
            }
            (min, max) => Ok(Some((min.unwrap_or(0), max.unwrap_or(u128::MAX)))),
        }
    }
}

impl Criteria {
    /// Checks a filter. `ledger` is its ledger.
    pub(crate) fn new(request: &TransactionFilter, ledger: Option<&Ledger>) -> Result<Criteria, Error> {
        request.check()?;
        let account = request.account.as_ref().zip(ledger).map(|(account, ledger)| account.id(ledger.number));
        let text = request.text.as_deref();
        let reference = request.reference.as_deref();
        let texts = reference.into_iter().chain(text).chain(request.metadata.values().map(String::as_str));
        let filter = RecordFilter {
            ledger: ledger.map(|ledger| ledger.number),
            tags: texts.map(Tag::of_text).chain(account.map(Tag::of_account)).collect(),
            is_committed: match request.outcome.unwrap_or_default() {
                Outcomes::Committed => Some(true),
                Outcomes::Rejected => Some(false),
                Outcomes::Any => None,
            },
            since: request.since,
            until: request.until,
            dated: if request.effective { DateBasis::Effective } else { DateBasis::Posted },
            amounts: request.amounts(ledger)?,
        };
        let texts = text.map(hash_of_text).into_iter().chain(reference.map(hash_of_reference));
        Ok(Criteria { filter, account, texts: texts.chain(request.metadata.iter().map(hash_of_pair)).collect() })
    }

    /// Whether nodes accept it. One from a cursor may be forged.
    pub(crate) fn is_valid(&self) -> bool {
        self.filter.tags.len() <= RecordFilter::TAGS_LIMIT
    }

    /// What nodes search by.
    pub(crate) fn filter(&self) -> &RecordFilter {
        &self.filter
    }

    /// Whether a candidate really matches. Nodes search by hashes, which may collide, and by notes, which may be
    /// forged.
    pub(crate) fn confirm(&self, stored: &VerifiedRecord) -> bool {
        let has_account = |account: AccountId| {
            let mut subjects =
                stored.record.operations.iter().flat_map(|(_, operation)| operation.subjects()).flatten();
            let mut steps = stored.note.iter().flat_map(|note| &note.steps);
            subjects.any(|subject| subject.account() == Some(account))
                || steps.any(|step| [step.from.id, step.to.id].contains(&account))
        };
        let has_amount = |line: &Line| self.filter.has_amount(line.ledger.number, line.amount.digits());
        let has_texts = || {
            let own = hashes(stored);
            self.texts.iter().all(|text| own.contains(text))
        };
        self.filter.selects(&stored.record)
            && self.account.is_none_or(has_account)
            && (self.filter.amounts.is_none() || stored.lines(&Ledgers::default()).iter().any(has_amount))
            && (self.texts.is_empty() || has_texts())
    }
}

/// The hashes of all texts by which a record can be found.
fn hashes(VerifiedRecord { record, note }: &VerifiedRecord) -> BTreeSet<u128> {
    let of_name = |name: &TxnName| {
        let whole = name.as_str();
        [whole, whole.split_once('@').map_or(whole, |(local, _)| local)].map(hash_of_text)
    };
    let mut all = BTreeSet::from(of_name(&record.name));
    let Some(note) = note else { return all };
    all.extend(note.kind.earlier().into_iter().flat_map(of_name));
    all.extend(note.reference.iter().flat_map(|text| [hash_of_text(text), hash_of_reference(text)]));
    all.extend(note.metadata.iter().flat_map(|pair @ (_, value)| [hash_of_text(value), hash_of_pair(pair)]));
    all
}
