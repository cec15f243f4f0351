// A lock: a key with a lifetime, whose value is unique to one acquisition.

package drachma

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"
)

const (
	// These bound the time for a contender's poll. A node needs two seconds for a poll that finds nothing.
	shortestPoll, longestPoll = 2 * time.Second, 6 * time.Second
	// shortPause keeps a call that fails at once from being repeated in a tight loop.
	shortPause = 100 * time.Millisecond
)

// ErrLockLost is the [context.Cause] of a lock's context if it has expired, was taken away, or was not renewed in time.
var ErrLockLost = errors.New("drachma: the lock is lost")

var errLockGone = errors.New("it has expired, or was taken away")

// LockOptions say how to acquire a lock.
type LockOptions struct {
	// TTL is required. If this process dies, the lock is free after this time.
	TTL time.Duration
	// Holder lets others read who has the lock: the key's value is this, a space and a random id.
	Holder string
}

// Lock is a lock that was acquired. It renews itself until it is released or lost.
type Lock struct {
	// Token is the fencing token: every later holder has a greater one.
	Token uint64

	keys       Keys
	key, value string
	ttl        time.Duration
	revision   atomic.Uint64
	ctx        context.Context
	end        context.CancelCauseFunc
}

// TryLock acquires a lock, or fails with [ErrRejected] and the code "precondition_failed" if it is taken. Ending ctx has no
// effect on a lock that was acquired. After [ErrNotFinal], as when ctx ends first, the lock may stay taken for its TTL.
func (k Keys) TryLock(ctx context.Context, key string, options LockOptions) (*Lock, error) {
	if options.TTL <= 0 {
		return nil, invalid("a lock needs a positive TTL")
	}
	// Each try needs its own idempotency key, or it would get the rejection of the first.
	l := &Lock{keys: k.client.Keys(), key: key, value: strings.TrimSpace(options.Holder + " " + rand.Text()), ttl: options.TTL}
	r := putting(key, []byte(l.value), PutOptions{TTL: l.ttl, IfAbsent: true})
	r.advice = "the lock may stay taken for its TTL"
	sent := time.Now()
	token, err := l.keys.put(ctx, r)
	if err != nil {
		return nil, err
	}
	l.Token = token
	l.revision.Store(token)
	// A late response may be the replay of a put whose key has expired since.
	for isFresh := time.Since(sent) <= l.ttl/3; !isFresh; {
		sent = time.Now()
		if isFresh, err = l.renew(ctx); errors.Is(err, errLockGone) {
			detail := "the lock had ended when its acquisition was confirmed"
			return nil, &Error{Kind: ErrRejected, Code: "precondition_failed", detail: detail}
		} else if err != nil {
			return nil, err
		}
	}
	l.ctx, l.end = context.WithCancelCause(context.WithoutCancel(ctx))
	go func() { l.end(l.keep(sent)) }()
	return l, nil
}

// Lock is like [Keys.TryLock], but waits while the lock is taken. Contenders get it in no particular order. If ctx ends
// first, the error also matches that of ctx.
func (k Keys) Lock(ctx context.Context, key string, options LockOptions) (*Lock, error) {
	for {
		lock, err := k.TryLock(ctx, key, options)
		var taken *Error
		if !errors.As(err, &taken) || taken.Code != "precondition_failed" {
			return lock, err
		}
		if err := k.awaitAbsence(ctx, key); err != nil {
			return nil, err
		}
		if ctx.Err() != nil {
			taken.causes = append(taken.causes, ctx.Err())
			return nil, taken
		}
	}
}

// awaitAbsence returns when the key is gone or ctx ends. It only reads, since every rejected put stays in the history.
func (k Keys) awaitAbsence(ctx context.Context, key string) error {
	for cursor := ""; ctx.Err() == nil; {
		entry, err := k.Get(ctx, key)
		if err == nil && entry == nil {
			return nil
		}
		if err == nil {
			cursor, err = k.awaitChange(ctx, entry, cursor)
		}
		if errors.Is(err, ErrNotFinal) {
			sleep(ctx, shortPause)
		} else if err != nil {
			return err
		}
	}
	return nil
}

// awaitChange returns the next cursor. The first poll only fetches one: the key may have vanished since it was read.
func (k Keys) awaitChange(ctx context.Context, entry *KeyEntry, cursor string) (string, error) {
	limit := longestPoll
	// Any group that is down delays a watch, so the key is also read again when it is due to expire.
	if !entry.ExpiresAt.IsZero() {
		limit = min(max(time.Until(entry.ExpiresAt), shortestPoll), limit)
	}
	ctx, end := context.WithTimeout(ctx, limit)
	defer end()
	page, err := k.changes(ctx, entry.Key, cursor)
	if err != nil {
		return cursor, err
	}
	return page.watch, nil
}

// Context returns a context that ends once the lock is released or lost. Only Condition and Token are proof of it.
func (l *Lock) Context() context.Context {
	return l.ctx
}

// Condition lets a payment commit only while this acquisition has the lock. Renewals keep it true.
func (l *Lock) Condition() Condition {
	return Condition{Key: hex.EncodeToString([]byte(l.key)), Equals: Ptr(hex.EncodeToString([]byte(l.value))), Hex: true}
}

// KeyCondition is [Lock.Condition] for [Keys.Transact].
func (l *Lock) KeyCondition() KeyCondition {
	condition := l.Condition()
	return KeyCondition{Key: condition.Key, Equals: condition.Equals, Hex: true}
}

// Release stops renewing, and deletes the key unless it has another holder. After [ErrNotFinal], the key expires.
func (l *Lock) Release(ctx context.Context) error {
	l.end(nil)
	for {
		_, err := l.keys.write(ctx, deleting(l.key, Ptr(l.revision.Load())))
		if Code(err) != "precondition_failed" {
			return err
		}
		if isOwn, err := l.catchUp(ctx); !isOwn {
			return err
		}
	}
}

// keep renews the lock until it ends, and returns why. The key lives for at least its lifetime after a write was sent.
func (l *Lock) keep(renewed time.Time) error {
	for sleep(l.ctx, l.ttl/3-time.Since(renewed)) {
		sent := time.Now()
		left := l.ttl - sent.Sub(renewed)
		if left <= 0 {
			return fmt.Errorf("%w: it was not renewed in time", ErrLockLost)
		}
		// A node that hangs must leave time to try another one.
		ctx, end := context.WithTimeout(context.WithoutCancel(l.ctx), min(l.ttl/3, left))
		isRenewed, err := l.renew(ctx)
		end()
		switch {
		case isRenewed:
			renewed = sent
		case errors.Is(err, ErrNotFinal):
			sleep(l.ctx, min(shortPause, l.ttl-time.Since(renewed)))
		case err != nil:
			return fmt.Errorf("%w: %w", ErrLockLost, err)
		}
	}
	return nil
}

// renew makes one try. If that neither renews nor fails, it has found the key's present revision.
func (l *Lock) renew(ctx context.Context) (bool, error) {
	// Without an idempotency key, such a write leaves no history. It cannot commit twice.
	revision, err := l.keys.write(ctx, putting(l.key, []byte(l.value), PutOptions{TTL: l.ttl, IfRevision: Ptr(l.revision.Load())}))
	if err == nil {
		l.revision.Store(revision)
	}
	if Code(err) != "precondition_failed" {
		return err == nil, err
	}
	isOwn, err := l.catchUp(ctx)
	if err == nil && !isOwn {
		err = errLockGone
	}
	return false, err
}

// catchUp says whether the key is still this lock's. A renewal whose response was lost has changed its revision.
func (l *Lock) catchUp(ctx context.Context) (bool, error) {
	entry, err := l.keys.Get(ctx, l.key)
	if entry == nil || string(entry.Value) != l.value {
		return false, err
	}
	l.revision.Store(entry.Revision)
	return true, nil
}
