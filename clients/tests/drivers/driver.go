// Makes the calls of the tests in clients/tests with the Go client.
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"drachma"
)

type line struct {
	URLs                 []string
	Token, Call, Key, Of string
	Ledger               string
	Copies               int
	TimeoutMs            time.Duration `json:"timeout_ms"`
	Body                 drachma.AmountsRequest
	Lines                []drachma.ChartLine
	From                 string
	Count                int
	Query                struct {
		Ledger, Account, Outcome, Text, Reference, Dates, Amount, By, Match, Line string
		MinAmount                                                                 string `json:"min_amount"`
		MaxAmount                                                                 string `json:"max_amount"`
		Metadata                                                                  map[string]string
		Since, Until, Before                                                      drachma.DateOrTime
		Recompute                                                                 bool
		DryRun                                                                    bool `json:"dry_run"`
		Depth                                                                     int
		Code                                                                      *int
		Types                                                                     []drachma.EventType
		Balances                                                                  any
	}
}

type result = map[string]any

var outcomes = map[error]string{
	drachma.ErrRejected:         "rejected",
	drachma.ErrConflict:         "conflict",
	drachma.ErrRefused:          "refused",
	drachma.ErrNotFinal:         "unknown",
	drachma.ErrAlreadyCommitted: "already_committed",
}

func shown(receipt *drachma.Receipt, err error) (result, error) {
	if err != nil {
		return nil, err
	}
	var amounts []string
	var forced []bool
	for _, transfer := range receipt.Transfers {
		amounts, forced = append(amounts, transfer.Amount), append(forced, transfer.Forced)
	}
	return result{"outcome": receipt.Outcome, "replayed": receipt.Replayed, "amounts": amounts, "forced": forced}, nil
}

// row joins cells, and the amounts of transfers.
func row(transfers []drachma.Transfer, cells ...string) string {
	for index, cell := range cells {
		cells[index] = cmp.Or(cell, "-")
	}
	for _, transfer := range transfers {
		cells = append(cells, transfer.Amount)
	}
	return strings.Join(cells, " ")
}

func listed[R, P any](ctx context.Context, list drachma.List[R, P], show func(R) string) (result, error) {
	var rows []string
	for it, err := range list.Limit(2).All(ctx) {
		if err != nil {
			return nil, err
		}
		rows = append(rows, show(it))
	}
	return result{"outcome": "read", "rows": rows}, nil
}

func events(ctx context.Context, client *drachma.Client, l line) (result, error) {
	var rows, balances []string
	pattern, _ := l.Query.Balances.(string)
	filter := drachma.EventFilter{Ledger: l.Query.Ledger, Account: l.Query.Account, Types: l.Query.Types, Balances: pattern}
	for page, err := range client.Events(filter).Limit(2).Pages(ctx, l.From) {
		if err != nil {
			return nil, err
		}
		for _, it := range page.Data {
			rows = append(rows, row(it.Data.Transfers, string(it.Type), cmp.Or(it.Data.ID, it.Data.Name), it.Data.Reference))
		}
		for _, it := range page.Accounts {
			balances = append(balances, row(nil, it.Name, it.Balance))
		}
		if len(rows) >= l.Count {
			return result{"outcome": "read", "rows": rows, "balances": slices.Compact(balances), "cursor": page.Cursor}, nil
		}
	}
	panic("the stream has ended")
}

func chart(chart *drachma.Chart, err error) (result, error) {
	if err != nil {
		return nil, err
	}
	var rows []string
	for _, it := range chart.Lines {
		code := ""
		if it.Code != nil {
			code = strconv.Itoa(*it.Code)
		}
		rows = append(rows, row(nil, it.Label, string(it.Type), it.Match, code))
	}
	return result{"outcome": "read", "rows": rows}, nil
}

func report(report *drachma.Report, err error) (result, error) {
	if err != nil {
		return nil, err
	}
	var rows []string
	for _, it := range report.Lines {
		rows = append(rows, row(nil, it.Label, it.Opening, it.Debits, it.Credits, it.Change, it.Closing))
	}
	earnings := cmp.Or(report.Totals.Earnings, &drachma.Figures{}).Change
	return result{"outcome": "read", "rows": rows, "earnings": earnings, "complete": report.Complete}, nil
}

func account(account *drachma.Account, err error) (result, error) {
	if err != nil {
		return nil, err
	}
	rows := []string{row(nil, string(account.Frozen), account.OverdraftLimit, account.Spendable)}
	for _, key := range slices.Sorted(maps.Keys(account.Metadata)) {
		rows = append(rows, row(nil, key, account.Metadata[key]))
	}
	return result{"outcome": "read", "rows": rows}, nil
}

func call(client *drachma.Client, l line) (result, error) {
	ctx, cancel := context.WithTimeout(context.Background(), l.TimeoutMs*time.Millisecond)
	defer cancel()
	payment := drachma.TransactionRequest{Transfers: l.Body.Transfers, Update: l.Body.Update, Hold: l.Body.Hold, Reference: l.Body.Reference, Metadata: l.Body.Metadata, EffectiveAt: l.Body.EffectiveAt}
	switch q := l.Query; l.Call {
	case "list":
		list := client.Transactions(drachma.TransactionFilter{
			Ledger: q.Ledger, Account: q.Account, Outcome: drachma.OutcomeFilter(q.Outcome), Text: q.Text, Reference: q.Reference, Metadata: q.Metadata,
			Since: q.Since, Until: q.Until, Effective: q.Dates == "effective", Amount: q.Amount, MinAmount: q.MinAmount, MaxAmount: q.MaxAmount,
		})
		return listed(ctx, list, func(it drachma.Transaction) string {
			return row(it.Transfers, it.ID, cmp.Or(it.Code, string(it.Outcome)))
		})
	case "accounts":
		list := client.AccountsByName(l.Ledger, drachma.AccountFilter{Match: q.Match, Code: q.Code})
		return listed(ctx, list, func(it drachma.Account) string { return row(nil, it.Name, it.Balance) })
	case "account":
		return account(client.AccountWithMetadata(ctx, l.Ledger, l.Key))
	case "updates":
		return listed(ctx, client.Updates(l.Ledger, l.Key, drachma.Period{}), func(it drachma.TermsChange) string {
			return row(nil, it.Transaction, it.By, string(it.After.Frozen), it.After.OverdraftLimit)
		})
	case "close":
		closed, err := client.ClosePeriod(ctx, l.Ledger, drachma.ClosePeriodRequest{Before: q.Before, DryRun: q.DryRun})
		if err != nil {
			return nil, err
		}
		return result{"outcome": "closed", "before": closed.ClosedBefore, "preview": closed.Preview != nil}, nil
	case "closing":
		closing, err := client.Closing(ctx, l.Ledger)
		if err != nil || closing.ClosedBefore.IsZero() {
			return result{"outcome": "read"}, err
		}
		return result{"outcome": "read", "before": closing.ClosedBefore}, nil
	case "events":
		return events(ctx, client, l)
	case "chart":
		if l.Lines != nil {
			return chart(client.SetChart(ctx, l.Ledger, drachma.Chart{Lines: l.Lines}))
		}
		return chart(client.Chart(ctx, l.Ledger))
	case "report":
		return report(client.Report(ctx, l.Ledger, drachma.ReportOptions{
			By: q.By, Depth: q.Depth, Match: q.Match, Line: q.Line,
			Since: q.Since, Until: q.Until, Posted: q.Dates == "posted", NoBalances: q.Balances == false, Recompute: q.Recompute,
		}))
	case "pay":
		return shown(client.Pay(ctx, l.Key, payment))
	case "capture":
		return shown(client.Capture(ctx, l.Key, l.Of, l.Body))
	case "release":
		return shown(client.Release(ctx, l.Key, l.Of, payment))
	case "reverse":
		return shown(client.Reverse(ctx, l.Key, l.Of, l.Body))
	case "get":
		transaction, err := client.Transaction(ctx, l.Key)
		if err != nil {
			return nil, err
		}
		return shown(&drachma.Receipt{Transaction: *transaction}, nil)
	case "changes":
		var transactions []result
		filter := drachma.ChangeFilter{Ledger: "STREAM", Keys: drachma.Ptr("stream/")}
		for it, err := range client.Changes(filter).Limit(2).All(ctx, l.Of) {
			if err != nil {
				return nil, err
			}
			var changes []string
			for _, change := range it.Changes {
				changes = append(changes, string(change.Type)+" "+change.Amount)
			}
			transactions = append(transactions, result{"cursor": it.Cursor, "name": it.Name, "changes": changes})
			if it.Name == l.Key {
				break
			}
		}
		return result{"transactions": transactions}, nil
	case "cancel":
		cancellation, err := client.Cancel(ctx, l.Key)
		if err != nil {
			return nil, err
		}
		return result{"outcome": cancellation.Outcome, "code": cancellation.Code}, nil
	}
	var amounts []string
	var forced []bool
	for entry, err := range client.Statement(l.Ledger, l.Key, drachma.Period{}).Limit(2).All(ctx) {
		if err != nil {
			return nil, err
		}
		amounts, forced = append(amounts, entry.Amount), append(forced, entry.Forced)
	}
	return result{"outcome": "read", "amounts": amounts, "forced": forced}, nil
}

func answer(client *drachma.Client, l line) result {
	answer, err := call(client, l)
	if failure := (*drachma.Error)(nil); errors.As(err, &failure) {
		answer = result{"outcome": outcomes[failure.Kind], "code": failure.Code, "message": err.Error()}
		if failure.Problem != nil {
			answer["account"] = failure.Problem.Account
		}
	}
	return answer
}

func main() {
	clients, output := map[string]*drachma.Client{}, json.NewEncoder(os.Stdout)
	running, ended := 0, make(chan result)
	for lines := json.NewDecoder(os.Stdin); lines.More(); {
		var l line
		err := lines.Decode(&l)
		if err == nil && clients[l.Token] == nil {
			clients[l.Token], err = drachma.New(drachma.Config{Endpoints: l.URLs, Token: l.Token})
		}
		if err != nil {
			log.Fatal(err)
		}
		switch client := clients[l.Token]; {
		case l.Copies > 0:
			// As in the other drivers, the copies begin before the call on the next line.
			var begun sync.WaitGroup
			begun.Add(l.Copies)
			for index := range l.Copies {
				one := l
				one.Key += strconv.Itoa(index)
				go func() {
					begun.Done()
					ended <- answer(client, one)
				}()
			}
			begun.Wait()
			running += l.Copies
			output.Encode(result{})
		case l.Call == "join":
			counts := map[string]int{}
			for ; running > 0; running-- {
				counts[fmt.Sprint((<-ended)["outcome"])]++
			}
			output.Encode(counts)
		default:
			output.Encode(answer(client, l))
		}
	}
}
