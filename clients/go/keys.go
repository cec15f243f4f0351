package drachma

import (
	"fmt"
	"math"
	"math/big"
	"regexp"
	"strings"
)

var validKey = regexp.MustCompile(`^[\w-][\w.:=-]*(@((0|[1-9]\d*):[\w-][\w.:=@-]*|~[1-9]\d*))?$`)

// WithHome forms a key that says its home, such as "order-4711@978:customer:alice": its outcome is recorded in the group
// of that account, wherever the account moves. With several groups that makes a payment cheaper. Choose the payer.
//
// The ledger is given by its number. The account is a name, or a raw account below 2^96, such as "~42".
//
// The result is another key than key, and than key with another home. Use the same text to retry, look up and cancel.
// The error is [ErrRefused] if an argument is malformed, or the result has more than 255 characters.
func WithHome(key string, ledger int64, account string) (string, error) {
	if strings.Contains(key, "@") {
		return "", invalid("a key has only one home; got %q", key)
	}
	if ledger < 0 || ledger > math.MaxUint32 {
		return "", invalid("a home needs the ledger's number, such as 978; got %d", ledger)
	}
	result := fmt.Sprintf("%s@%d:%s", key, ledger, account)
	if digits, isRaw := strings.CutPrefix(account, "~"); isRaw {
		if number, ok := new(big.Int).SetString(digits, 10); ok && number.BitLen() > 96 {
			return "", invalid("a raw account as a home is below 2^96; got %q", account)
		}
		result = key + "@" + account
	}
	if err := checkKey(result); err != nil {
		return "", err
	}
	return result, nil
}

func checkKey(key string) error {
	if len(key) <= 255 && validKey.MatchString(key) {
		return nil
	}
	return invalid("a key has 1 to 255 letters, digits and -_.:=, and begins with none of .:=. "+
		"It may end in its home: @978:alice (a ledger's number and an account), or @~42; got %q", key)
}
