package drachma

import (
	"context"
	"strconv"
)

// Chart returns a ledger's chart of accounts. If it has none, the error has the code "no_such_chart".
func (c *Client) Chart(ctx context.Context, ledger string) (*Chart, error) {
	return fetch[Chart](ctx, c, request{method: "GET", path: path("/ledgers/%s/chart", ledger)})
}

// SetChart replaces a ledger's chart; closed periods keep theirs. An account belongs to the first line that it
// matches.
func (c *Client) SetChart(ctx context.Context, ledger string, chart Chart) (*Chart, error) {
	return fetch[Chart](ctx, c, request{method: "PUT", path: path("/ledgers/%s/chart", ledger), body: chart, writes: true})
}

// LedgerUpdates lists who has set a ledger's chart or time zone, or closed a period, newest first.
func (c *Client) LedgerUpdates(ledger string) List[LedgerUpdate, LedgerUpdatePage] {
	split := func(page *LedgerUpdatePage) ([]LedgerUpdate, string) { return page.Data, page.Next }
	return List[LedgerUpdate, LedgerUpdatePage]{c, path("/ledgers/%s/updates", ledger), nil, split}
}

// ReportOptions are the lines and period of a report. The zero value has all postings, by the ledger's chart.
type ReportOptions struct {
	// By says what a line is: "chart", "code" or "name". The default is "chart", or with Depth, "name".
	By string
	// Depth joins the names that share this many of their first segments, which colons separate.
	Depth int
	// Match selects the accounts whose name matches this pattern with at most one *, such as "customer:*".
	Match string
	// Line selects the accounts of the chart's line with this label, or "unassigned". They get the line's sign.
	Line string
	// Since is the start of the period, inclusive, and Until its end, exclusive.
	Since, Until DateOrTime
	// Posted counts a transfer at the date of its posting, instead of at its EffectiveAt.
	Posted bool
	// NoBalances leaves out Opening and Closing, which is much faster for a period long ago.
	NoBalances bool
	// Recompute reads the postings even if a closing has kept their totals.
	Recompute bool
}

func (o ReportOptions) request(ledger, format string) request {
	query := dated(o.Since, o.Until, false)
	if o.Posted {
		query.Set("dates", "posted")
	}
	for name, value := range map[string]string{"by": o.By, "match": o.Match, "line": o.Line, "format": format} {
		query = with(query, name, value)
	}
	if o.Depth != 0 {
		query.Set("depth", strconv.Itoa(o.Depth))
	}
	if o.NoBalances {
		query.Set("balances", "false")
	}
	if o.Recompute {
		query.Set("recompute", "true")
	}
	return request{method: "GET", path: path("/ledgers/%s/report", ledger), query: query, isLong: true}
}

// Report returns a ledger's balances, debits and credits in up to 10,000 lines, at one moment. For a long history, give
// ctx a late deadline: one attempt gets all the time until then, up to 15 minutes.
func (c *Client) Report(ctx context.Context, ledger string, options ReportOptions) (*Report, error) {
	return fetch[Report](ctx, c, options.request(ledger, ""))
}

// ReportCSV returns the lines of a [Client.Report] as a CSV file with a header row.
func (c *Client) ReportCSV(ctx context.Context, ledger string, options ReportOptions) ([]byte, error) {
	file, err := fetch[[]byte](ctx, c, options.request(ledger, "csv"))
	if err != nil {
		return nil, err
	}
	return *file, nil
}

// ClosePeriod closes a ledger's periods before a past date, for good. Transfers with an earlier effective date are then
// rejected with "period_closed". Repeating it is harmless; if a later date is closed, the error has the code
// "already_closed". DryRun only shows the moment and the figures. It takes as long as a few reports, so give ctx a
// late deadline; the cluster finishes an accepted closing even if the call ends.
func (c *Client) ClosePeriod(ctx context.Context, ledger string, closing ClosePeriodRequest) (*ClosedPeriod, error) {
	to := path("/ledgers/%s/close-period", ledger)
	return fetch[ClosedPeriod](ctx, c, request{method: "POST", path: to, body: closing, writes: true, isLong: true})
}

// Closing returns the date before which a ledger's periods are closed. It is the zero time if none are.
func (c *Client) Closing(ctx context.Context, ledger string) (*Closing, error) {
	return fetch[Closing](ctx, c, request{method: "GET", path: path("/ledgers/%s/closing", ledger)})
}
