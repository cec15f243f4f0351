// Tests keys against a fake node. The tests on a real cluster are in clients/tests/test_keys.py.

package drachma

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"
)

func problem(status int, code, outcome string) response {
	return response{Status: status, Body: fmt.Appendf(nil, `{"code":%q,"outcome":%q}`, code, outcome)}
}

func written(revision int) response {
	return response{Body: fmt.Appendf(nil, `{"revision":"%d"}`, revision)}
}

func value(text string, revision int) response {
	return response{Headers: map[string]string{"Drachma-Cluster": "c1", "ETag": fmt.Sprintf(`"%d"`, revision)}, Body: []byte(text)}
}

// keyPage takes rows of a key and its revision, and a value unless it was deleted.
func keyPage(next, watch string, rows ...string) response {
	page := KeyPage{Next: next, Watch: watch}
	for _, row := range rows {
		words := strings.Fields(row)
		it := KeyValue{Key: words[0], Revision: words[1]}
		if len(words) > 2 {
			it.Value = &words[2]
		}
		page.Data = append(page.Data, it)
	}
	body, _ := json.Marshal(page)
	return response{Body: body}
}

func summary(seen []received) (lines []string) {
	for _, r := range seen {
		line := strings.TrimSpace(r.Method + " " + cmp.Or(r.Header.Get("If-Match"), r.Header.Get("If-None-Match")))
		if r.Header.Get("Idempotency-Key") != "" {
			line += " once"
		}
		lines = append(lines, line)
	}
	return lines
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func failure[T any](_ T, err error) error {
	return err
}

var (
	cut         = response{Fault: "cut"}
	denied      = problem(403, "denied", "refused")
	stale       = problem(412, "precondition_failed", "refused")
	unavailable = problem(503, "unavailable", "unknown")
)

func TestAMistakeWithKeysIsRefusedAndNothingIsSent(t *testing.T) {
	c, seen := fake(t, Config{}, []response{written(1)})
	ctx, keys := t.Context(), c.Keys()
	for _, err := range []error{
		failure(keys.Get(ctx, "")),
		failure(keys.Put(ctx, "k", nil, PutOptions{IfRevision: Ptr[uint64](1), IfAbsent: true})),
		failure(keys.Put(ctx, "k", nil, PutOptions{IfRevision: Ptr[uint64](0)})),
		failure(keys.Delete(ctx, "k", DeleteOptions{IfRevision: Ptr[uint64](0)})),
		failure(keys.WithIdempotencyKey(" k").Add(ctx, "k", 1)),
		failure(keys.Transact(ctx, KeyTransaction{Reads: []KeyRead{{Key: "\xff"}}})),
		failure(keys.Lock(ctx, "k", LockOptions{})),
	} {
		equal(t, result(nil, err), "refused")
	}
	equal(t, len(seen()), 0)
}

func TestEachWriteKeepsItsOwnIdempotencyKey(t *testing.T) {
	done := bodies(`{"revision":"7","deleted":true,"results":[{"number":"1"}],"reads":[]}`)[0]
	c, seen := fake(t, Config{}, slices.Repeat([]response{cut, done}, 4))
	ctx, keys := t.Context(), c.Keys()
	equal(t, must(keys.Put(ctx, "k", nil, PutOptions{IfRevision: Ptr[uint64](6)})), 7)
	equal(t, must(keys.Delete(ctx, "k", DeleteOptions{})), true)
	equal(t, must(keys.Add(ctx, "k", 1)), 1)
	must(keys.WithIdempotencyKey("mine").Add(ctx, "k", 1))
	attempts := map[string]int{}
	for _, r := range seen() {
		attempts[r.Header.Get("Idempotency-Key")]++
	}
	equal(t, slices.Collect(maps.Values(attempts)), []int{2, 2, 2, 2})
	equal(t, []int{attempts["mine"], attempts[""]}, []int{2, 0})
}

func TestALostDeletionLeavesADoubt(t *testing.T) {
	c, _ := fake(t, Config{}, []response{cut, denied})
	equal(t, result(nil, failure(c.Keys().Delete(t.Context(), "k", DeleteOptions{}))), "unknown")
}

func TestAReplayWithoutItsResultIsNeverWrittenAgain(t *testing.T) {
	c, seen := fake(t, Config{}, []response{written(7), value("41", 7), written(8), value("50", 9), bodies("{}")[0]})
	equal(t, must(c.Keys().Add(t.Context(), "k", 1)), 41)
	equal(t, errors.Is(failure(c.Keys().Add(t.Context(), "k", 1)), ErrResultLost), true)
	equal(t, errors.Is(failure(c.Keys().Put(t.Context(), "k", nil, PutOptions{})), ErrResultLost), true)
	equal(t, len(seen()), 5)
}

func TestAWatchSkipsOldChangesAndReportsWhatVanishedInAGap(t *testing.T) {
	c, seen := fake(t, Config{}, []response{
		keyPage("", "", "a 5 without-cursor"),
		keyPage("n", "w1", "a 5 x"),
		keyPage("", "", "b 6 x", "c 7 x"),
		keyPage("", "w2", "a 3 old", "a 4", "a 5 x", "gone 6"),
		keyPage("", "w3", "a 8 y", "c 9"),
		problem(410, "watch_expired", "refused"),
		rules.Responses["wait an hour"],
		keyPage("", "w4", "a 8 y", "d 11 z"),
		denied,
	})
	var views, cursors []string
	for view, err := range c.Keys().Watch(t.Context(), "") {
		text := result(nil, err)
		for _, it := range view.Changes {
			text += fmt.Sprintf("%s=%s ", it.Key, cmp.Or(it.Entry, &KeyEntry{Value: []byte("-")}).Value)
		}
		views = append(views, text+strings.Join(slices.Sorted(maps.Keys(view.Entries)), ""))
	}
	equal(t, views, []string{"a=x b=x c=x abc", "a=y c=- ab", "unknown", "b=- d=z ad", "refused"})
	for _, r := range seen() {
		cursors = append(cursors, r.FormValue("cursor")+r.FormValue("watch"))
	}
	equal(t, cursors, []string{"", "", "n", "w1", "w2", "w3", "", "", "w4"})
}

func TestALockRecoversFromLostRenewalsAndLeavesNoHistory(t *testing.T) {
	t.Parallel()
	own := func(revision int) response {
		it := value("", revision)
		it.Fault = "echo"
		return it
	}
	c, seen := fake(t, Config{}, []response{written(1), unavailable, stale, own(2), written(3), cut, stale, own(4), written(5)})
	ctx, cancel := context.WithCancel(t.Context())
	lock := must(c.Keys().Lock(ctx, "k", LockOptions{TTL: 4500 * time.Millisecond}))
	cancel()
	for lock.revision.Load() < 3 && sleep(lock.Context(), 5*time.Millisecond) {
	}
	equal(t, context.Cause(lock.Context()), nil)
	equal(t, lock.Release(t.Context()), nil)
	equal(t, context.Cause(lock.Context()), context.Canceled)
	equal(t, lock.Token, 1)
	equal(t, *lock.KeyCondition().Equals, fmt.Sprintf("%x", seen()[0].body))
	equal(t, summary(seen()), []string{"PUT * once", `PUT "1"`, `PUT "1"`, "GET", `PUT "2"`, `DELETE "3"`, `DELETE "3"`, "GET", `DELETE "4"`})
}

// late is the response to an acquisition that takes the time waited.
var late = response{Body: written(1).Body, Fault: "late"}

func TestASlowAcquisitionIsRenewedBeforeItReturns(t *testing.T) {
	t.Parallel()
	c, seen := fake(t, Config{}, []response{late, written(2)})
	lock := must(c.Keys().TryLock(t.Context(), "k", LockOptions{TTL: waited}))
	equal(t, summary(seen())[:2], []string{"PUT * once", `PUT "1"`})
	equal(t, lock.Token, 1)
	equal(t, context.Cause(lock.Context()), nil)
	equal(t, lock.Release(t.Context()), nil)
}

func TestAnAcquisitionThatHasAlreadyEndedCountsAsFailed(t *testing.T) {
	t.Parallel()
	gone := problem(404, "no_such_key", "refused")
	c, _ := fake(t, Config{}, []response{late, stale, value("other", 2), late, stale, gone, gone, written(3)})
	options := LockOptions{TTL: 2 * waited}
	err := failure(c.Keys().TryLock(t.Context(), "k", options))
	equal(t, errors.Is(err, ErrRejected), true)
	equal(t, Code(err), "precondition_failed")
	lock := must(c.Keys().Lock(t.Context(), "k", options))
	equal(t, lock.Token, 3)
	equal(t, lock.Release(t.Context()), nil)
}

func TestAnAcquisitionWithoutAnAnswerDoesNotAdviseARepetition(t *testing.T) {
	c, _ := fake(t, Config{Timeout: 300 * time.Millisecond}, []response{unavailable})
	message := failure(c.Keys().Lock(t.Context(), "k", LockOptions{TTL: time.Hour})).Error()
	equal(t, []bool{strings.Contains(message, "may stay taken"), strings.Contains(message, "idempotency")}, []bool{true, false})
}

func TestALockThatCannotBeRenewedIsLost(t *testing.T) {
	for _, renewal := range []response{{Fault: "silence"}, unavailable, denied} {
		c, _ := fake(t, Config{}, []response{written(1), renewal})
		held := must(c.Keys().Lock(t.Context(), "k", LockOptions{TTL: 300 * time.Millisecond})).Context()
		sleep(held, 20*time.Second)
		equal(t, errors.Is(context.Cause(held), ErrLockLost), true)
	}
}

func TestAContenderOnlyReadsUntilTheLockIsFreeEvenIfTheWatchIsDown(t *testing.T) {
	taken, held, down := problem(412, "precondition_failed", "rejected"), value("other", 1), rules.Responses["wait an hour"]
	gone := problem(404, "no_such_key", "refused")
	c, seen := fake(t, Config{}, []response{taken, held, keyPage("", "w"), held, down, gone, written(2), written(3), taken, held})
	options := LockOptions{TTL: time.Hour}
	equal(t, must(c.Keys().WithIdempotencyKey("k").Lock(t.Context(), "k", options)).Release(t.Context()), nil)
	equal(t, summary(seen()), []string{"PUT * once", "GET", "GET", "GET", "GET", "GET", "PUT * once", `DELETE "2"`})
	equal(t, seen()[0].Header.Get("Idempotency-Key") == seen()[6].Header.Get("Idempotency-Key"), false)
	equal(t, seen()[2].Header.Get("Prefer"), "wait=0")
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	equal(t, errors.Is(failure(c.Keys().Lock(ctx, "k", options)), context.DeadlineExceeded), true)
}
