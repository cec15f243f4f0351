// Package drachma is a client for the HTTP API of Drachma, a sharded, replicated ledger.
//
// Every payment has a name that you choose, and takes effect at most once under it:
//
//	receipt, err := client.Pay(ctx, "order-4711", drachma.TransactionRequest{
//		Transfers: []drachma.NewTransfer{{Ledger: "EUR", From: "customer:alice", To: "seller:bob", Amount: "20.00"}},
//	})
//
// Every method retries until it has an answer or its context ends. Only a nil error and [ErrRejected] end a payment.
//
// Amounts are decimal strings, with a point if their ledger has a scale. An optional field with its zero value is not
// sent, so that its default applies. No default means "everything": set Sweep, Full or Expires for that.
package drachma

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/http"
	"regexp"
	"strings"
	"sync/atomic"
	"time"
)

// Config says how to reach a cluster.
type Config struct {
	// Endpoints are the URLs of one or more nodes, such as http://127.0.0.1:7100. The client uses the first until it
	// fails, then the next.
	Endpoints []string
	// Token is from `drachma access token create`.
	Token string
	// Cluster is the cluster's id, so that no other cluster accepts a request. The default is that of the first node
	// that responds.
	Cluster string
	// Timeout limits a call with all its attempts, unless its context has a deadline. The default is 30 s.
	Timeout time.Duration
	// AttemptTimeout limits a call's first attempt. It doubles after an attempt that was too slow. The default is 6 s.
	AttemptTimeout time.Duration
	// Concurrency is the most attempts in progress at once; further calls wait. Retries for a group that is down
	// may have a quarter as many in addition, and so may streams, watches and reports together. The default is 128.
	Concurrency int
	// Transport sends the requests, for example with your own certificate authorities. It must not retry.
	Transport http.RoundTripper
}

// Client is a client of a cluster. It is safe for concurrent use, and one serves a whole process.
type Client struct {
	endpoints []string
	// token is a function, so that printing a Client does not reveal it.
	token          func() string
	timeout        time.Duration
	attemptTimeout time.Duration
	http           http.Client
	slots          *slots
	cluster        atomic.Pointer[string]
	// preferred is the index of the endpoint at which calls begin.
	preferred atomic.Int32
}

var (
	validEndpoint = regexp.MustCompile(`^https?://[^\s/?#@]+(/[^\s?#]*)?$`)
	validToken    = regexp.MustCompile(`^[!-~]+$`)
)

// New returns a client. It sends nothing, and fails only if config is malformed.
func New(config Config) (*Client, error) {
	token := strings.TrimSpace(config.Token)
	switch {
	case len(config.Endpoints) == 0:
		return nil, errors.New("drachma: Config.Endpoints needs a URL such as http://127.0.0.1:7100")
	case !validToken.MatchString(token):
		return nil, errors.New("drachma: Config.Token must be a token from `drachma access token create`")
	case config.Timeout < 0 || config.AttemptTimeout < 0 || config.Concurrency < 0:
		return nil, errors.New("drachma: timeouts and Config.Concurrency cannot be negative")
	}
	c := &Client{
		token:          func() string { return token },
		timeout:        cmp.Or(config.Timeout, 30*time.Second),
		attemptTimeout: cmp.Or(config.AttemptTimeout, 6*time.Second),
		slots:          newSlots(cmp.Or(config.Concurrency, 128)),
	}
	for _, endpoint := range config.Endpoints {
		if endpoint = strings.TrimSpace(endpoint); !validEndpoint.MatchString(endpoint) {
			return nil, fmt.Errorf("drachma: the endpoint %q is not a URL such as http://127.0.0.1:7100", endpoint)
		}
		c.endpoints = append(c.endpoints, strings.TrimSuffix(strings.TrimRight(endpoint, "/"), "/v1")+"/v1")
	}
	if config.Cluster != "" {
		c.cluster.Store(&config.Cluster)
	}
	c.http.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	if c.http.Transport = config.Transport; c.http.Transport == nil {
		connections := c.slots.first.size + c.slots.retries.size + c.slots.changes.size
		c.http.Transport = &http.Transport{
			Proxy:               http.ProxyFromEnvironment,
			MaxConnsPerHost:     connections,
			MaxIdleConnsPerHost: connections,
			// Idle connections end before a node would close them.
			IdleConnTimeout: time.Minute,
			// Connecting continues after its attempt has ended, and counts towards the maximum.
			DialContext:         (&net.Dialer{Timeout: c.attemptTimeout}).DialContext,
			TLSHandshakeTimeout: c.attemptTimeout,
			ForceAttemptHTTP2:   true,
		}
	}
	return c, nil
}

// Close closes the idle connections. The client remains usable.
func (c *Client) Close() {
	c.http.CloseIdleConnections()
}

// Ptr returns a pointer to value, for the few optional fields in which false or "" is a value.
func Ptr[T any](value T) *T {
	return &value
}
