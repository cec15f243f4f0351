package drachma

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"net/http"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// Keys has the calls on keys. A key is a string of any bytes.
//
// A write takes effect at most once, however often the client retries it. If a condition fails, it writes nothing, and
// the error is [ErrRejected] with the code "precondition_failed".
type Keys struct {
	client         *Client
	idempotencyKey string
}

// Keys returns the calls on keys.
func (c *Client) Keys() Keys {
	return Keys{client: c}
}

// WithIdempotencyKey is for one write that you may repeat after [ErrNotFinal]: make both calls with the same name, which
// has the form of a payment's.
func (k Keys) WithIdempotencyKey(name string) Keys {
	k.idempotencyKey = name
	return k
}

// KeyEntry is a key that exists.
type KeyEntry struct {
	Key   string
	Value []byte
	// Revision is greater after each write of the key, even after a deletion.
	Revision uint64
	// ExpiresAt is zero if the key never expires.
	ExpiresAt time.Time
}

// Get returns a key's entry, linearizably, or nil if it does not exist.
func (k Keys) Get(ctx context.Context, key string) (*KeyEntry, error) {
	entry, err := fetch[KeyEntry](ctx, k.client, aboutKey("GET", key))
	if Code(err) == "no_such_key" {
		return nil, nil
	}
	if err == nil {
		entry.Key = key
	}
	return entry, err
}

// PutOptions are the lifetime and the condition of a put. The zero value has neither.
type PutOptions struct {
	// TTL is the time after which the key expires. Without one it never does, even if it had an expiry.
	TTL time.Duration
	// IfRevision requires the key to have this revision. No key has revision 0, so that is refused: use IfAbsent.
	IfRevision *uint64
	// IfAbsent requires the key not to exist.
	IfAbsent bool
}

// Put sets a key, and returns its new revision.
func (k Keys) Put(ctx context.Context, key string, value []byte, options PutOptions) (uint64, error) {
	return k.put(ctx, putting(key, value, options))
}

func (k Keys) put(ctx context.Context, r request) (uint64, error) {
	revision, err := k.write(ctx, k.once(r))
	if err == nil && revision == 0 {
		detail := "the put took effect before the cluster was restored, so its revision is lost"
		return 0, &Error{Kind: ErrResultLost, Code: "result_lost", detail: detail}
	}
	return revision, err
}

// DeleteOptions are the condition of a deletion. The zero value has none.
type DeleteOptions struct {
	// IfRevision requires the key to have this revision. No key has revision 0, so that is refused.
	IfRevision *uint64
}

// Delete deletes a key, and returns whether it existed.
func (k Keys) Delete(ctx context.Context, key string, options DeleteOptions) (bool, error) {
	done, err := fetch[KeyDeleteResult](ctx, k.client, k.once(deleting(key, options.IfRevision)))
	return err == nil && done.Deleted, err
}

// Add adds to the number in a key, and returns the sum. A missing key counts as 0.
//
// [ErrRejected] has the code "not_a_number" or "overflow". [ErrResultLost] means that it has added, but the response was
// lost and the key has been written again since.
func (k Keys) Add(ctx context.Context, key string, delta int64) (int64, error) {
	add := KeyWrite{Key: hex.EncodeToString([]byte(key)), Hex: true, Add: delta}
	commit, err := k.Transact(ctx, KeyTransaction{Writes: []KeyWrite{add}})
	if err != nil {
		return 0, err
	}
	if len(commit.Results) > 0 {
		return commit.Results[0], nil
	}
	if entry, _ := k.Get(ctx, key); entry != nil && entry.Revision == commit.Revision {
		if sum, err := strconv.ParseInt(string(entry.Value), 10, 64); err == nil {
			return sum, nil
		}
	}
	detail := fmt.Sprintf("%d was added to %.80q, but the sum is lost; do not add it again", delta, key)
	return 0, &Error{Kind: ErrResultLost, Code: "result_lost", detail: detail}
}

// KeyCommit is a transaction that took effect. Results and Reads are nil if a retry came after the cluster forgot them.
type KeyCommit struct {
	// Revision is that of all keys that it wrote, or 0 if it had no writes, or a retry came after a restore.
	Revision uint64
	// Results has one number for each write: the sum of an add, the length of an append, or 0.
	Results []int64
	// Reads has the entries from before the writes, and nil for each missing key.
	Reads []*KeyEntry
}

// Transact checks, reads and then writes up to 100 keys each, atomically. It is rejected as Put and Add are.
func (k Keys) Transact(ctx context.Context, transaction KeyTransaction) (*KeyCommit, error) {
	r := request{method: "POST", path: path("/keys"), body: transaction}
	// A replay may lack the reads, so a transaction that only reads is better made again.
	if r.writes = len(transaction.Writes) > 0; r.writes {
		r = k.once(r)
	}
	return fetch[KeyCommit](ctx, k.client, r)
}

// List yields the keys with a prefix that the user may read, sorted by bytes. They are not one snapshot. An error ends
// the list.
func (k Keys) List(ctx context.Context, prefix string) iter.Seq2[KeyEntry, error] {
	return func(yield func(KeyEntry, error) bool) {
		for page, err := range k.pages(ctx, prefix, false) {
			if err != nil {
				yield(KeyEntry{}, err)
				return
			}
			for _, row := range page.rows {
				if !yield(row.KeyEntry, nil) {
					return
				}
			}
		}
	}
}

// pages yields the pages of a list. With needsWatch, the first one has the cursor of a watch.
func (k Keys) pages(ctx context.Context, prefix string, needsWatch bool) iter.Seq2[*keyRows, error] {
	return func(yield func(*keyRows, error) bool) {
		r := aboutPrefix(prefix, "limit", "1000")
		if r.needsWatch = needsWatch; needsWatch {
			r.query = with(r.query, "watchable", "true")
		}
		for {
			page, err := fetch[keyRows](ctx, k.client, r)
			if !yield(page, err) || err != nil || page.next == "" {
				return
			}
			r.query, r.needsWatch = with(r.query, "cursor", page.next), false
		}
	}
}

// changes fetches the changes after a cursor. Without one, it only fetches one. If it has expired, the result is empty.
func (k Keys) changes(ctx context.Context, prefix, cursor string) (*keyRows, error) {
	r := aboutPrefix(prefix, "watch", cmp.Or(cursor, "now"))
	r.polls, r.needsWatch = true, true
	if cursor == "" {
		r.header["Prefer"] = "wait=0"
	}
	page, err := fetch[keyRows](ctx, k.client, r)
	if Code(err) == "watch_expired" {
		return &keyRows{}, nil
	}
	return page, err
}

// write sends a put or a deletion, and returns its revision.
func (k Keys) write(ctx context.Context, r request) (uint64, error) {
	commit, err := fetch[KeyCommit](ctx, k.client, r)
	if err != nil {
		return 0, err
	}
	return commit.Revision, nil
}

// once returns a write whose attempts take effect at most once.
func (k Keys) once(r request) request {
	r.idempotencyKey = cmp.Or(k.idempotencyKey, rand.Text())
	r.path.err = cmp.Or(r.path.err, checkName(r.idempotencyKey))
	return r
}

// Libraries and proxies leave such a path alone. They may remove an empty segment, "." or "..", even if it is escaped.
var plainKey = regexp.MustCompile(`^[\w:-][\w.:-]*(/[\w:-][\w.:-]*)*$`)

func aboutKey(method, key string) request {
	r := request{method: method, writes: method != "GET", header: map[string]string{}}
	switch {
	case key == "":
		r.path.err = invalid("a key has 1 to 1,024 bytes")
	case plainKey.MatchString(key):
		r.path.text = "/keys/" + url.PathEscape(key)
	default:
		r.path.text, r.query = "/keys/"+hex.EncodeToString([]byte(key)), url.Values{"hex": {"true"}}
	}
	return r
}

func aboutPrefix(prefix, parameter, value string) request {
	query := url.Values{"prefix": {hex.EncodeToString([]byte(prefix))}, "hex": {"true"}, parameter: {value}}
	return request{method: "GET", path: path("/keys"), query: query, header: map[string]string{}}
}

func putting(key string, value []byte, options PutOptions) request {
	r := ifRevision(aboutKey("PUT", key), options.IfRevision)
	r.body = value
	if options.TTL != 0 {
		r.query = with(r.query, "ttl", strconv.FormatFloat(options.TTL.Seconds(), 'f', 6, 64))
	}
	if options.IfAbsent {
		r.header["If-None-Match"] = "*"
		if options.IfRevision != nil {
			r.path.err = invalid("a key cannot both have a revision and be absent")
		}
	}
	return r
}

func deleting(key string, revision *uint64) request {
	return ifRevision(aboutKey("DELETE", key), revision)
}

func ifRevision(r request, revision *uint64) request {
	if revision == nil {
		return r
	}
	if *revision == 0 {
		r.path.err = invalid("no key has revision 0; to put a key only if it does not exist, use IfAbsent")
	}
	r.header["If-Match"] = fmt.Sprintf(`"%d"`, *revision)
	return r
}

// keyRow is a row of a list or a watch. A deletion has a revision, too.
type keyRow struct {
	KeyEntry
	exists bool
}

// keyRows is a decoded [KeyPage].
type keyRows struct {
	rows        []keyRow
	next, watch string
}

func (e *KeyEntry) decode(_ request, header http.Header, body []byte) (err error) {
	e.Value = body
	// A proxy that compresses responses makes their ETags weak.
	if e.Revision, err = strconv.ParseUint(strings.Trim(header.Get("ETag"), `W/"`), 10, 64); err != nil {
		return errors.New("a value without its revision as the ETag")
	}
	if expires := header.Get("Drachma-Expires"); expires != "" {
		e.ExpiresAt, err = time.Parse(time.RFC3339, expires)
	}
	return err
}

func (p *keyRows) decode(r request, _ http.Header, body []byte) error {
	var page KeyPage
	err := json.Unmarshal(body, &page)
	if err == nil && r.needsWatch && page.Watch == "" {
		return errors.New("a page without the cursor of a watch")
	}
	p.next, p.watch = page.Next, page.Watch
	for _, it := range page.Data {
		p.rows = append(p.rows, rowOf(it, &err))
	}
	return err
}

func (c *KeyCommit) decode(_ request, _ http.Header, body []byte) error {
	var done KeyTransactionResult
	err := json.Unmarshal(body, &done)
	c.Revision = revisionOf(done.Revision, &err)
	if done.Results != nil {
		c.Results, c.Reads = []int64{}, []*KeyEntry{}
	}
	for _, it := range done.Results {
		number, malformed := strconv.ParseInt(cmp.Or(it.Number, fmt.Sprint(it.Length)), 10, 64)
		c.Results, err = append(c.Results, number), cmp.Or(err, malformed)
	}
	for _, it := range done.Reads {
		if row := rowOf(it, &err); row.exists {
			c.Reads = append(c.Reads, &row.KeyEntry)
		} else {
			c.Reads = append(c.Reads, nil)
		}
	}
	return err
}

// rowOf decodes a row. It keeps the first error of a response in err.
func rowOf(it KeyValue, err *error) keyRow {
	decoded := func(text string) []byte {
		if !it.Hex {
			return []byte(text)
		}
		bytes, malformed := hex.DecodeString(text)
		*err = cmp.Or(*err, malformed)
		return bytes
	}
	row := keyRow{KeyEntry: KeyEntry{Key: string(decoded(it.Key)), Revision: revisionOf(it.Revision, err), ExpiresAt: it.ExpiresAt}}
	if row.exists = it.Value != nil; row.exists {
		row.Value = decoded(*it.Value)
	}
	return row
}

// revisionOf is 0 for a missing revision. It treats err as rowOf does.
func revisionOf(text string, err *error) uint64 {
	revision, malformed := strconv.ParseUint(cmp.Or(text, "0"), 10, 64)
	*err = cmp.Or(*err, malformed)
	return revision
}
