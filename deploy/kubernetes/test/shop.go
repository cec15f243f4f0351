// A shop that pays through the Service and keeps its own books. scenario.sh controls it over HTTP.
//
// Payment number n moves the amount n, so that a statement shows how often each one was posted, under whatever name.
// A payment has failed if its first request gets anything but 201. The shop then repeats it until it commits.
package main

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"
)

const (
	api       = "https://drachma.drachma.svc:7100/v1"
	customers = 8
	interval  = 400 * time.Millisecond
)

var (
	// One client keeps its connection, and so meets nodes that shut down. If the node closes that connection, Go sends
	// the request again on a new one. The other client connects for each payment, and so meets every endpoint.
	pooled = &http.Client{Timeout: 40 * time.Second, Transport: &http.Transport{DialTLS: dial}}
	fresh  = &http.Client{Timeout: 40 * time.Second, Transport: &http.Transport{DialTLS: dial, DisableKeepAlives: true}}

	// Each payment holds this for reading, so a writer sees no payment in flight.
	counter sync.RWMutex

	books struct {
		sync.Mutex
		// The payments 1 to count have begun.
		count int
		// The count at the last check.
		checked int
		// These three begin again at each check.
		paid, failed int
		slowest      time.Duration
	}

	// The names of the payments for which a webhook has arrived.
	announced sync.Map
)

// dial reads the trusted CAs for each connection. A restart, as other applications need for that, would lose the books.
func dial(network, address string) (net.Conn, error) {
	trusted, err := os.ReadFile("/etc/shop/ca.pem")
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(trusted)
	return tls.DialWithDialer(&net.Dialer{Timeout: 30 * time.Second}, network, address, &tls.Config{RootCAs: roots})
}

// call sends one request, and returns the response's body if it has the expected status.
func call(client *http.Client, method, path, name, body string, expected int) ([]byte, error) {
	request, err := http.NewRequest(method, api+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	request.Header.Set("Authorization", "Bearer "+strings.TrimSpace(os.Getenv("TOKEN")))
	request.Header.Set("Prefer", "wait=30")
	if name != "" {
		request.Header.Set("Idempotency-Key", name)
		request.Header.Set("Content-Type", "application/json")
	}
	response, err := client.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	content, err := io.ReadAll(response.Body)
	if response.StatusCode != expected {
		return nil, fmt.Errorf("%s %s: %s: %s", method, path, response.Status, content)
	}
	return content, err
}

func get(path string, result any) error {
	content, err := call(pooled, "GET", path, "", "", http.StatusOK)
	if err != nil {
		return err
	}
	return json.Unmarshal(content, result)
}

func pay(client *http.Client, prefix string, n int) error {
	body := fmt.Sprintf(`{"transfers":[{"ledger":"shop","from":"bank","to":"customer-%d","amount":"%d"}]}`,
		n%customers, n)
	_, err := call(client, "POST", "/transactions", prefix+strconv.Itoa(n), body, http.StatusCreated)
	return err
}

// book enters the next payment, and returns its number.
func book() int {
	books.Lock()
	defer books.Unlock()
	books.count++
	return books.count
}

func payNext(client *http.Client) {
	counter.RLock()
	defer counter.RUnlock()
	n := book()
	start := time.Now()
	attempts := 1
	for ; ; attempts++ {
		err := pay(client, "shop-", n)
		if err == nil {
			break
		}
		log.Printf("payment %d, attempt %d: %v", n, attempts, err)
		time.Sleep(time.Second)
	}
	books.Lock()
	defer books.Unlock()
	books.paid++
	books.slowest = max(books.slowest, time.Since(start))
	if attempts > 1 {
		books.failed++
	}
}

// postings returns how often each amount is in the account's statement.
func postings(account string) (map[int]int, error) {
	found := map[int]int{}
	for query := "limit=1000"; ; {
		var page struct {
			Data []struct {
				Amount int `json:",string"`
			}
			Next *string
		}
		if err := get("/ledgers/shop/accounts/"+account+"/entries?"+query, &page); err != nil {
			return nil, err
		}
		for _, entry := range page.Data {
			found[entry.Amount]++
		}
		if page.Next == nil {
			return found, nil
		}
		query = "limit=1000&cursor=" + *page.Next
	}
}

// differences compares every statement and balance with the books. A payment has two entries.
func differences() (string, error) {
	expected := map[string][]int{}
	for n := 1; n <= books.count; n++ {
		customer := fmt.Sprintf("customer-%d", n%customers)
		expected[customer] = append(expected[customer], n)
		expected["bank"] = append(expected["bank"], -n)
	}
	var missing, extra, wrong int
	for account, amounts := range expected {
		found, err := postings(account)
		if err != nil {
			return "", err
		}
		balance := 0
		for _, amount := range amounts {
			balance += amount
			found[amount]--
		}
		for amount, surplus := range found {
			missing += max(-surplus, 0)
			extra += max(surplus, 0)
			if surplus != 0 {
				log.Printf("%s has %+d entries of %d", account, surplus, amount)
			}
		}
		var actual struct{ Balance string }
		if err := get("/ledgers/shop/accounts/"+account, &actual); err != nil {
			return "", err
		}
		if actual.Balance != strconv.Itoa(balance) {
			wrong++
		}
	}
	return fmt.Sprintf("%d missing entries, %d extra entries, %d wrong balances", missing, extra, wrong), nil
}

// check pays once more, and reports on the payments since the last check, and on the whole ledger.
func check() (string, error) {
	payNext(fresh)
	counter.Lock()
	defer counter.Unlock()
	found, err := differences()
	report := fmt.Sprintf("%d paid, %d failed, slowest %.1f s; %s",
		books.paid, books.failed, books.slowest.Seconds(), found)
	books.checked = books.count
	books.paid = 0
	books.failed = 0
	books.slowest = 0
	return report, err
}

// receive records a webhook.
func receive(response http.ResponseWriter, request *http.Request) {
	var event struct{ Data struct{ ID string } }
	if err := json.NewDecoder(request.Body).Decode(&event); err != nil {
		http.Error(response, err.Error(), http.StatusBadRequest)
		return
	}
	announced.Store(event.Data.ID, true)
}

// webhooks counts the payments up to the last check for which no webhook has arrived.
func webhooks() (string, error) {
	lacking := 0
	for n := 1; n <= books.checked; n++ {
		if _, found := announced.Load("shop-" + strconv.Itoa(n)); !found {
			lacking++
		}
	}
	return fmt.Sprintf("%d payments lack a webhook", lacking), nil
}

// forget drops the record of webhooks, to show that a restored cluster sends them all again.
func forget() (string, error) {
	announced.Clear()
	return "forgotten", nil
}

// repeat sends a sample of the old payments again. This would also mend a lost one, so call it only after a check.
func repeat() (string, error) {
	counter.Lock()
	defer counter.Unlock()
	for n := 1; n <= books.count; n += 13 {
		if err := pay(pooled, "shop-", n); err != nil {
			return "", err
		}
	}
	return "repeated", nil
}

// plant loses one payment and doubles another, to prove that a check notices both.
func plant() (string, error) {
	return "planted", pay(pooled, "double-", book()-1)
}

func handle(path string, command func() (string, error)) {
	http.HandleFunc(path, func(response http.ResponseWriter, _ *http.Request) {
		report, err := command()
		if err != nil {
			http.Error(response, err.Error(), http.StatusBadGateway)
			return
		}
		fmt.Fprintln(response, report)
	})
}

func main() {
	for _, client := range []*http.Client{pooled, fresh} {
		go func() {
			for range time.Tick(interval) {
				payNext(client)
			}
		}()
	}
	handle("/check", check)
	handle("/webhooks", webhooks)
	handle("/forget", forget)
	handle("/repeat", repeat)
	handle("/plant", plant)
	handle("/pause", func() (string, error) { counter.Lock(); return "paused", nil })
	handle("/resume", func() (string, error) { counter.Unlock(); return "resumed", nil })
	go func() { log.Fatal(http.ListenAndServe(":8081", http.HandlerFunc(receive))) }()
	log.Fatal(http.ListenAndServe("127.0.0.1:8080", nil))
}
