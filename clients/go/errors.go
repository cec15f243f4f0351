package drachma

import (
	"errors"
	"fmt"
)

// Every error of a call matches exactly one of these with [errors.Is].
var (
	// ErrRejected is final: no money moved, and none ever will under this name. Another attempt needs a new name.
	// For keys, it means that nothing was written.
	ErrRejected = errors.New("rejected")
	// ErrConflict means that the name belongs to another request, which may have moved money. Find out why before you
	// take a new name.
	ErrConflict = errors.New("conflict")
	// ErrRefused means that the request is invalid or not allowed, or names something that does not exist. This call
	// had no effect and left the name free, but an earlier call with the same name may have committed.
	ErrRefused = errors.New("refused")
	// ErrNotFinal means that there is no final answer: money may have moved, or may still move. Repeat the call with
	// the same name, or cancel it.
	ErrNotFinal = errors.New("not final")
	// ErrAlreadyCommitted comes from [Client.Cancel]: the name has committed, and nothing was undone.
	ErrAlreadyCommitted = errors.New("already committed")
	// ErrResultLost means that a write of keys took effect, once, but its response was lost, and so is its sum or
	// revision. Do not repeat it.
	ErrResultLost = errors.New("result lost")
	// ErrKeysTrimmed comes from a [ChangeStream]: the changes of keys after the cursor are no longer kept. Scan the
	// keys again, or continue without them.
	ErrKeysTrimmed = errors.New("keys trimmed")
	// ErrCursorDiverged comes from a [Stream]: the cluster was restored or set back to before the cursor. Undo the
	// later changes, or read from the start.
	ErrCursorDiverged = errors.New("cursor diverged")
)

// Error is the type of every error of a call. Use [errors.As] to get it.
type Error struct {
	// Kind is one of the package's Err variables, such as [ErrRejected].
	Kind error
	// Code is the reason as a stable word, such as "exceeds_credits"; "no_response" if no node answered.
	Code string
	// Problem is the node's response, the client's own refusal of a batch, or nil. Its ID, Pointer and Account name
	// what is at fault, and for a conflict Existing is the transaction that has the name.
	Problem *Problem

	detail string
	causes []error
}

func (e *Error) Error() string {
	return fmt.Sprintf("drachma: %v: %s: %s", e.Kind, e.Code, e.detail)
}

// Unwrap returns the kind, and what kept the call from getting an answer, such as [context.Canceled].
func (e *Error) Unwrap() []error {
	return append([]error{e.Kind}, e.causes...)
}

// Code returns the [Error.Code] in err, or "" if it has none.
func Code(err error) string {
	var e *Error
	if errors.As(err, &e) {
		return e.Code
	}
	return ""
}

// errorOf classifies a problem. inDoubt says that an earlier attempt of the call may have taken effect.
func errorOf(problem *Problem, inDoubt bool) *Error {
	e := &Error{Kind: ErrNotFinal, Code: problem.Code, Problem: problem, detail: problem.Detail}
	if problem.Pointer != "" {
		e.detail = problem.Pointer + ": " + e.detail
	}
	switch problem.Outcome {
	case ProblemOutcomeRejected:
		e.Kind = ErrRejected
	case ProblemOutcomeConflict:
		e.Kind = ErrConflict
	case ProblemOutcomeRefused:
		// These codes are true whatever an earlier attempt did.
		switch {
		case problem.Code == "already_committed":
			e.Kind = ErrAlreadyCommitted
		case problem.Code == "keys_trimmed":
			e.Kind = ErrKeysTrimmed
		case problem.Code == "cursor_diverged":
			e.Kind = ErrCursorDiverged
		case problem.Code == "exists_different" || problem.Code == "already_closed" || !inDoubt:
			e.Kind = ErrRefused
		default:
			e.detail += " An earlier attempt got no answer, and may have taken effect."
		}
	}
	return e
}

// invalid refuses a request before it is sent.
func invalid(format string, values ...any) *Error {
	return &Error{Kind: ErrRefused, Code: "invalid_request", detail: fmt.Sprintf(format, values...)}
}
