package drachma

import (
	"context"
	"iter"
	"maps"
	"net/url"
	"strconv"
	"time"
)

// List is a list of rows of type R, which is fetched in pages of type P.
type List[R, P any] struct {
	client *Client
	path   route
	query  url.Values
	split  func(*P) (rows []R, next string)
}

// Limit returns the list with another maximum number of rows in a page: 1 to 1,000. The default is 100.
func (l List[R, P]) Limit(rows int) List[R, P] {
	l.query = with(l.query, "limit", strconv.Itoa(rows))
	return l
}

// Page fetches the page at an earlier page's Next, or the first one if cursor is "". A page may have no rows: only an
// empty Next ends the list.
func (l List[R, P]) Page(ctx context.Context, cursor string) (*P, error) {
	return fetch[P](ctx, l.client, request{method: "GET", path: l.path, query: with(l.query, "cursor", cursor)})
}

// All yields every row, and fetches each page when it is needed. An error ends the list.
func (l List[R, P]) All(ctx context.Context) iter.Seq2[R, error] {
	return func(yield func(R, error) bool) {
		for cursor := ""; ; {
			page, err := l.Page(ctx, cursor)
			if err != nil {
				var none R
				yield(none, err)
				return
			}
			rows, next := l.split(page)
			for _, row := range rows {
				if !yield(row, nil) {
					return
				}
			}
			if cursor = next; cursor == "" {
				return
			}
		}
	}
}

// DateOrTime is a date in a request: a day such as "2026-11-01", or an instant from [At].
type DateOrTime = string

// At returns an instant for a request. For the start of a day in the ledger's time zone, write "2026-11-01" instead.
func At(instant time.Time) DateOrTime {
	if instant.IsZero() {
		return ""
	}
	return instant.UTC().Format(time.RFC3339Nano)
}

// dated returns the query for a period. An empty date leaves that end open.
func dated(since, until DateOrTime, effective bool) url.Values {
	query := url.Values{}
	for name, date := range map[string]DateOrTime{"since": since, "until": until} {
		if date != "" {
			query.Set(name, date)
		}
	}
	if effective {
		query.Set("dates", "effective")
	}
	return query
}

// withCode returns a query with the parameter code, unless that is nil.
func withCode(query url.Values, code *int) url.Values {
	if code == nil {
		return query
	}
	return with(query, "code", strconv.Itoa(*code))
}

// with returns a query with one more parameter, unless its value is "".
func with(query url.Values, name, value string) url.Values {
	if value == "" {
		return query
	}
	more := url.Values{}
	maps.Copy(more, query)
	more.Set(name, value)
	return more
}
