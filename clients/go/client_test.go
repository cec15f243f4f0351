// Tests the client against a fake node. The tests on a real cluster are in clients/tests.

package drachma

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

type response struct {
	Status  int
	Headers map[string]string
	Body    json.RawMessage
	Fault   string
}

var rules = load[struct {
	Responses map[string]response
	Scenarios []struct {
		Name, Result, Code, Visits, Cluster string
		Responses                           []string
		AIsClosed                           bool          `json:"a_is_closed"`
		TimeoutMs                           time.Duration `json:"timeout_ms"`
		AttemptMs                           time.Duration `json:"attempt_ms"`
		AtLeastMs                           time.Duration `json:"at_least_ms"`
	}
}]("../tests/retries.json")

var payment = TransactionRequest{Transfers: []NewTransfer{{Ledger: "EUR", From: "a", To: "b", Amount: "1.00"}}}

func load[T any](file string) (value T) {
	text, err := os.ReadFile(file)
	if err = cmp.Or(err, json.Unmarshal(text, &value)); err != nil {
		panic(err)
	}
	return value
}

func named(names ...string) (responses []response) {
	for _, name := range names {
		responses = append(responses, rules.Responses[name])
	}
	return responses
}

func bodies(texts ...string) (responses []response) {
	for _, text := range texts {
		responses = append(responses, response{Body: []byte(text)})
	}
	return responses
}

func equal[T any](t *testing.T, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// result names what a call has returned, as retries.json does.
func result(receipt *Receipt, err error) string {
	words := map[error]string{ErrRejected: "rejected", ErrConflict: "conflict", ErrRefused: "refused", ErrNotFinal: "unknown", ErrAlreadyCommitted: "late"}
	matches := ""
	for kind, word := range words {
		if errors.Is(err, kind) {
			matches += word
		}
	}
	if receipt != nil {
		matches += map[bool]string{false: "committed", true: "replayed"}[receipt.Replayed]
	}
	return matches
}

type received struct {
	*http.Request
	body string
}

// fake returns a client of a node that gives these responses in turn, and the requests that it has received.
func fake(t *testing.T, config Config, responses []response) (*Client, func() []received) {
	var mutex sync.Mutex
	var seen []received
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		given := response{Body: []byte("{}")}
		if strings.HasPrefix(r.URL.Path, "/hung") {
			given.Fault = "silence"
		} else if err == nil && !strings.HasSuffix(r.URL.Path, "/health") {
			mutex.Lock()
			seen = append(seen, received{r, string(body)})
			given = responses[min(len(seen), len(responses))-1]
			if given.Fault == "echo" {
				// A lock's value is random, so only its first request tells it.
				given.Body = []byte(seen[0].body)
			}
			mutex.Unlock()
		}
		if given.Headers == nil {
			w.Header().Set("Drachma-Cluster", "c1")
		}
		for name, value := range given.Headers {
			w.Header().Set(name, value)
		}
		switch given.Fault {
		case "silence":
			<-r.Context().Done()
		case "half":
			io.WriteString(w, "{")
			w.(http.Flusher).Flush()
			panic(http.ErrAbortHandler)
		case "cut":
			panic(http.ErrAbortHandler)
		case "late":
			time.Sleep(waited)
			fallthrough
		default:
			w.WriteHeader(cmp.Or(given.Status, 200))
			w.Write(given.Body)
		}
	}))
	t.Cleanup(server.Close)
	config.Endpoints = append(config.Endpoints, server.URL+"/a", server.URL+"/b/v1/")
	if len(config.Endpoints) > 2 {
		config.Endpoints = slices.Delete(config.Endpoints, 1, 2)
	}
	config.Token, config.AttemptTimeout = "drm_secret\n", cmp.Or(config.AttemptTimeout, 30*time.Second)
	client, err := New(config)
	if err != nil {
		t.Fatal(err)
	}
	return client, func() []received {
		mutex.Lock()
		defer mutex.Unlock()
		return slices.Clone(seen)
	}
}

func TestRetries(t *testing.T) {
	for _, scenario := range rules.Scenarios {
		t.Run(scenario.Name, func(t *testing.T) {
			t.Parallel()
			config := Config{Cluster: scenario.Cluster, Timeout: scenario.TimeoutMs * time.Millisecond, AttemptTimeout: scenario.AttemptMs * time.Millisecond}
			if scenario.AIsClosed {
				config.Endpoints = []string{"http://127.0.0.1:2"}
			}
			client, seen := fake(t, config, named(scenario.Responses...))
			began := time.Now()
			receipt, err := client.Pay(t.Context(), "k", payment)
			equal(t, result(receipt, err), scenario.Result)
			equal(t, Code(err), cmp.Or(scenario.Code, Code(err)))
			equal(t, time.Since(began) >= scenario.AtLeastMs*time.Millisecond, true)
			visits := ""
			for _, r := range seen() {
				visits += r.URL.Path[1:2]
				headers := []string{r.Header.Get("Authorization"), r.Header.Get("Idempotency-Key"), r.Header.Get("Drachma-Cluster")}
				equal(t, headers, []string{"Bearer drm_secret", "k", "c1"})
				equal(t, r.body, seen()[0].body)
			}
			equal(t, visits, cmp.Or(scenario.Visits, visits))
		})
	}
}

func TestLaterCallsBeginAtTheEndpointThatWorked(t *testing.T) {
	client, seen := fake(t, Config{}, named("cut", "committed"))
	equal(t, result(client.Pay(t.Context(), "k", payment)), "committed")
	equal(t, result(client.Pay(t.Context(), "k", payment)), "committed")
	equal(t, seen()[2].URL.Path, "/b/v1/transactions")
}

func TestAContextEndsACall(t *testing.T) {
	client, _ := fake(t, Config{}, named("silence"))
	ctx, cancel := context.WithCancel(t.Context())
	time.AfterFunc(20*time.Millisecond, cancel)
	_, err := client.Pay(ctx, "k", payment)
	equal(t, errors.Is(err, ErrNotFinal) && errors.Is(err, context.Canceled), true)
	equal(t, strings.Contains(fmt.Sprintf("%+v %+v", client, err), "secret"), false)
}

func TestCallsThatEndInASlotOrInTheQueueLoseNoSlot(t *testing.T) {
	client, seen := fake(t, Config{Concurrency: 1}, named("silence", "committed"))
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan string)
	pay := func(ctx context.Context) { ended <- result(client.Pay(ctx, "k", payment)) }
	go pay(ctx)
	for len(seen()) == 0 {
		time.Sleep(time.Millisecond)
	}
	short, end := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer end()
	go pay(short)
	equal(t, <-ended, "unknown")
	go pay(t.Context())
	cancel()
	equal(t, slices.Sorted(slices.Values([]string{<-ended, <-ended})), []string{"committed", "unknown"})
	equal(t, len(seen()), 2)
}

func TestAGroupThatIsDownOccupiesSlotsBrieflyAndTurnsNoCallAwayFromItsNode(t *testing.T) {
	late := rules.Responses["unavailable"]
	late.Fault = "late"
	last := late
	last.Headers = rules.Responses["wait an hour"].Headers
	quick := last
	quick.Fault = ""
	client, seen := fake(t, Config{Concurrency: 1}, []response{last, late, rules.Responses["committed"], quick, rules.Responses["committed"]})
	for _, want := range []string{"unknown", "committed", "unknown", "committed"} {
		equal(t, result(client.Pay(t.Context(), "k", payment)), want)
	}
	var visits []string
	for _, r := range seen() {
		visits = append(visits, fmt.Sprint(r.URL.Path[1:2], " ", r.Header.Get("Prefer") == "wait=1, fail-fast"))
	}
	// The retry shows that the other node can do better. A node that has not even waited is at fault itself.
	equal(t, visits, []string{"a true", "a true", "b false", "b true", "a true"})
}

func TestAReadOrALateCancelIsAnsweredEvenAfterALostResponse(t *testing.T) {
	late := response{Status: 409, Body: []byte(`{"code":"already_committed","outcome":"refused"}`)}
	client, _ := fake(t, Config{}, append(named("cut", "denied", "cut"), late))
	_, err := client.Read(t.Context(), ReadsRequest{})
	equal(t, result(nil, err), "refused")
	_, err = client.Cancel(t.Context(), "k")
	equal(t, result(nil, err), "late")
}

func TestH25NoNameAddressesAnythingElse(t *testing.T) {
	client, seen := fake(t, Config{}, bodies("{}"))
	for _, key := range []string{"", " k", `"k"`, "k\n", strings.Repeat("k", 256)} {
		equal(t, result(client.Pay(t.Context(), key, payment)), "refused")
	}
	for _, name := range []string{"", ".", ".."} {
		_, err := client.Cancel(t.Context(), name)
		equal(t, result(nil, err), "refused")
	}
	client.Cancel(t.Context(), "a?b/../c#")
	equal(t, seen()[0].RequestURI, "/a/v1/transactions/a%3Fb%2F..%2Fc%23/cancel")
}

func TestANameCanSayItsHome(t *testing.T) {
	homes := load[struct {
		Formed []struct {
			Name, Account, Result string
			Ledger                int64
		}
		Malformed []string
	}]("../tests/names.json")
	for _, it := range homes.Formed {
		key, err := WithHome(it.Name, it.Ledger, it.Account)
		equal(t, key, it.Result)
		equal(t, errors.Is(err, ErrRefused), it.Result == "")
	}
	for _, ledger := range []int64{-1, 1 << 32} {
		_, err := WithHome("k", ledger, "a")
		equal(t, result(nil, err), "refused")
	}

	client, seen := fake(t, Config{}, bodies(`{"id": "refund@978:b", "outcome": "committed"}`))
	for _, key := range homes.Malformed {
		_, err := client.Pay(t.Context(), key, payment)
		equal(t, strings.Contains(fmt.Sprint(err), "a name has 1 to 255"), true)
	}
	equal(t, result(client.Reverse(t.Context(), "refund@978:b", "order@~42", AmountsRequest{Full: true})), "committed")
	equal(t, len(seen()), 1)
	equal(t, seen()[0].RequestURI, "/a/v1/transactions/order@~42/reverse")
	equal(t, seen()[0].Header.Get("Idempotency-Key"), "refund@978:b")
}

func TestZeroValuesAndBadTextAreRefusedOrKeepTheirMeaning(t *testing.T) {
	client, seen := fake(t, Config{}, named("committed"))
	for _, request := range []AmountsRequest{
		{},
		{Full: true, Hold: &NewHold{}},
		{Full: true, Transfers: []NewTransfer{{Amount: "all"}}},
		{Full: true, Writes: []Write{{Key: "\xe4"}}},
		{Full: true, Writes: []Write{{Key: "k", Put: Ptr("\xe4")}}},
		{Full: true, Metadata: map[string]string{"\xe4": ""}},
		{Full: true, Reference: "\xe4"},
	} {
		equal(t, result(client.Reverse(t.Context(), "k", "x", request)), "refused")
	}
	_, inBatch := client.Batch(t.Context(), []BatchItem{{ID: "k", Hold: &NewHold{}}})
	_, inQuery := client.Search("\xe4").Page(t.Context(), "")
	equal(t, []string{result(nil, inBatch), result(nil, inQuery)}, []string{"refused", "refused"})
	equal(t, len(seen()), 0)

	client.Reverse(t.Context(), "k", "x", AmountsRequest{
		Amounts:     []string{},
		Create:      []NewAccount{{Code: Ptr(0)}},
		EffectiveAt: At(time.Unix(1, 0)),
		Hold:        &NewHold{Expires: Ptr(false)},
		Writes:      []Write{{Key: "a", Add: 0}, {Key: "b", Delete: Ptr(false)}},
	})
	equal(t, seen()[0].body, `{"amounts":[],"create":[{"code":0,"ledger":"","name":""}],"effective_at":"1970-01-01T00:00:01Z",`+
		`"hold":{"expires":false},"writes":[{"key":"a","add":0},{"delete":false,"key":"b"}]}`)
}

func TestABatchRepeatsOnlyWhatHasNoFinalAnswer(t *testing.T) {
	results := func(first int, names ...string) string {
		for index, name := range names {
			body := rules.Responses[name].Body
			member := map[bool]string{true: "transaction", false: "problem"}[name == "committed"]
			names[index] = fmt.Sprintf(`{"id":"%d",%q:%s}`, first+index, member, body)
		}
		return `{"results":[` + strings.Join(names, ",") + `]}`
	}
	rounds := bodies(results(0, "committed", "denied", "unavailable", "unavailable", "unavailable"), results(2, "rejected", "denied", "unavailable"))
	client, seen := fake(t, Config{}, append(rounds, named("denied")...))
	items := []BatchItem{{ID: "0"}, {ID: "1"}, {ID: "2"}, {ID: "3"}, {ID: "4"}}
	outcomes, err := client.Batch(t.Context(), items)
	var got []string
	for _, outcome := range outcomes {
		got = append(got, outcome.ID+" "+result(outcome.Receipt, outcome.Err))
	}
	equal(t, err, nil)
	equal(t, got, []string{"0 committed", "1 refused", "2 rejected", "3 unknown", "4 unknown"})
	equal(t, seen()[1].body, `{"transactions":[{"id":"2"},{"id":"3"},{"id":"4"}]}`)
	_, err = client.Batch(t.Context(), items)
	equal(t, result(nil, err), "refused")
}

func TestABadPaymentInABatchIsNamed(t *testing.T) {
	client, seen := fake(t, Config{}, named("committed"))
	for _, bad := range []BatchItem{{ID: "bad", Hold: &NewHold{}}, {ID: "bad", Reference: "\xff"}} {
		_, err := client.Batch(t.Context(), []BatchItem{{ID: "good"}, bad})
		equal(t, result(nil, err), "refused")
		equal(t, strings.Contains(err.Error(), "because of bad: "), true)
		problem := err.(*Error).Problem
		equal(t, problem.ID+" "+problem.Pointer, "bad #/transactions/1")
	}
	equal(t, len(seen()), 0)
}

func TestAListContinuesAfterAnEmptyPageAndFetchesNoMoreThanNeeded(t *testing.T) {
	one := `{"data":[{"amount":"1"}],"next":"x"}`
	client, seen := fake(t, Config{}, append(bodies(one, `{"data":[],"next":"y"}`, `{"data":[{"amount":"2"}],"next":null}`, one, one), named("denied")...))
	statement := client.Statement("EUR", "a", Period{Since: At(time.Unix(0, 0))}).Limit(2)
	all := func() (rows []string) {
		for entry, err := range statement.All(t.Context()) {
			rows = append(rows, entry.Amount+Code(err))
		}
		return rows
	}
	equal(t, all(), []string{"1", "2"})
	for range statement.All(t.Context()) {
		break
	}
	equal(t, len(seen()), 4)
	equal(t, all(), []string{"1", "denied"})
	equal(t, seen()[2].URL.RawQuery, "cursor=y&limit=2&since=1970-01-01T00%3A00%3A00Z")
}

func TestACSVStatementIsNeverHalfAResponse(t *testing.T) {
	client, _ := fake(t, Config{}, slices.Concat(named("half"), bodies("at\r\n1\r\n2\r\n")))
	file, _ := client.StatementCSV(t.Context(), "EUR", "a", Period{})
	equal(t, string(file), "at\r\n1\r\n2\r\n")
}

func TestTheChangeStreamFollowsItsCursorOverEmptyPagesAndFailures(t *testing.T) {
	c, seen := fake(t, Config{}, slices.Concat(
		bodies(`{"transactions":[{"id":"1"},{"id":"2"}],"cursor":"x"}`, `{"transactions":[],"cursor":"y"}`),
		named("half"),
		bodies(`{"transactions":[{"id":"3","name":null}],"cursor":"z"}`),
		[]response{
			{Status: 410, Body: []byte(`{"code":"keys_trimmed","outcome":"refused"}`)},
			{Status: 409, Body: []byte(`{"code":"cursor_diverged","outcome":"refused"}`)},
		},
	))
	var ids, queries []string
	for transaction, err := range c.Changes(ChangeFilter{Keys: Ptr("")}).All(t.Context(), "now") {
		ids = append(ids, transaction.ID+Code(err))
		equal(t, errors.Is(err, ErrKeysTrimmed), err != nil)
	}
	equal(t, ids, []string{"1", "2", "3", "keys_trimmed"})
	for _, request := range seen() {
		queries = append(queries, request.URL.RawQuery)
	}
	equal(t, queries, []string{"from=now&keys=", "from=x&keys=", "from=y&keys=", "from=y&keys=", "from=z&keys="})
	_, err := c.Changes(ChangeFilter{}).Page(t.Context(), "")
	equal(t, errors.Is(err, ErrCursorDiverged), true)
}

func TestAReportPassesANodeThatHangsAndGetsAllOfItsTimeInOneAttemptOutsideTheSlotsOfPayments(t *testing.T) {
	responses := append([]response{{Body: []byte("label\r\n"), Fault: "late"}}, named("committed")...)
	c, seen := fake(t, Config{Timeout: time.Hour, Concurrency: 1}, responses)
	c.endpoints[0], c.attemptTimeout = strings.Replace(c.endpoints[0], "/a/", "/hung/", 1), waited/3
	report := make(chan []byte, 1)
	go func() {
		file, _ := c.ReportCSV(t.Context(), "EUR", ReportOptions{NoBalances: true})
		report <- file
	}()
	for len(seen()) == 0 {
		time.Sleep(time.Millisecond)
	}
	c.slots.mutex.Lock()
	equal(t, c.slots.first.taken, 0)
	c.slots.mutex.Unlock()
	equal(t, string(<-report), "label\r\n")
	equal(t, seen()[0].URL.String(), "/b/v1/ledgers/EUR/report?balances=false&format=csv")
	equal(t, seen()[0].Header.Get("Prefer"), "wait=900")
}

func TestAReportThatHasFailedOrHasTakenMostOfItsTimeIsNotBegunAgain(t *testing.T) {
	failed, late := response{Status: 503, Body: []byte(`{"code":"report_failed","outcome":"unknown"}`)}, rules.Responses["unavailable"]
	late.Fault = "late"
	c, _ := fake(t, Config{}, append([]response{failed, late}, bodies("{}")...))
	_, err := c.Report(t.Context(), "EUR", ReportOptions{})
	equal(t, result(nil, err)+" "+Code(err), "unknown report_failed")
	ctx, end := context.WithTimeout(t.Context(), 2*waited)
	defer end()
	_, err = c.Report(ctx, "EUR", ReportOptions{})
	equal(t, result(nil, err), "unknown")
}

func TestAClosingGetsAllOfItsTimeAndAfterALostResponseOnlyALaterClosingSettlesIt(t *testing.T) {
	later := response{Status: 409, Body: []byte(`{"code":"already_closed","outcome":"refused"}`)}
	c, seen := fake(t, Config{Timeout: time.Hour}, append(named("cut", "denied", "cut"), later))
	for _, want := range []string{"unknown denied", "refused already_closed"} {
		_, err := c.ClosePeriod(t.Context(), "EUR", ClosePeriodRequest{Before: "1970-01-01T00:00:01Z", DryRun: true})
		equal(t, result(nil, err)+" "+Code(err), want)
	}
	equal(t, seen()[0].body, `{"before":"1970-01-01T00:00:01Z","dry_run":true}`)
	equal(t, seen()[0].Header.Get("Prefer"), "wait=900")
}

func TestEveryRequestOfTheOpenAPIDocumentHasAMethod(t *testing.T) {
	c, seen := fake(t, Config{}, []response{value(`{"id":"x","outcome":"committed"}`, 1)})
	ctx := t.Context()
	c.Keys().Get(ctx, "x")
	c.Keys().Put(ctx, "x", nil, PutOptions{})
	c.Keys().Delete(ctx, "x", DeleteOptions{})
	c.Keys().Transact(ctx, KeyTransaction{})
	for range c.Keys().List(ctx, "x") {
	}
	c.Pay(ctx, "x", payment)
	c.Capture(ctx, "x", "x", AmountsRequest{Full: true})
	c.Release(ctx, "x", "x", TransactionRequest{})
	c.Reverse(ctx, "x", "x", AmountsRequest{Full: true})
	c.Cancel(ctx, "x")
	c.Batch(ctx, []BatchItem{{ID: "x"}})
	c.Transaction(ctx, "x")
	c.Search("x").Page(ctx, "")
	c.DefineLedger(ctx, "x", LedgerRequest{})
	c.Ledger(ctx, "x")
	c.Ledgers().Page(ctx, "")
	c.TrialBalance(ctx, "x")
	c.CreateAccount(ctx, "x", "x", AccountRequest{})
	c.Account(ctx, "x", "x")
	c.CloseAccount(ctx, "x", "x")
	c.Accounts("x").Page(ctx, "")
	c.Statement("x", "x", Period{}).Page(ctx, "")
	c.Holds("x", "x").Page(ctx, "")
	c.Read(ctx, ReadsRequest{})
	c.Changes(ChangeFilter{}).Page(ctx, "")
	c.Events(EventFilter{}).Page(ctx, "")
	c.Chart(ctx, "x")
	c.SetChart(ctx, "x", Chart{})
	c.Report(ctx, "x", ReportOptions{})
	c.ClosePeriod(ctx, "x", ClosePeriodRequest{})
	c.Closing(ctx, "x")
	c.LedgerUpdates("x").Page(ctx, "")
	c.Updates("x", "x", Period{}).Page(ctx, "")
	c.Whoami(ctx)
	c.Cluster(ctx, time.Minute)
	var sent, documented []string
	for _, r := range seen() {
		sent = append(sent, r.Method+" "+r.URL.Path[2:])
	}
	for path, methods := range load[struct{ Paths map[string]map[string]any }]("../../services/http/openapi.json").Paths {
		for method := range methods {
			if !regexp.MustCompile(`health|session|openapi|problems`).MatchString(path) {
				documented = append(documented, strings.ToUpper(method)+" "+regexp.MustCompile(`{\w+}`).ReplaceAllString(path, "x"))
			}
		}
	}
	slices.Sort(sent)
	slices.Sort(documented)
	equal(t, sent, documented)
}

func TestMistakesInTheConfigShowAtOnce(t *testing.T) {
	good := []string{"http://localhost:7100"}
	for _, config := range []Config{{Token: "t"}, {Endpoints: []string{"localhost:7100"}, Token: "t"}, {Endpoints: good}, {Endpoints: good, Token: "t", Timeout: -1}, {Endpoints: good, Token: "t", Concurrency: -1}} {
		if _, err := New(config); err == nil {
			t.Errorf("%+v was accepted", config)
		}
	}
}
