//! Creates, reads, closes and opens accounts, and reads snapshots.

use std::time::Duration;

use drachma_protocol::ids::AccountId;
use drachma_protocol::model::{
    self, Balance, BalanceCondition, BalancesAt, Condition, Key, Operation, Reason, Reply, SCAN_LIMIT, Scan,
    Transaction,
};
use drachma_protocol::time::{Date, DateBasis};
use drachma_protocol::wire::codec::Nothing;
use futures_util::{FutureExt, TryFutureExt};

use super::lists::list_error;
use super::{
    Account, AccountRef, Books, CallDeadline, Code, Create, CreateOutcome, Error, Ledger, LedgerRef, Metadata,
    PAGE_LIMIT, Read, ReadValue,
};
use crate::batch::join_all;
use crate::{Status, new_id};

fn no_such_account(ledger: &Ledger, account: &AccountRef) -> Error {
    Error::refused(Code::NoSuchAccount, format!("ledger {ledger} has no account {account}"))
}

/// The account with its name, if it belongs to this ledger. A raw id may belong to another ledger, or to a ledger's
/// definition.
pub(super) fn in_ledger(ledger: &Ledger, name: &AccountRef, raw: Option<model::Account>) -> Option<Account> {
    let raw = raw.filter(|raw| raw.ledger == ledger.number && !raw.id.is_definition())?;
    Some(Account::of(ledger.clone(), name.clone(), raw))
}

impl Books {
    /// Creates an account. Needs a manager. Repeating it is harmless.
    ///
    /// # Errors
    /// [`Code::ExistsDifferent`] if it exists with another rule, code or `history`; [`Code::AccountsLimit`].
    pub async fn create(&self, create: &Create, deadline: Option<Duration>) -> Result<CreateOutcome<Account>, Error> {
        let until = self.until(deadline);
        let ledger = self.resolve(&create.ledger, until).await?;
        let new = create.in_ledger(ledger.number);
        let name = &create.account;
        let different = || {
            let detail = format!("{name} exists with another ledger, rule, code or history; these never change");
            Error::refused(Code::ExistsDifferent, detail)
        };
        if let Some(known) = self.client.read_account(new.id, until.left()).await.account? {
            let value =
                in_ledger(&ledger, name, Some(known).filter(|known| new.matches(known))).ok_or_else(different)?;
            return Ok(CreateOutcome { value, is_new: false });
        }
        let labels: Vec<_> = name.label(ledger.number).into_iter().collect();
        let transaction =
            Transaction { labels, ..Transaction::new(new_id(), Vec::new(), vec![Operation::Create(new)]) };
        if transaction.validation_error().is_some() {
            return Err(Error::of_creation(Status::Rejected(Reason::NoSuchAccount)));
        }
        match self.transact(&transaction, until).await? {
            Status::Committed => {
                Ok(CreateOutcome { value: self.read_existing(&ledger, name, until).await?, is_new: true })
            }
            Status::Rejected(Reason::ExistsDifferent) => Err(different()),
            status => Err(Error::of_creation(status)),
        }
    }

    /// Reads an account, linearizably.
    ///
    /// # Errors
    /// [`Code::NoSuchAccount`], also for a raw number of another ledger.
    pub async fn account(
        &self,
        ledger: &LedgerRef,
        account: &AccountRef,
        deadline: Option<Duration>,
    ) -> Result<Account, Error> {
        self.find_account(ledger, account, self.until(deadline)).await
    }

    pub(super) async fn find_account(
        &self,
        ledger: &LedgerRef,
        account: &AccountRef,
        until: CallDeadline,
    ) -> Result<Account, Error> {
        self.read_existing(&self.resolve(ledger, until).await?, account, until).await
    }

    /// Runs a read of an account's history concurrently with the check that the ledger has this account.
    pub(super) async fn with_account<T>(
        &self,
        ledger: &Ledger,
        name: &AccountRef,
        until: CallDeadline,
        read: impl Future<Output = Result<T, Error>>,
    ) -> Result<(Account, T), Error> {
        // The account's error takes precedence.
        let (account, found) = tokio::try_join!(self.read_existing(ledger, name, until), read.map(Ok))?;
        Ok((account, found?))
    }

    async fn read_existing(&self, ledger: &Ledger, name: &AccountRef, until: CallDeadline) -> Result<Account, Error> {
        let raw = self.client.read_account(name.id(ledger.number), until.left()).await.account?;
        in_ledger(ledger, name, raw).ok_or_else(|| no_such_account(ledger, name))
    }

    /// An account with the amounts of everything that was posted, or is effective, before a date. Its flags and
    /// controls are the current ones.
    ///
    /// # Errors
    /// As [`Books::account`].
    pub async fn account_at(
        &self,
        ledger: &LedgerRef,
        account: &AccountRef,
        at: Date,
        dates: DateBasis,
        deadline: Option<Duration>,
    ) -> Result<Account, Error> {
        let until = self.until(deadline);
        let ledger = self.resolve(ledger, until).await?;
        let totals = self.client.balance_at(account.id(ledger.number), Some(at), dates, until.left());
        let (Account { name, raw, .. }, totals) =
            self.with_account(&ledger, account, until, totals.map_err(list_error)).await?;
        let BalancesAt { debits_pending, debits_posted, credits_pending, credits_posted, .. } = totals;
        let raw = model::Account { debits_pending, debits_posted, credits_pending, credits_posted, ..raw };
        Ok(Account::of(ledger, name, raw))
    }

    /// The metadata of an account: up to [`SCAN_LIMIT`] pairs. An [`AccountUpdate`](super::AccountUpdate) sets it.
    ///
    /// # Errors
    /// As [`Books::account`].
    pub async fn metadata(
        &self,
        ledger: &LedgerRef,
        account: &AccountRef,
        deadline: Option<Duration>,
    ) -> Result<Metadata, Error> {
        let until = self.until(deadline);
        let raw = self.find_account(ledger, account, until).await?.raw;
        let from = Key::of_account(raw.ledger, raw.id, "").expect("two numbers fit a key");
        let start = from.as_bytes().len();
        let scan = Operation::Scan(Scan { from, to: None, limit: SCAN_LIMIT });
        let replies = self.client.query(&[scan], until.left()).await?;
        let [Reply::Rows(found)] = &replies[..] else { return Err(Status::Unknown.into()) };
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let pairs = found
            .rows
            .iter()
            .map(|(key, entry)| (text(key.as_bytes().get(start..).unwrap_or_default()), text(entry.value.as_bytes())));
        Ok(Metadata { pairs: pairs.collect(), is_truncated: found.next.is_some() })
    }

    /// Closes an account, so that it accepts no transfers, or opens it again. Needs a manager.
    ///
    /// # Errors
    /// [`Code::NotEmpty`] unless its balance is zero, and it has no holds in either direction.
    pub async fn set_closed(
        &self,
        ledger: &LedgerRef,
        account: &AccountRef,
        closed: bool,
        deadline: Option<Duration>,
    ) -> Result<Account, Error> {
        let until = self.until(deadline);
        let before = self.find_account(ledger, account, until).await?;
        if before.is_closed() == closed {
            return Ok(before);
        }
        let id = before.raw.id;
        let zero = BalanceCondition { account: id, balance: Balance::default() };
        let (conditions, operation) = if closed {
            (vec![Condition::AtLeast(zero), Condition::AtMost(zero), Condition::NoHolds(id)], Operation::Close(id))
        } else {
            (Vec::new(), Operation::Open(id))
        };
        match self.transact(&Transaction::new(new_id(), conditions, vec![operation]), until).await? {
            Status::Committed => self.read_existing(&before.ledger, account, until).await,
            Status::Rejected(Reason::Condition) => {
                let detail = format!("{account} has a balance or holds; end its holds and pay out its balance first");
                Err(Error::refused(Code::NotEmpty, detail))
            }
            status => Err(status.into()),
        }
    }

    /// The names of accounts, in order. An account without a name keeps its number.
    ///
    /// # Errors
    /// [`Code::Denied`] if the user may not read one of them.
    pub async fn names(&self, accounts: &[AccountId], deadline: Option<Duration>) -> Result<Vec<AccountRef>, Error> {
        let mut named: Vec<AccountId> = accounts.iter().copied().filter(|id| id.is_named()).collect();
        named.sort_unstable();
        named.dedup();
        let labels = self.client.labels(&named, deadline).await?;
        let name =
            |id: &AccountId| AccountRef::of(*id, named.binary_search(id).ok().and_then(|at| labels[at].as_ref()));
        Ok(accounts.iter().map(name).collect())
    }

    /// Reads up to [`PAGE_LIMIT`] accounts, keys and ranges of keys as one consistent snapshot. Returns one result for
    /// each.
    ///
    /// # Errors
    /// [`Code::Invalid`] for a malformed scan, or if the results exceed 2 MiB. Fields are `/0`, `/1` and so on.
    pub async fn read(&self, reads: &[Read], deadline: Option<Duration>) -> Result<Vec<ReadValue>, Error> {
        if reads.len() > PAGE_LIMIT as usize {
            return Err(Error::refused(Code::Invalid, format!("a snapshot has at most {PAGE_LIMIT} reads")));
        }
        let until = self.until(deadline);
        let mut operations = Vec::new();
        let mut ledgers = Vec::new();
        for (index, read) in reads.iter().enumerate() {
            let at = |error: Error| error.at(format_args!("/{index}"));
            operations.push(match read {
                Read::Account(ledger, account) => {
                    let ledger = self.resolve(ledger, until).await.map_err(at)?;
                    let id = account.id(ledger.number);
                    ledgers.push((ledger, account));
                    Operation::Read(id)
                }
                Read::Key(key) => Operation::Get(key.clone()),
                Read::Scan(scan)
                    if scan.limit > SCAN_LIMIT || scan.to.as_ref().is_some_and(|to| to.part() != scan.from.part()) =>
                {
                    let detail =
                        format!("a scan reads at most {SCAN_LIMIT} keys with the same text before the first `/`");
                    return Err(at(Error::refused(Code::Invalid, detail)));
                }
                Read::Scan(scan) => Operation::Scan(scan.clone()),
            });
        }
        let mut ledgers = ledgers.into_iter();
        let mut account = |raw| {
            ReadValue::Account(ledgers.next().and_then(|(ledger, name)| in_ledger(&ledger, name, raw)).map(Box::new))
        };
        let replies = self.snapshot(&operations, until).await?;
        let found = replies.into_iter().map(|reply| match reply {
            Reply::Value(entry) => ReadValue::Value(entry),
            Reply::Rows(rows) => ReadValue::Rows(rows),
            Reply::Account(raw) => account(Some(raw)),
            _ => account(None),
        });
        Ok(found.collect())
    }

    /// As [`Client::query`](crate::Client::query), but a missing account never fails it.
    async fn snapshot(&self, reads: &[Operation], until: CallDeadline) -> Result<Vec<Reply>, Error> {
        let mut missing = Vec::new();
        loop {
            let is_asked = |read: &&Operation| !matches!(read, Operation::Read(id) if missing.contains(id));
            let asked: Vec<Operation> = reads.iter().filter(is_asked).cloned().collect();
            let replies = match self.client.query(&asked, until.left()).await {
                Ok(replies) => replies,
                // The query fell back to reading under locks, which fails if any account is missing.
                Err(Status::Rejected(Reason::NoSuchAccount)) => {
                    let accounts =
                        reads.iter().filter_map(|read| if let Operation::Read(id) = read { Some(*id) } else { None });
                    missing = self.find_missing(accounts.collect(), until).await?;
                    continue;
                }
                Err(Status::Rejected(_)) => {
                    return Err(Error::refused(Code::Invalid, "the results exceed 2 MiB; read less at once"));
                }
                Err(status) => return Err(status.into()),
            };
            // Accounts are never deleted, so one that is still missing was missing in the snapshot.
            let still_missing = self.find_missing(missing.clone(), until).await?;
            if still_missing.len() == missing.len() {
                let mut replies = replies.into_iter();
                let reply = |read| is_asked(&read).then(|| replies.next()).flatten().unwrap_or(Reply::Done(Nothing {}));
                return Ok(reads.iter().map(reply).collect());
            }
            missing = still_missing;
        }
    }

    async fn find_missing(&self, accounts: Vec<AccountId>, until: CallDeadline) -> Result<Vec<AccountId>, Error> {
        let found = self.read_accounts(&accounts, until).await?;
        Ok(accounts.into_iter().zip(found).filter(|(_, found)| found.is_none()).map(|(id, _)| id).collect())
    }

    /// Reads accounts concurrently, but not as one snapshot.
    pub(super) async fn read_accounts(
        &self,
        accounts: &[AccountId],
        until: CallDeadline,
    ) -> Result<Vec<Option<model::Account>>, Error> {
        let reads: Vec<_> = accounts.iter().map(|id| self.client.read_account(*id, until.left())).collect();
        join_all(reads).await.into_iter().map(|answer| Ok(answer.account?)).collect()
    }
}
