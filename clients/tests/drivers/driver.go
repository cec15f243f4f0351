// Makes the calls of the tests in clients/tests with the Go client.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"time"

	"drachma"
)

type line struct {
	URLs                 []string
	Token, Call, Key, Of string
	Copies               int
	TimeoutMs            time.Duration `json:"timeout_ms"`
	Body                 drachma.AmountsRequest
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
	for _, transfer := range receipt.Transfers {
		amounts = append(amounts, transfer.Amount)
	}
	return result{"outcome": receipt.Outcome, "replayed": receipt.Replayed, "amounts": amounts}, nil
}

func call(client *drachma.Client, l line) (result, error) {
	ctx, cancel := context.WithTimeout(context.Background(), l.TimeoutMs*time.Millisecond)
	defer cancel()
	payment := drachma.TransactionRequest{Transfers: l.Body.Transfers, Hold: l.Body.Hold, Reference: l.Body.Reference, Metadata: l.Body.Metadata}
	switch l.Call {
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
	for entry, err := range client.Statement("EUR", l.Key, drachma.Period{}).Limit(2).All(ctx) {
		if err != nil {
			return nil, err
		}
		amounts = append(amounts, entry.Amount)
	}
	return result{"outcome": "read", "amounts": amounts}, nil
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
			for index := range l.Copies {
				one := l
				one.Key += strconv.Itoa(index)
				go func() { ended <- answer(client, one) }()
			}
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
