// Bounds a client's attempts, however many calls wait. docs/guides/http.md#generate-a-client explains the rules.

package drachma

import (
	"container/list"
	"context"
	"math/rand/v2"
	"sync"
	"time"
)

const (
	firstPause   = 50 * time.Millisecond
	longestPause = 2 * time.Second
)

// backoff yields random pauses that double. Its zero value begins with the shortest.
type backoff struct{ nominal time.Duration }

func (b *backoff) next() time.Duration {
	b.nominal = min(max(2*b.nominal, firstPause), longestPause)
	return b.nominal/2 + rand.N(b.nominal/2)
}

// pool has the slots for one kind of attempt. Each is free, taken or closed.
type pool struct {
	size, taken, closed int
	// queue has a channel for each waiting call, which is closed when the call gets a slot.
	queue        list.List
	servesNewest bool
}

func (p *pool) free() int {
	return p.size - p.taken - p.closed
}

// serve passes on a slot that has become free: to the oldest and the newest call by turns, so that none starves, and a
// new one need not wait for a backlog.
func (p *pool) serve() {
	waiter := p.queue.Front()
	if p.servesNewest {
		waiter = p.queue.Back()
	}
	if waiter != nil {
		p.taken, p.servesNewest = p.taken+1, !p.servesNewest
		close(p.queue.Remove(waiter).(chan struct{}))
	}
}

func (p *pool) release() {
	p.taken--
	p.serve()
}

// slots has a client's pools, and the one back-off that reopens their closed slots.
type slots struct {
	mutex                   sync.Mutex
	first, retries, changes pool
	backoff                 backoff
	// asked is the Retry-After of the latest failure.
	asked       time.Duration
	isScheduled bool
}

func newSlots(concurrency int) *slots {
	quarter := max(concurrency/4, 1)
	return &slots{first: pool{size: concurrency}, retries: pool{size: quarter}, changes: pool{size: quarter}}
}

// take waits for a slot, unless ctx ends first or leaves too little time for an attempt. isCrowded says that fewer than
// half of the slots remain free.
func (s *slots) take(ctx context.Context, p *pool) (isCrowded, ok bool) {
	if ctx.Err() != nil {
		return false, false
	}
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if p.free() > 0 {
		p.taken++
		return 2*p.free() < p.size, true
	}
	deadline, _ := ctx.Deadline()
	ctx, end := context.WithTimeout(ctx, time.Until(deadline)/10*9)
	defer end()
	granted := make(chan struct{})
	waiter := p.queue.PushBack(granted)
	s.mutex.Unlock()
	select {
	case <-granted:
	case <-ctx.Done():
	}
	s.mutex.Lock()
	if ctx.Err() == nil {
		return true, true
	}
	select {
	case <-granted:
		p.release()
	default:
		p.queue.Remove(waiter)
	}
	return false, false
}

// release ends an attempt that says nothing about the next ones.
func (s *slots) release(p *pool) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	p.release()
}

// answered ends an attempt with a final answer. Concurrency thus doubles with each round trip after an outage.
func (s *slots) answered(p *pool) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.backoff = backoff{}
	p.release()
	s.reopen()
}

// close ends an attempt that has failed. asked is its Retry-After.
func (s *slots) close(p *pool, asked time.Duration) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	p.taken, p.closed, s.asked = p.taken-1, p.closed+1, min(asked, longestPause)
	s.schedule()
}

func (s *slots) reopen() {
	for _, p := range []*pool{&s.first, &s.retries, &s.changes} {
		if p.closed > 0 {
			p.closed--
			p.serve()
		}
	}
}

func (s *slots) schedule() {
	if s.isScheduled || s.first.closed+s.retries.closed+s.changes.closed == 0 {
		return
	}
	s.isScheduled = true
	time.AfterFunc(s.asked+s.backoff.next(), func() {
		s.mutex.Lock()
		defer s.mutex.Unlock()
		s.isScheduled = false
		s.reopen()
		s.schedule()
	})
}
