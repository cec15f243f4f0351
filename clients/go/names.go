package drachma

import (
	"fmt"
	"math"
	"math/big"
	"regexp"
	"strings"
)

const (
	bracketedUUID = `\{[\dA-Fa-f-]{36}\}|\([\dA-Fa-f-]{36}\)`
	optionalHome  = `(@((0|[1-9]\d*):[\w-][\w.:=@-]*|~[1-9]\d*))?`
)

var validName = regexp.MustCompile(
	`^([\w+/~-]|` + bracketedUUID + `)([\w.:=+/~-]|` + bracketedUUID + `)*` + optionalHome + `$`)

// WithHome forms a name that says its home, such as "order-4711@978:customer:alice": its outcome is recorded in the group
// of that account, wherever the account moves. Most applications do not need this.
//
// The ledger is given by its number. The account is a name, or a raw account below 2^96, such as "~42".
//
// The result is another name than name, and than name with another home. Use the same text to retry, look up and cancel.
// The error is [ErrRefused] if an argument is malformed, or the result has more than 255 characters.
func WithHome(name string, ledger int64, account string) (string, error) {
	if strings.Contains(name, "@") {
		return "", invalid("a name has only one home; got %q", name)
	}
	if ledger < 0 || ledger > math.MaxUint32 {
		return "", invalid("a home needs the ledger's number, such as 978; got %d", ledger)
	}
	result := fmt.Sprintf("%s@%d:%s", name, ledger, account)
	if digits, isRaw := strings.CutPrefix(account, "~"); isRaw {
		if number, ok := new(big.Int).SetString(digits, 10); ok && number.BitLen() > 96 {
			return "", invalid("a raw account as a home is below 2^96; got %q", account)
		}
		result = name + "@" + account
	}
	if err := checkName(result); err != nil {
		return "", err
	}
	return result, nil
}

func checkName(name string) error {
	if len(name) <= 255 && validName.MatchString(name) && !strings.Contains(name, "/.") {
		return nil
	}
	return invalid(`a name has 1 to 255 letters, digits and -_.:=+/~, and must not contain "/.", or start with ".", ":" or "="; got %q`, name)
}
