package drachma

import (
	"context"
	"iter"
	"net/url"
	"strconv"
)

// ChangeFilter selects changes. Its zero value selects all changes of ledgers, and none of keys.
type ChangeFilter struct {
	// Ledger is the name or number of the only ledger.
	Ledger string
	// Account is the only account: its name if Ledger is a name, otherwise its number.
	Account string
	// Code selects the transfers, holds and new accounts with this code.
	Code *int
	// Keys adds the changes of the keys with this prefix; Ptr("") means all keys.
	Keys *string
}

// ChangeStream is the change stream. Its methods read after a cursor: a stored one, "start" (or ""), or "now". Store a
// cursor together with your results, and each change takes effect exactly once.
type ChangeStream struct {
	client *Client
	query  url.Values
}

// Changes returns the stream of the changes that the user may read. It sends nothing. Besides the usual errors, reading
// it may fail with [ErrKeysTrimmed] or [ErrCursorDiverged].
func (c *Client) Changes(filter ChangeFilter) ChangeStream {
	query := with(with(url.Values{}, "ledger", filter.Ledger), "account", filter.Account)
	if filter.Code != nil {
		query.Set("code", strconv.Itoa(*filter.Code))
	}
	if filter.Keys != nil {
		query.Set("keys", *filter.Keys)
	}
	return ChangeStream{client: c, query: query}
}

// Limit returns the stream with another maximum number of transactions in a page. The default is 1,000.
func (s ChangeStream) Limit(transactions int) ChangeStream {
	s.query = with(s.query, "limit", strconv.Itoa(transactions))
	return s
}

// Page fetches the page after a cursor. If there is nothing new, it waits a few seconds for it.
func (s ChangeStream) Page(ctx context.Context, cursor string) (*ChangePage, error) {
	return fetch[ChangePage](ctx, s.client, request{method: "GET", path: path("/changes"), query: with(s.query, "from", cursor), polls: true})
}

// Pages yields every page after a cursor, until an error or the end of ctx, which yields [ErrNotFinal]. Empty pages
// advance the cursor, too. Without HasMore, the reader has caught up.
func (s ChangeStream) Pages(ctx context.Context, cursor string) iter.Seq2[*ChangePage, error] {
	return func(yield func(*ChangePage, error) bool) {
		for next := cursor; ; {
			page, err := s.Page(ctx, next)
			if err == nil {
				next = page.Cursor
			}
			if !yield(page, err) || err != nil {
				return
			}
		}
	}
}

// All yields every transaction after a cursor, and waits for new ones. It ends like [ChangeStream.Pages].
func (s ChangeStream) All(ctx context.Context, cursor string) iter.Seq2[ChangeTransaction, error] {
	return func(yield func(ChangeTransaction, error) bool) {
		for page, err := range s.Pages(ctx, cursor) {
			if err != nil {
				yield(ChangeTransaction{}, err)
				return
			}
			for _, transaction := range page.Transactions {
				if !yield(transaction, nil) {
					return
				}
			}
		}
	}
}
