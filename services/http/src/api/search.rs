//! Lists of transactions.

use std::collections::BTreeMap;

use drachma_client::books::{CursorKind, DateBasis, Error, Outcomes, TransactionFilter, Transactions};
use serde::Deserialize;

use super::accounts::Dates;
use crate::call::{CallWithRawParams, HandlerResult};
use crate::json::responses::TransactionPage;
use crate::json::text::{AccountName, Amount, Cursor, DateOrTime, LedgerId, Limit, Reference, paging};
use crate::problem::Problem;
use crate::strict;

/// The outcomes to list; `committed` by default. `rejected` includes cancelled names.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub(crate) enum OutcomeFilter {
    Committed,
    Rejected,
    Any,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
pub(crate) struct Search {
    /// The exact reference.
    reference: Option<Reference>,
    cursor: Option<Cursor>,
    limit: Option<Limit>,
    /// One of its ledgers.
    ledger: Option<LedgerId>,
    /// An account of `ledger` that it creates, or that is on either side of one of its transfers.
    account: Option<AccountName>,
    outcome: Option<OutcomeFilter>,
    /// One of its texts as a whole, whatever the case of its letters: its name or that of the payment that it
    /// captures, releases or reverses, each with or without the part from `@` on; its reference; or a value of its
    /// metadata.
    text: Option<String>,
    /// The start of the period, inclusive. A plain date needs `ledger` if the user's ledgers have different time zones.
    since: Option<DateOrTime>,
    /// The end of the period, exclusive.
    until: Option<DateOrTime>,
    dates: Option<Dates>,
    /// The amount of one of its transfers in `ledger`.
    amount: Option<Amount>,
    /// The least such amount.
    min_amount: Option<Amount>,
    /// The greatest such amount.
    max_amount: Option<Amount>,
}

/// List transactions
///
/// Lists the named transactions that match all filters, newest first. The first page has everything that was
/// acknowledged before the request. The work for a page is limited, so it may be short or empty: `searched_to` says how
/// far the search has got.
///
/// With `reference` as its only filter, it lists the committed transactions that have posted or reserved money with
/// that reference, in no particular order, and at most 128 in a page. Add `outcome` to get the ordinary list.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/transactions", tag = "transactions",
    params(Search, (
        "metadata" = Option<Vec<String>>, Query, style = Form, explode,
        description = "Up to 8 exact pairs of its metadata, each as `KEY=VALUE`. The parameter `metadata[KEY]=VALUE` \
                       means the same, and also allows a key with `=`."
    )),
    responses((status = 200, description = "A page.", body = TransactionPage)),
))]
pub(crate) async fn search_transactions(CallWithRawParams(mut call, mut pairs): CallWithRawParams) -> HandlerResult {
    let metadata = take_metadata(&mut pairs)?;
    let has_filter = !metadata.is_empty()
        || pairs.iter().any(|(name, _)| !matches!(name.as_str(), "reference" | "cursor" | "limit"));
    let mut search: Search = strict::parameters(pairs)?;
    let paging = paging(search.cursor.take(), search.limit.take());
    let period = [search.since.take(), search.until.take()].map(|date| date.map(|date| date.0));
    let mut filter = search.filter(metadata)?;
    call.reserve_records(paging.limit)?;
    let books = call.books().await?;
    let calendar = books.calendar_for(filter.ledger.as_ref(), &period, Some(call.time_left())).await?;
    let time_zone = calendar.as_ref().map(ToString::to_string);
    let calendar = calendar.unwrap_or_default();
    [filter.since, filter.until] = period.map(|date| date.map(|date| calendar.resolve(date)));
    let deadline = Some(call.time_left());
    // A reference alone searches only for transactions that have moved money, because callers treat a hit as proof of
    // payment. The general list also has others, such as payments of zero.
    let is_by_reference =
        paging.cursor.as_ref().map_or(filter.reference.is_some(), |cursor| cursor.has_kind(CursorKind::Search));
    let found = if is_by_reference && !has_filter {
        Transactions { page: books.search(filter.reference.as_deref(), &paging, deadline).await?, searched_to: None }
    } else {
        books.transactions(&filter, &paging, deadline).await.map_err(in_parameter)?
    };
    let mut page = TransactionPage::from(found);
    if period != [None, None] {
        page.dates = Some(if filter.effective { DateBasis::Effective } else { DateBasis::Posted }.name());
        page.time_zone = time_zone;
    }
    call.ok(&page)
}

/// The parts of a filter have the names of their parameters.
fn in_parameter(mut error: Error) -> Problem {
    let name = if let Error::Refused(refusal) = &mut error { refusal.field.take() } else { None };
    match name {
        Some(name) => Problem::from(error).in_parameter(&name),
        None => error.into(),
    }
}

/// Removes the parameters `metadata[KEY]=VALUE` and `metadata=KEY=VALUE`. Generated clients cannot send the first form.
fn take_metadata(pairs: &mut Vec<(String, String)>) -> Result<BTreeMap<String, String>, Problem> {
    let mut metadata = BTreeMap::<String, String>::new();
    for (name, value) in std::mem::take(pairs) {
        let invalid = |cause: &str| Err(Problem::invalid("metadata", cause));
        let pair = match name.strip_prefix("metadata[").and_then(|rest| rest.strip_suffix(']')) {
            Some(key) => Some((key, value.as_str())),
            None if name == "metadata" => value.split_once('='),
            None => {
                pairs.push((name, value));
                continue;
            }
        };
        let Some((key, value)) = pair else {
            return invalid("write each pair as `metadata[KEY]=VALUE` or `metadata=KEY=VALUE`");
        };
        if metadata.insert(key.to_owned(), value.to_owned()).is_some() {
            return invalid("a key of the metadata is given twice");
        }
    }
    Ok(metadata)
}

impl Search {
    /// The filter without its period, which may need a time zone.
    fn filter(self, metadata: BTreeMap<String, String>) -> Result<TransactionFilter, Problem> {
        let [amount, min, max] =
            [self.amount, self.min_amount, self.max_amount].map(|bound| bound.map(|amount| amount.0));
        if amount.is_some() && min.or(max).is_some() {
            let cause = "give either `amount`, or `min_amount` and `max_amount`";
            return Err(Problem::invalid("amount", cause));
        }
        Ok(TransactionFilter {
            ledger: self.ledger.map(|ledger| ledger.0),
            account: self.account.map(|account| account.0),
            outcome: self.outcome.map(|outcome| match outcome {
                OutcomeFilter::Committed => Outcomes::Committed,
                OutcomeFilter::Rejected => Outcomes::Rejected,
                OutcomeFilter::Any => Outcomes::Any,
            }),
            text: self.text,
            reference: self.reference.map(|reference| reference.0),
            metadata,
            since: None,
            until: None,
            effective: self.dates == Some(Dates::Effective),
            min_amount: amount.or(min),
            max_amount: amount.or(max),
        })
    }
}
