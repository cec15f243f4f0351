package drachma

import (
	"cmp"
	"context"
	"errors"
	"net/url"
)

// Sources are the accounts that a transfer debits: a string for one, or a []string for several, which pay in turn.
type Sources = any

// Receipt is a committed transaction.
type Receipt struct {
	Transaction
	// Replayed says that it had committed before the attempt that was answered. Even the first answer that you get may
	// be a replay.
	Replayed bool `json:"replayed"`
}

// Pay makes a payment, or with Hold reserves one. It takes effect at most once, however often you call Pay with its name.
// With Update, it freezes accounts, or sets their overdraft limits and metadata; it then needs no transfers.
//
// The name, such as "order-4711", identifies the transaction for good. Derive it from the business event, or store it
// before you call. It has 1 to 255 letters, digits and -_.:=+/~, and must not start with ".", ":" or "=".
//
// An error is [ErrRejected], [ErrConflict], [ErrRefused] or [ErrNotFinal]. Ending ctx does not cancel the payment.
func (c *Client) Pay(ctx context.Context, name string, payment TransactionRequest) (*Receipt, error) {
	return c.transact(ctx, name, path("/transactions"), payment)
}

// Capture posts the hold with the name of, in Full or by Amounts, and releases the rest. It has its own name, and fails
// like [Client.Pay].
func (c *Client) Capture(ctx context.Context, name, of string, capture AmountsRequest) (*Receipt, error) {
	return c.transact(ctx, name, path("/transactions/%s/capture", of), capture)
}

// Release releases the hold with the name of. It has its own name, and fails like [Client.Pay].
func (c *Client) Release(ctx context.Context, name, of string, release TransactionRequest) (*Receipt, error) {
	return c.transact(ctx, name, path("/transactions/%s/release", of), release)
}

// Reverse pays back the payment or capture with the name of, in Full or by Amounts. All reversals of a transfer
// together never exceed it. It has its own name, and fails like [Client.Pay].
func (c *Client) Reverse(ctx context.Context, name, of string, reversal AmountsRequest) (*Receipt, error) {
	return c.transact(ctx, name, path("/transactions/%s/reverse", of), reversal)
}

func (c *Client) transact(ctx context.Context, name string, to route, body any) (*Receipt, error) {
	// A header would lose the spaces or quotes around a name, and so name another transaction.
	if err := checkName(name); err != nil {
		return nil, err
	}
	call, end := c.begin(ctx)
	defer end()
	receipt, header, err := send[Receipt](call, request{method: "POST", path: to, body: body, name: name, writes: true})
	if err != nil {
		return nil, err
	}
	receipt.Replayed = header.Get("Idempotent-Replayed") == "true"
	return receipt, nil
}

// Cancel forces a final outcome after [ErrNotFinal]. If it succeeds, the name will never commit. It undoes nothing: if it
// is too late, the error is [ErrAlreadyCommitted].
func (c *Client) Cancel(ctx context.Context, name string) (*Cancellation, error) {
	return fetch[Cancellation](ctx, c, request{method: "POST", path: path("/transactions/%s/cancel", name), writes: true})
}

// BatchOutcome is the result of one transaction of a batch: what [Client.Pay] would have returned.
type BatchOutcome struct {
	ID      string
	Receipt *Receipt
	Err     error
}

// Batch makes up to 1,000 independent payments, in any order, and repeats those that have no final answer.
//
// It returns one result for each transaction, in the same order; check the Err of each. Its own error is [ErrRefused]:
// the batch was refused as a whole, and none of it had an effect. If one payment is the cause, the ID of the
// [Error.Problem] names it.
func (c *Client) Batch(ctx context.Context, transactions []BatchItem) ([]BatchOutcome, error) {
	for index, item := range transactions {
		if err := checkBatchItem(index, item); err != nil {
			return nil, err
		}
	}
	call, end := c.begin(ctx)
	defer end()
	outcomes, open := make([]BatchOutcome, len(transactions)), make([]int, len(transactions))
	for index := range open {
		open[index] = index
	}
	for len(open) > 0 {
		var batch BatchRequest
		for _, index := range open {
			batch.Transactions = append(batch.Transactions, transactions[index])
		}
		response, _, err := send[BatchResponse](call, request{method: "POST", path: path("/batch"), body: batch, writes: true})
		if err != nil && !errors.Is(err, ErrNotFinal) {
			return nil, err
		}
		var again []int
		for position, index := range open {
			id := transactions[index].ID
			if err != nil {
				outcomes[index] = BatchOutcome{ID: id, Err: err}
				continue
			}
			var result BatchResult
			if position < len(response.Results) && response.Results[position].ID == id {
				result = response.Results[position]
			}
			outcomes[index] = outcomeOf(id, result, call.inDoubt)
			if result.Problem != nil && result.Problem.Outcome == ProblemOutcomeUnknown {
				again = append(again, index)
			}
		}
		open, call.inDoubt, call.waitsForGroup = again, true, true
		if len(open) > 0 && !call.pause(0) {
			break
		}
	}
	return outcomes, nil
}

func outcomeOf(id string, result BatchResult, inDoubt bool) BatchOutcome {
	switch {
	case result.Problem != nil:
		return BatchOutcome{ID: id, Err: errorOf(result.Problem, inDoubt)}
	case result.Transaction != nil && result.Transaction.Outcome == OutcomeCommitted:
		return BatchOutcome{ID: id, Receipt: &Receipt{*result.Transaction, result.Replayed}}
	}
	return BatchOutcome{ID: id, Err: &Error{Kind: ErrNotFinal, Code: "no_response", detail: "the response has no result for " + id}}
}

// Transaction returns the record of a name, also if it was rejected, with the state of its hold and the amounts reversed.
//
// Without a record, the error has the code "no_such_transaction". That is not final: only [Client.Cancel] is.
func (c *Client) Transaction(ctx context.Context, name string) (*Transaction, error) {
	return fetch[Transaction](ctx, c, request{method: "GET", path: path("/transactions/%s", name)})
}

// TransactionFilter selects the transactions that match all its fields. Its zero value selects all committed ones.
type TransactionFilter struct {
	// Ledger is the name or number of a ledger.
	Ledger string
	// Account is on either side of a transfer, or created by the transaction. It needs Ledger.
	Account string
	// Outcome is "committed" (the default), "rejected", which includes cancelled names, or "any".
	Outcome OutcomeFilter
	// Text is a whole name, reference or value of metadata, in any case. A name also finds its captures, releases and
	// reversals.
	Text string
	// Reference selects exactly this reference.
	Reference string
	// Metadata has up to 8 pairs that the transaction's must have.
	Metadata map[string]string
	// Since is the start of the period, inclusive, and Until its end, exclusive.
	Since, Until DateOrTime
	// Effective selects by EffectiveAt where a transaction has one, instead of by the date of posting.
	Effective bool
	// Amount is that of some transfer; MinAmount and MaxAmount are its inclusive bounds instead. They need Ledger.
	Amount, MinAmount, MaxAmount string
}

// Transactions lists named transactions, newest first. A [List.Page] that is not the last says in SearchedTo how far it
// got.
func (c *Client) Transactions(filter TransactionFilter) List[Transaction, TransactionPage] {
	query := dated(filter.Since, filter.Until, filter.Effective)
	for name, value := range map[string]string{
		"ledger": filter.Ledger, "account": filter.Account, "text": filter.Text, "reference": filter.Reference,
		"amount": filter.Amount, "min_amount": filter.MinAmount, "max_amount": filter.MaxAmount,
		// Without an outcome, a reference alone would be a Search.
		"outcome": string(cmp.Or(filter.Outcome, OutcomeFilterCommitted)),
	} {
		query = with(query, name, value)
	}
	for key, value := range filter.Metadata {
		query.Set("metadata["+key+"]", value)
	}
	return c.transactions(query)
}

// Search lists the transactions with a reference that have posted or reserved money, in no particular order.
func (c *Client) Search(reference string) List[Transaction, TransactionPage] {
	return c.transactions(url.Values{"reference": {reference}})
}

func (c *Client) transactions(query url.Values) List[Transaction, TransactionPage] {
	split := func(page *TransactionPage) ([]Transaction, string) { return page.Data, page.Next }
	return List[Transaction, TransactionPage]{c, path("/transactions"), query, split}
}
