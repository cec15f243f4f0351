package drachma

import (
	"context"
	"iter"
	"net/url"
	"strconv"
	"strings"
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

// ChangeStream is the change stream. Store a cursor together with your results, and each change takes effect exactly
// once.
type ChangeStream = Stream[ChangeTransaction, ChangePage]

// Changes returns the stream of the changes that the user may read. It sends nothing. Besides the usual errors, reading
// it may fail with [ErrKeysTrimmed] or [ErrCursorDiverged].
func (c *Client) Changes(filter ChangeFilter) ChangeStream {
	query := withCode(with(with(url.Values{}, "ledger", filter.Ledger), "account", filter.Account), filter.Code)
	if filter.Keys != nil {
		query.Set("keys", *filter.Keys)
	}
	split := func(page *ChangePage) ([]ChangeTransaction, string) { return page.Transactions, page.Cursor }
	return ChangeStream{c, path("/changes"), query, split}
}

// EventFilter selects events. Its zero value selects all.
type EventFilter struct {
	// Ledger is the name or number of the only ledger.
	Ledger string
	// Account is the only account. It needs Ledger.
	Account string
	// Code selects the transfers, holds and new accounts with this code.
	Code *int
	// Types selects the events of these types.
	Types []EventType
	// Balances adds to each page the present Accounts of its events that match this pattern, such as "card:*".
	Balances string
}

// EventStream is the change stream as events. Resuming at an event's Cursor loses none, but may repeat those of its
// transaction, with the same ID.
type EventStream = Stream[Event, EventPage]

// Events returns the stream of the events that the user may read, with names, decimal amounts and metadata. It sends
// nothing. Besides the usual errors, reading it may fail with [ErrCursorDiverged].
func (c *Client) Events(filter EventFilter) EventStream {
	var types []string
	for _, it := range filter.Types {
		types = append(types, string(it))
	}
	query := withCode(with(with(nil, "ledger", filter.Ledger), "account", filter.Account), filter.Code)
	query = with(with(query, "type", strings.Join(types, ",")), "balances", filter.Balances)
	split := func(page *EventPage) ([]Event, string) { return page.Data, page.Cursor }
	return EventStream{c, path("/events"), query, split}
}

// Stream is an endless sequence of rows of type R, which is fetched in pages of type P. Its methods read after a cursor:
// a stored one, "start" (or ""), or "now".
type Stream[R, P any] struct {
	client *Client
	path   route
	query  url.Values
	split  func(*P) (rows []R, cursor string)
}

// Limit returns the stream with another number of rows after which a page ends. The default is 1,000. A page never ends
// within a transaction.
func (s Stream[R, P]) Limit(rows int) Stream[R, P] {
	s.query = with(s.query, "limit", strconv.Itoa(rows))
	return s
}

// Page fetches the page after a cursor. If there is nothing new, it waits a few seconds for it.
func (s Stream[R, P]) Page(ctx context.Context, cursor string) (*P, error) {
	return fetch[P](ctx, s.client, request{method: "GET", path: s.path, query: with(s.query, "from", cursor), polls: true})
}

// Pages yields every page after a cursor, until an error or the end of ctx, which yields [ErrNotFinal]. Empty pages
// advance the cursor, too. Without HasMore, the reader has caught up.
func (s Stream[R, P]) Pages(ctx context.Context, cursor string) iter.Seq2[*P, error] {
	return func(yield func(*P, error) bool) {
		for next := cursor; ; {
			page, err := s.Page(ctx, next)
			if err == nil {
				_, next = s.split(page)
			}
			if !yield(page, err) || err != nil {
				return
			}
		}
	}
}

// All yields every row after a cursor, and waits for new ones. It ends like [Stream.Pages].
func (s Stream[R, P]) All(ctx context.Context, cursor string) iter.Seq2[R, error] {
	return func(yield func(R, error) bool) {
		for page, err := range s.Pages(ctx, cursor) {
			if err != nil {
				var none R
				yield(none, err)
				return
			}
			rows, _ := s.split(page)
			for _, row := range rows {
				if !yield(row, nil) {
					return
				}
			}
		}
	}
}
