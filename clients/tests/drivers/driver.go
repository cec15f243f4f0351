// Makes the calls of the tests in clients/tests with the Go client.
package main

import (
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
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
	keyLine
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

// keyLine has the members that only test_keys.py sends.
type keyLine struct {
	Action, Value, Other, Name, Debit, Credit string
	TTLMs                                     time.Duration `json:"ttl_ms"`
	IfRevision                                *uint64       `json:"if_revision,string"`
	IfAbsent                                  bool          `json:"if_absent"`
	Delta                                     int64
}

// keySession makes the calls of test_keys.py.
type keySession struct {
	nextView func() (drachma.KeyView, error, bool)
	lock     *drachma.Lock
}

func keyRow(key string, entry *drachma.KeyEntry) string {
	if entry == nil {
		return fmt.Sprintf("%x", key)
	}
	return fmt.Sprintf("%x=%x", key, entry.Value)
}

func (s *keySession) changes(count int) (result, error) {
	var rows []string
	for len(rows) < count {
		view, err, _ := s.nextView()
		if err != nil {
			return nil, err
		}
		for _, it := range view.Changes {
			rows = append(rows, keyRow(it.Key, it.Entry))
		}
	}
	return result{"rows": rows}, nil
}

func transact(ctx context.Context, keys drachma.Keys, l line) (result, error) {
	done, err := keys.Transact(ctx, drachma.KeyTransaction{
		Conditions: []drachma.KeyCondition{{Key: l.Key, Revision: fmt.Sprint(*l.IfRevision), Hex: true}},
		Writes:     []drachma.KeyWrite{{Key: l.Key, Append: &l.Value, Hex: true}, {Key: l.Other, Add: 2, Hex: true}},
		Reads:      []drachma.KeyRead{{Key: l.Key, Hex: true}, {Key: l.Other, Hex: true}},
	})
	if err != nil {
		return nil, err
	}
	reads := make([]any, len(done.Reads))
	for index, it := range done.Reads {
		if it != nil {
			reads[index] = hex.EncodeToString(it.Value)
		}
	}
	return result{"revision": fmt.Sprint(done.Revision), "results": done.Results, "reads": reads}, nil
}

func (s *keySession) call(client *drachma.Client, l line) (result, error) {
	bytes, _ := hex.DecodeString(l.Key)
	value, _ := hex.DecodeString(l.Value)
	ctx, keys, key, ttl := context.Background(), client.Keys(), string(bytes), l.TTLMs*time.Millisecond
	switch l.Action {
	case "get":
		it, err := keys.Get(ctx, key)
		if it == nil {
			return result{}, err
		}
		return result{"value": hex.EncodeToString(it.Value), "revision": fmt.Sprint(it.Revision), "expires": !it.ExpiresAt.IsZero()}, nil
	case "put":
		revision, err := keys.Put(ctx, key, value, drachma.PutOptions{TTL: ttl, IfRevision: l.IfRevision, IfAbsent: l.IfAbsent})
		return result{"revision": fmt.Sprint(revision)}, err
	case "delete":
		_, err := keys.Delete(ctx, key, drachma.DeleteOptions{IfRevision: l.IfRevision})
		return result{}, err
	case "add":
		sum, err := keys.Add(ctx, key, l.Delta)
		return result{"number": fmt.Sprint(sum)}, err
	case "transact":
		return transact(ctx, keys, l)
	case "list":
		rows := []string{}
		for it, err := range keys.List(ctx, key) {
			if err != nil {
				return nil, err
			}
			rows = append(rows, keyRow(it.Key, &it))
		}
		return result{"rows": rows}, nil
	case "watch":
		s.nextView, _ = iter.Pull2(keys.Watch(ctx, key))
		return s.changes(1)
	case "changes":
		return s.changes(l.Count)
	case "lock", "try_lock":
		acquire := keys.Lock
		if l.Action == "try_lock" {
			acquire = keys.TryLock
		}
		lock, err := acquire(ctx, key, drachma.LockOptions{TTL: ttl, Holder: string(value)})
		if err != nil {
			return nil, err
		}
		s.lock = lock
		return result{"token": fmt.Sprint(lock.Token)}, nil
	case "pay":
		_, err := client.Pay(ctx, l.Name, drachma.TransactionRequest{
			Transfers:  []drachma.NewTransfer{{Ledger: "EUR", From: l.Debit, To: l.Credit, Amount: "1.00"}},
			Conditions: []drachma.Condition{s.lock.Condition()},
		})
		return result{}, err
	case "wait_lost":
		<-s.lock.Context().Done()
		return result{}, nil
	}
	return result{}, s.lock.Release(ctx)
}

func (s *keySession) answer(client *drachma.Client, l line) result {
	answer, err := s.call(client, l)
	switch isRejected := errors.Is(err, drachma.ErrRejected); {
	case err == nil:
		answer["outcome"] = "done"
		return answer
	case isRejected && drachma.Code(err) == "precondition_failed":
		return result{"outcome": "condition_failed"}
	case isRejected:
		return result{"outcome": "rejected", "code": drachma.Code(err)}
	case errors.Is(err, drachma.ErrRefused):
		return result{"outcome": "refused"}
	}
	return result{"outcome": "unknown", "message": err.Error()}
}

func main() {
	var session keySession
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
		case l.Call == "keys":
			output.Encode(session.answer(client, l))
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
