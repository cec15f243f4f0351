package drachma

import (
	"context"
	"net/url"
)

const accountPath = "/ledgers/%s/accounts/%s"

// DefineLedger defines a ledger for good. Repeating it with the same content is harmless. Only Scale is needed.
func (c *Client) DefineLedger(ctx context.Context, ledger string, definition LedgerRequest) (*Ledger, error) {
	return fetch[Ledger](ctx, c, request{method: "PUT", path: path("/ledgers/%s", ledger), body: definition, writes: true})
}

// Ledger returns a ledger's definition.
func (c *Client) Ledger(ctx context.Context, ledger string) (*Ledger, error) {
	return fetch[Ledger](ctx, c, request{method: "GET", path: path("/ledgers/%s", ledger)})
}

// Ledgers lists the ledgers that the user may read.
func (c *Client) Ledgers() List[Ledger, LedgerPage] {
	split := func(page *LedgerPage) ([]Ledger, string) { return page.Data, page.Next }
	return List[Ledger, LedgerPage]{c, path("/ledgers"), nil, split}
}

// TrialBalance returns a ledger's debits, credits and balance by account code, at one moment. It reads every account.
func (c *Client) TrialBalance(ctx context.Context, ledger string) (*TrialBalance, error) {
	return fetch[TrialBalance](ctx, c, request{method: "GET", path: path("/ledgers/%s/trial-balance", ledger)})
}

// CreateAccount creates an account, by default without overdraft. Repeating it with the same content is harmless.
func (c *Client) CreateAccount(ctx context.Context, ledger, name string, account AccountRequest) (*Account, error) {
	return fetch[Account](ctx, c, request{method: "PUT", path: path(accountPath, ledger, name), body: account, writes: true})
}

// Account returns an account with its amounts, its freeze and its overdraft limit.
func (c *Client) Account(ctx context.Context, ledger, name string) (*Account, error) {
	return fetch[Account](ctx, c, request{method: "GET", path: path(accountPath, ledger, name)})
}

// AccountWithMetadata returns an account as [Client.Account] does, and its Metadata.
func (c *Client) AccountWithMetadata(ctx context.Context, ledger, name string) (*Account, error) {
	query := with(nil, "include", "metadata")
	return fetch[Account](ctx, c, request{method: "GET", path: path(accountPath, ledger, name), query: query})
}

// AccountAt returns an account with only the balance of everything posted before at.
func (c *Client) AccountAt(ctx context.Context, ledger, name string, at DateOrTime) (*Account, error) {
	query := with(nil, "at", at)
	return fetch[Account](ctx, c, request{method: "GET", path: path(accountPath, ledger, name), query: query})
}

// AccountEffectiveAt is like [Client.AccountAt], but counts a transfer at its EffectiveAt if it has one.
func (c *Client) AccountEffectiveAt(ctx context.Context, ledger, name string, at DateOrTime) (*Account, error) {
	query := url.Values{"at": {at}, "dates": {"effective"}}
	return fetch[Account](ctx, c, request{method: "GET", path: path(accountPath, ledger, name), query: query})
}

// CloseAccount closes an account, so that it accepts no transfers. It must have a balance of zero and no holds.
func (c *Client) CloseAccount(ctx context.Context, ledger, name string) (*Account, error) {
	return c.changeAccount(ctx, ledger, name, AccountChange{Closed: true})
}

// OpenAccount opens a closed account again.
func (c *Client) OpenAccount(ctx context.Context, ledger, name string) (*Account, error) {
	return c.changeAccount(ctx, ledger, name, AccountChange{Closed: false})
}

func (c *Client) changeAccount(ctx context.Context, ledger, name string, change AccountChange) (*Account, error) {
	return fetch[Account](ctx, c, request{method: "PATCH", path: path(accountPath, ledger, name), body: change, writes: true})
}

// Accounts lists a ledger's accounts, in no particular order.
func (c *Client) Accounts(ledger string) List[Account, AccountPage] {
	split := func(page *AccountPage) ([]Account, string) { return page.Data, page.Next }
	return List[Account, AccountPage]{c, path("/ledgers/%s/accounts", ledger), nil, split}
}

// AccountsWithCode lists a ledger's accounts that have one code, in no particular order.
func (c *Client) AccountsWithCode(ledger string, code int) List[Account, AccountPage] {
	list := c.Accounts(ledger)
	list.query = withCode(nil, &code)
	return list
}

// AccountFilter selects accounts. Its zero value selects all.
type AccountFilter struct {
	// Match is a pattern for the name with at most one *, such as "customer:*".
	Match string
	// Code selects the accounts with this code.
	Code *int
}

// AccountsByName lists a ledger's accounts that have a name, sorted by it.
func (c *Client) AccountsByName(ledger string, filter AccountFilter) List[Account, AccountPage] {
	list := c.Accounts(ledger)
	list.query = withCode(with(url.Values{"order": {"name"}}, "match", filter.Match), filter.Code)
	return list
}

// Period selects the entries of a statement, or the updates of an account. The zero value selects all, oldest first.
type Period struct {
	// Since is the start, inclusive.
	Since DateOrTime
	// Until is the end, exclusive.
	Until DateOrTime
	// Effective selects and sorts by EffectiveAt where a transfer has one, instead of by the date of posting.
	Effective bool
	// NewestFirst reverses the order.
	NewestFirst bool
}

func (p Period) query() url.Values {
	query := dated(p.Since, p.Until, p.Effective)
	if p.NewestFirst {
		query.Set("order", "desc")
	}
	return query
}

// Statement lists an account's entries. Each [List.Page] also has the period's opening and closing balance.
func (c *Client) Statement(ledger, name string, period Period) List[Entry, Statement] {
	split := func(page *Statement) ([]Entry, string) { return page.Data, page.Next }
	return List[Entry, Statement]{c, path(accountPath+"/entries", ledger, name), period.query(), split}
}

// StatementCSV returns all entries of a period as a CSV file with a header row. For more than 100,000, the error has the
// code "too_many_lines". A large file needs a late deadline.
func (c *Client) StatementCSV(ctx context.Context, ledger, name string, period Period) ([]byte, error) {
	from := path(accountPath+"/entries", ledger, name)
	file, err := fetch[[]byte](ctx, c, request{method: "GET", path: from, query: with(period.query(), "format", "csv"), isLong: true})
	if err != nil {
		return nil, err
	}
	return *file, nil
}

// Updates lists the changes of an account's freeze, overdraft limit and metadata, and who has made them. They have no
// effective date, so it ignores Effective.
func (c *Client) Updates(ledger, name string, period Period) List[TermsChange, UpdatePage] {
	period.Effective = false
	split := func(page *UpdatePage) ([]TermsChange, string) { return page.Data, page.Next }
	return List[TermsChange, UpdatePage]{c, path(accountPath+"/updates", ledger, name), period.query(), split}
}

// Holds lists an account's open holds, from it and for it.
func (c *Client) Holds(ledger, name string) List[Hold, HoldPage] {
	split := func(page *HoldPage) ([]Hold, string) { return page.Data, page.Next }
	return List[Hold, HoldPage]{c, path(accountPath+"/holds", ledger, name), nil, split}
}

// Read reads accounts, keys and ranges of keys in one consistent snapshot.
func (c *Client) Read(ctx context.Context, reads ReadsRequest) (*ReadsResponse, error) {
	return fetch[ReadsResponse](ctx, c, request{method: "POST", path: path("/reads"), body: reads})
}
