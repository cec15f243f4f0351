package drachma

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"maps"
	"slices"
)

// KeyChange is a key's new entry, or nil if it was deleted or has expired.
type KeyChange struct {
	Key   string
	Entry *KeyEntry
}

// KeyView is what a watch yields.
type KeyView struct {
	// Entries has all present keys. The next view reuses and updates this map, so do not change or share it.
	Entries map[string]KeyEntry
	// Changes has those since the previous view, in order.
	Changes []KeyChange
}

// Watch yields a view of the keys with a prefix at once, and another whenever they have changed. It keeps them in
// memory. If it falls too far behind, it lists them again, and reports the differences as changes, including the keys
// that have vanished.
//
// The end of ctx, or an error other than [ErrNotFinal], is the last thing that it yields. After any other ErrNotFinal,
// stay in the loop to let it continue.
func (k Keys) Watch(ctx context.Context, prefix string) iter.Seq2[KeyView, error] {
	return func(yield func(KeyView, error) bool) {
		w := watch{keys: k, prefix: prefix}
		for {
			isFirst, step := w.entries == nil, w.follow
			if w.cursor == "" {
				step = w.list
			}
			changes, err := step(ctx)
			switch {
			case err != nil:
				if !yield(KeyView{}, err) || !errors.Is(err, ErrNotFinal) || ctx.Err() != nil {
					return
				}
				sleep(ctx, shortPause)
			case len(changes) > 0 || isFirst:
				if !yield(KeyView{Entries: w.entries, Changes: changes}, nil) {
					return
				}
			}
		}
	}
}

type watch struct {
	keys    Keys
	prefix  string
	entries map[string]KeyEntry
	// cursor is "" while the keys have to be listed.
	cursor string
}

func (w *watch) list(ctx context.Context) ([]KeyChange, error) {
	found, cursor := map[string]KeyEntry{}, ""
	var vanished, written []KeyChange
	for page, err := range w.keys.pages(ctx, w.prefix, true) {
		if err != nil {
			return nil, err
		}
		cursor = cmp.Or(cursor, page.watch)
		for _, row := range page.rows {
			found[row.Key] = row.KeyEntry
			// After a restore, an entry may also have gone back to a lower revision.
			if row.Revision != w.entries[row.Key].Revision {
				written = append(written, KeyChange{Key: row.Key, Entry: &row.KeyEntry})
			}
		}
	}
	for _, key := range slices.Sorted(maps.Keys(w.entries)) {
		if _, remains := found[key]; !remains {
			vanished = append(vanished, KeyChange{Key: key})
		}
	}
	w.entries, w.cursor = found, cursor
	return append(vanished, written...), nil
}

func (w *watch) follow(ctx context.Context) ([]KeyChange, error) {
	page, err := w.keys.changes(ctx, w.prefix, w.cursor)
	if err != nil {
		return nil, err
	}
	w.cursor = page.watch
	var changes []KeyChange
	for _, row := range page.rows {
		switch known, isKnown := w.entries[row.Key]; {
		case row.Revision <= known.Revision:
			// The cursor is older than the list, which has shown this change already.
		case row.exists:
			w.entries[row.Key] = row.KeyEntry
			changes = append(changes, KeyChange{Key: row.Key, Entry: &row.KeyEntry})
		case isKnown:
			delete(w.entries, row.Key)
			changes = append(changes, KeyChange{Key: row.Key})
		}
	}
	return changes, nil
}
