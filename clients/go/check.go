// Refuses what would lose its meaning on the way to a node, or take more money than the caller has written.

package drachma

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"reflect"
	"unicode/utf8"
)

// MarshalJSON sends Add, even if it is 0, unless the write has another operation.
func (w Write) MarshalJSON() ([]byte, error) {
	type plain Write
	if w.Put != nil || w.Append != nil || w.Delete != nil {
		return json.Marshal(plain(w))
	}
	return json.Marshal(struct {
		plain
		Add int64 `json:"add"`
	}{plain(w), w.Add})
}

// MarshalJSON sends Add, even if it is 0, unless the write has another operation.
func (w KeyWrite) MarshalJSON() ([]byte, error) {
	type plain KeyWrite
	if w.Put != nil || w.Append != nil || w.Delete != nil || w.Swap != "" {
		return json.Marshal(plain(w))
	}
	return json.Marshal(struct {
		plain
		Add int64 `json:"add"`
	}{plain(w), w.Add})
}

// encode returns a request's body, or nil if it has none.
func encode(body any, query url.Values) ([]byte, error) {
	if err := check(reflect.ValueOf(query)); err != nil || body == nil {
		return nil, err
	}
	if value, is := body.([]byte); is {
		return value, nil
	}
	if err := check(reflect.ValueOf(body)); err != nil {
		return nil, err
	}
	text, err := json.Marshal(body)
	if err != nil {
		return nil, invalid("%v", err)
	}
	return text, nil
}

// checkBatchItem examines a payment of a batch. A refusal names it, as that of a node does.
func checkBatchItem(index int, item BatchItem) error {
	var refusal *Error
	if err := check(reflect.ValueOf(item)); !errors.As(err, &refusal) {
		return err
	}
	return errorOf(&Problem{
		Code:    refusal.Code,
		Outcome: ProblemOutcomeRefused,
		Detail:  fmt.Sprintf("The batch was refused because of %.255s: %s", item.ID, refusal.detail),
		Pointer: fmt.Sprintf("#/transactions/%d", index),
		ID:      item.ID,
	}, false)
}

// check examines a value, and all values in it.
func check(value reflect.Value) (err error) {
	switch value.Kind() {
	case reflect.String:
		// JSON would get U+FFFD for each bad byte, so two keys could become one.
		if !utf8.ValidString(value.String()) {
			return invalid("%.80q is not UTF-8; write such keys and values with Hex", value.String())
		}
	case reflect.Pointer, reflect.Interface:
		return check(value.Elem())
	case reflect.Slice:
		for index := 0; index < value.Len() && err == nil; index++ {
			err = check(value.Index(index))
		}
	case reflect.Map:
		for entry := value.MapRange(); err == nil && entry.Next(); {
			if err = check(entry.Key()); err == nil {
				err = check(entry.Value())
			}
		}
	case reflect.Struct:
		err = checkForm(value.Interface())
		for index := 0; index < value.NumField() && err == nil; index++ {
			if field := value.Field(index); field.CanInterface() {
				err = check(field)
			}
		}
	}
	return err
}

// checkForm refuses incomplete requests before a node does, so that the advice can name Go's fields.
func checkForm(part any) error {
	switch it := part.(type) {
	case NewTransfer:
		if it.Amount == "all" || it.UpTo == "all" {
			err := invalid("`all` is not an amount; to pay everything that is available, set Sweep instead")
			err.Code = "invalid_amount"
			return err
		}
	case NewHold:
		if it.Seconds == 0 && it.Expires == nil {
			return invalid("a hold needs Seconds, at least 1, or Expires: drachma.Ptr(false)")
		}
	case AmountsRequest:
		if it.Amounts == nil && !it.Full {
			return invalid("a capture or a reversal needs Amounts, or Full for everything")
		}
	}
	return nil
}
