// Sends requests, and repeats them over the endpoints. docs/guides/http.md#generate-a-client explains the rules.

package drachma

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	// waited is the time after which a node that reports "unavailable" has waited for a group.
	waited               = 500 * time.Millisecond
	longestWaitSeconds   = 30
	longestReportSeconds = 900
	// longestResponse is far above any page.
	longestResponse = 256 << 20
)

var validSegment = regexp.MustCompile(`^[\w+/~{(-]`)

// route is a path after /v1, or the reason why there is none.
type route struct {
	text string
	err  error
}

// path builds a route in which no name can address anything else, as "a?b" or ".." would.
func path(format string, names ...string) route {
	escaped := make([]any, len(names))
	for index, name := range names {
		if !validSegment.MatchString(name) {
			return route{err: invalid("%q is not a name", name)}
		}
		// Some proxies take a plus sign for a space.
		escaped[index] = strings.ReplaceAll(url.PathEscape(name), "+", "%2B")
	}
	return route{text: fmt.Sprintf(format, escaped...)}
}

type request struct {
	method string
	path   route
	query  url.Values
	header map[string]string
	// body is sent as it is if it is a []byte, and otherwise as JSON.
	body any
	// name is that of a payment, and idempotencyKey that of a write of keys.
	name, idempotencyKey string
	// advice replaces the advice to repeat a call that has no final answer.
	advice string
	// writes says whether the request can change anything.
	writes bool
	// polls says whether the node holds it until there is something new.
	polls bool
	// isLong says whether it may take minutes. A retry would begin the work again, so an attempt gets all of the call's time.
	isLong bool
	// needsWatch says that a page of keys without that cursor counts as no response.
	needsWatch bool
}

// decoder is a result that reads a successful response itself. If it fails, the attempt counts as unanswered.
type decoder interface {
	decode(r request, header http.Header, body []byte) error
}

// answer is a node's response.
type answer struct {
	header  http.Header
	problem *Problem
}

func (a answer) retryAfter() time.Duration {
	seconds, _ := strconv.ParseUint(a.header.Get("Retry-After"), 10, 32)
	return time.Duration(seconds) * time.Second
}

func (a answer) hasFailedFast() bool {
	return a.header.Get("Preference-Applied") == "fail-fast"
}

// call is one call of the client, with all its attempts.
type call struct {
	client   *Client
	ctx      context.Context
	endpoint int32
	attempt  time.Duration
	backoff  backoff
	pool     *pool
	// tried has the endpoints that have failed in this round, and foreign those of another cluster.
	tried, foreign []int32
	isRetry        bool
	// waitsForGroup says that a node has found its group unavailable. Its retries then stay out of the way of other calls.
	waitsForGroup bool
	// isHurried has the node give up soon, so that calls for a group that is down do not take all slots.
	isHurried bool
	// failsFast has the node not wait at all if it knows that the group is down.
	failsFast bool
	// inDoubt says that an attempt without an answer may have taken effect. A refusal then proves nothing.
	inDoubt bool
}

func (c *Client) begin(ctx context.Context) (*call, context.CancelFunc) {
	end := func() {}
	if _, has := ctx.Deadline(); !has {
		ctx, end = context.WithTimeout(ctx, c.timeout)
	}
	return &call{client: c, ctx: ctx, attempt: c.attemptTimeout}, end
}

// fetch makes a call with a single request.
func fetch[T any](ctx context.Context, client *Client, r request) (*T, error) {
	c, end := client.begin(ctx)
	defer end()
	result, _, err := send[T](c, r)
	return result, err
}

// send repeats a request until a node answers it or the time is up. T is the type of its JSON, []byte for CSV,
// or a decoder.
func send[T any](c *call, r request) (*T, http.Header, error) {
	if r.path.err != nil {
		return nil, nil, r.path.err
	}
	body, err := encode(r.body, r.query)
	if err != nil {
		return nil, nil, err
	}
	var got answer
	for c.enter(r) {
		result, began := new(T), time.Now()
		var isFinal bool
		if got, isFinal, err = c.inSlot(r, body, result); isFinal {
			if got.problem != nil {
				return nil, nil, errorOf(got.problem, c.inDoubt)
			}
			return result, got.header, nil
		}
		if c.isHopeless(r, got.problem, time.Since(began)) || !c.pause(got.retryAfter()) {
			break
		}
	}
	return nil, nil, c.giveUp(r, got.problem, err)
}

// isHopeless says that another attempt would fail after the same work, and hide the node's advice.
func (c *call) isHopeless(r request, problem *Problem, took time.Duration) bool {
	deadline, _ := c.ctx.Deadline()
	isTooLong := r.isLong && took > time.Until(deadline)
	return problem != nil && (problem.Code == "report_failed" || problem.Code == "unavailable" && isTooLong)
}

// enter takes a slot, and then chooses the endpoint. It returns false if the call ends first.
func (c *call) enter(r request) bool {
	slots := c.client.slots
	switch {
	case r.polls || r.isLong:
		c.pool = &slots.changes
	case c.waitsForGroup:
		c.pool = &slots.retries
	default:
		c.pool = &slots.first
	}
	isCrowded, ok := slots.take(c.ctx, c.pool)
	if ok {
		c.isHurried, c.endpoint = isCrowded && !c.isRetry, c.client.preferred.Load()
		c.failsFast = isCrowded && c.pool == &slots.first
		for slices.Contains(c.tried, c.endpoint) {
			c.endpoint = c.following()
		}
	}
	return ok
}

func (c *call) following() int32 {
	return (c.endpoint + 1) % int32(len(c.client.endpoints))
}

// inSlot makes an attempt, and gives its slot back, even if the caller's Transport panics.
func (c *call) inSlot(r request, body []byte, result any) (got answer, isFinal bool, err error) {
	began, client := time.Now(), c.client
	defer func() {
		took := time.Since(began)
		switch {
		case isFinal:
			if slices.Contains(c.tried, client.preferred.Load()) {
				client.preferred.Store(c.endpoint)
			}
			client.slots.answered(c.pool)
			return
		case got.problem != nil && got.problem.Code == "unavailable" && (took >= waited || got.hasFailedFast()):
			// The node works, and may serve calls for other groups.
			client.slots.release(c.pool)
			c.waitsForGroup = true
		default:
			if !errors.Is(c.ctx.Err(), context.Canceled) {
				client.preferred.CompareAndSwap(c.endpoint, c.following())
			}
			client.slots.close(c.pool, got.retryAfter())
		}
		if took > c.attempt/2 {
			c.attempt *= 2
		}
	}()
	got, err = c.try(r, body, result)
	switch {
	case err != nil || got.problem == nil:
		return got, err == nil, err
	case got.problem.Code == "wrong_cluster":
		if !slices.Contains(c.foreign, c.endpoint) {
			c.foreign = append(c.foreign, c.endpoint)
		}
		return got, len(c.foreign) == len(client.endpoints), nil
	}
	return got, got.problem.Outcome != ProblemOutcomeUnknown && got.problem.Code != "request_timeout", nil
}

// giveUp describes a call whose last attempt ended with a problem or with err, or that has made none.
func (c *call) giveUp(r request, problem *Problem, err error) *Error {
	e := &Error{Kind: ErrNotFinal, Code: "no_response", Problem: problem}
	switch where := c.client.endpoints[c.endpoint]; {
	case problem != nil:
		e.Code, e.detail = problem.Code, fmt.Sprintf("last attempt, at %s: %s", where, problem.Detail)
	case err != nil:
		e.detail, e.causes = fmt.Sprintf("last attempt, at %s: %v", where, err), []error{err}
	default:
		e.detail = "the call ended before it was its turn"
	}
	if r.advice != "" {
		e.detail = r.advice + "; " + e.detail
	} else if r.name != "" {
		e.detail = fmt.Sprintf("money may have moved: repeat the call with the name %s, or cancel it; %s", r.name, e.detail)
	} else if r.idempotencyKey != "" {
		e.detail = fmt.Sprintf("the write may have taken effect: repeat it only with the idempotency key %s; %s", r.idempotencyKey, e.detail)
	}
	if c.ctx.Err() != nil {
		e.causes = append(e.causes, c.ctx.Err())
	} else if e.Code != "report_failed" {
		e.causes = append(e.causes, context.DeadlineExceeded)
	}
	return e
}

// pause waits before a retry at another endpoint. It returns false if there is no time for one.
func (c *call) pause(asked time.Duration) bool {
	c.isRetry = true
	if c.tried = append(c.tried, c.endpoint); len(c.tried) == len(c.client.endpoints) {
		c.tried = nil
	}
	wait := asked + c.backoff.next()
	if deadline, _ := c.ctx.Deadline(); wait >= time.Until(deadline) {
		return false
	}
	return sleep(c.ctx, wait)
}

// sleep returns false if ctx ends first.
func sleep(ctx context.Context, wait time.Duration) bool {
	select {
	case <-time.After(wait):
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// try makes one attempt.
func (c *call) try(r request, body []byte, result any) (answer, error) {
	// If the response to the first write were lost, its retry could reach another cluster, and pay there too.
	// And a node that hangs must not get all the time of a long request.
	if r.isLong || r.writes && c.client.cluster.Load() == nil {
		if got, err := c.exchange(request{method: "GET", path: path("/health")}, nil, &Health{}); err != nil || got.problem != nil {
			return got, err
		}
	}
	got, err := c.exchange(r, body, result)
	var op *net.OpError
	isUnsent := errors.As(err, &op) && op.Op == "dial"
	if r.writes && (err != nil && !isUnsent || got.problem != nil && got.problem.Outcome == ProblemOutcomeUnknown) {
		c.inDoubt = true
	}
	return got, err
}

// exchange sends a request once. It fails unless a node of the cluster responds completely.
func (c *call) exchange(r request, body []byte, result any) (answer, error) {
	limit, longest := c.attempt, longestWaitSeconds
	if r.isLong {
		limit, longest = (longestReportSeconds+1)*time.Second, longestReportSeconds
	} else if c.isHurried {
		longest = 1
	}
	ctx, end := context.WithTimeout(c.ctx, limit)
	defer end()
	address := c.client.endpoints[c.endpoint] + r.path.text
	if len(r.query) > 0 {
		address += "?" + r.query.Encode()
	}
	out, err := http.NewRequestWithContext(ctx, r.method, address, bytes.NewReader(body))
	if err != nil {
		return answer{}, err
	}
	if r.writes {
		// With GetBody, net/http silently resends a request that has an Idempotency-Key, and hides the lost attempt.
		out.GetBody = nil
	}
	deadline, _ := ctx.Deadline()
	wait := min(max(int(time.Until(deadline).Round(time.Second).Seconds())-1, 1), longest)
	out.Header.Set("Authorization", "Bearer "+c.client.token())
	prefer := fmt.Sprintf("wait=%d", wait)
	if c.failsFast {
		prefer += ", fail-fast"
	}
	out.Header.Set("Prefer", prefer)
	if cluster := c.client.cluster.Load(); cluster != nil {
		out.Header.Set("Drachma-Cluster", *cluster)
	}
	if r.name != "" {
		out.Header.Set("Idempotency-Key", r.name)
	}
	if r.idempotencyKey != "" {
		// Under the canonical spelling, net/http would silently resend a request without a body, such as a deletion.
		out.Header["idempotency-key"] = []string{r.idempotencyKey}
	}
	for name, value := range r.header {
		out.Header.Set(name, value)
	}
	if _, isValue := r.body.([]byte); isValue {
		out.Header.Set("Content-Type", "application/octet-stream")
	} else if body != nil {
		out.Header.Set("Content-Type", "application/json")
	}
	response, err := c.client.http.Do(out)
	if err != nil {
		return answer{}, err
	}
	defer response.Body.Close()
	problem, err := c.read(r, response, result)
	if err != nil {
		err = fmt.Errorf("status %d: %w", response.StatusCode, err)
	}
	return answer{header: response.Header, problem: problem}, err
}

// read parses a response into result, or returns its problem.
func (c *call) read(r request, response *http.Response, result any) (*Problem, error) {
	cluster := response.Header.Get("Drachma-Cluster")
	if cluster == "" {
		return nil, errors.New("no Drachma-Cluster header, so not from a node")
	}
	c.client.cluster.CompareAndSwap(nil, &cluster)
	if own := *c.client.cluster.Load(); cluster != own && response.StatusCode != http.StatusMisdirectedRequest {
		return nil, fmt.Errorf("a response from cluster %s instead of %s", cluster, own)
	}
	text, err := io.ReadAll(http.MaxBytesReader(nil, response.Body, longestResponse))
	if err != nil {
		return nil, err
	}
	if response.StatusCode/100 != 2 {
		var problem Problem
		if json.Unmarshal(text, &problem) != nil || problem.Code == "" {
			return nil, errors.New("an unexpected body")
		}
		return &problem, nil
	}
	if own, is := result.(decoder); is {
		return nil, own.decode(r, response.Header, text)
	}
	if csv, is := result.(*[]byte); is {
		*csv = text
		return nil, nil
	}
	if err := json.Unmarshal(text, result); err != nil {
		return nil, err
	}
	if paid, is := result.(*Receipt); is && (paid.ID != r.name || paid.Outcome != OutcomeCommitted) {
		return nil, errors.New("an unexpected body")
	}
	return nil, nil
}
