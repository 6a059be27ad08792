package store

import (
	"context"
	"errors"
	"fmt"
	"reflect"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// Format is the newest database format that this build knows. Package migrations has the steps that lead to it.
const Format = 5

// ErrNewerFormat means that a newer release has converted the database.
var ErrNewerFormat = errors.New("the database is from a newer release of Lunar")

// formatRecord is the value of FormatKey. Every release must be able to read it.
type formatRecord struct {
	Number int `json:"format"`
}

// CheckFormat returns ErrNewerFormat if this build cannot use a database with that format number.
func CheckFormat(number int) error {
	if number <= Format {
		return nil
	}
	return fmt.Errorf("%w: it has format %d, and this release reads formats up to %d; upgrade this node, or restore a "+
		"database that was saved before the upgrade with `lunarctl cluster restore`", ErrNewerFormat, number, Format)
}

// StoredFormat returns the database's format number, or 0 if it has none. If the number is above Format, it also
// returns ErrNewerFormat.
func (kv *KV) StoredFormat(ctx context.Context) (int, error) {
	r, err := kv.readFormat(ctx)
	return r.Value.Number, err
}

func (kv *KV) readFormat(ctx context.Context) (Record[formatRecord], error) {
	r, err := GetOrEmpty[formatRecord](ctx, kv, FormatKey)
	switch {
	case errors.Is(err, ErrDamaged):
		return r, fmt.Errorf("the database's format is unknown: %w; install the release that the cluster ran last, or "+
			"restore a saved database with `lunarctl cluster restore`", err)
	case err != nil:
		return r, err
	}
	return r, CheckFormat(r.Value.Number)
}

// RaiseFormat stores a format number unless the database has that or a higher number, and returns the stored number.
func (kv *KV) RaiseFormat(ctx context.Context, number int) (stored int, err error) {
	err = RetryOnConflict(func() (bool, error) {
		r, err := kv.readFormat(ctx)
		stored = max(number, r.Value.Number)
		if err != nil || r.Value.Number >= number {
			return true, err
		}
		r.Value.Number = number
		return r.Save(ctx, kv)
	})
	return stored, err
}

// Object is a JSON object whose numbers are of type json.Number. It keeps every field, known or not.
type Object = map[string]any

// Conversion changes a record's Value in place, and may run several times. It returns ErrDamaged for a record that it
// does not understand.
type Conversion func(ctx context.Context, kv *KV, r Record[Object]) error

// Convert applies a conversion to each record under prefix. Each record that changes is written in its own
// transaction, which fails if the record or the format number has changed since it was read. A record that is damaged,
// or would become too large, stays as it is; skipped has an error for each such record.
func (kv *KV) Convert(ctx context.Context, prefix string, convert Conversion) (skipped []error, err error) {
	resp, err := kv.readPrefix(ctx, prefix)
	if err != nil {
		return nil, err
	}
	for _, listed := range resp.Kvs {
		if err := kv.convertRecord(ctx, listed, convert); errors.As(err, new(unconvertibleError)) {
			skipped = append(skipped, err)
		} else if err != nil {
			return skipped, err
		}
	}
	return skipped, nil
}

// unconvertibleError is an error that concerns one record only.
type unconvertibleError struct{ error }

func (e unconvertibleError) Unwrap() error { return e.error }

func (kv *KV) convertRecord(ctx context.Context, current *mvccpb.KeyValue, convert Conversion) error {
	return RetryOnConflict(func() (bool, error) {
		r, changed, err := kv.converted(ctx, current, convert)
		if err != nil || !changed {
			return true, err
		}
		op, err := PutOp(r.Key, r.Value)
		if err != nil {
			return false, unconvertibleError{err}
		}
		format, err := kv.readFormat(ctx)
		if err != nil {
			return false, err
		}
		if ok, err := kv.Commit(ctx, []clientv3.Cmp{r.Unchanged(), format.Unchanged()}, op); ok || err != nil {
			return ok, err
		}
		ctx, cancel := context.WithTimeout(ctx, CallTimeout)
		defer cancel()
		resp, err := kv.Etcd.Get(ctx, r.Key)
		if err != nil {
			return false, Unavailable(err)
		}
		if len(resp.Kvs) == 0 {
			return true, nil
		}
		current = resp.Kvs[0]
		return false, nil
	})
}

// converted returns a record in its new form, and whether that differs from the stored form.
func (kv *KV) converted(
	ctx context.Context, stored *mvccpb.KeyValue, convert Conversion,
) (r Record[Object], changed bool, err error) {
	if r, err = Decode[Object](stored); err != nil {
		return r, false, unconvertibleError{err}
	}
	if r.Value, _ = jsonTree(stored.Value).(Object); r.Value == nil {
		return r, false, unconvertibleError{fmt.Errorf("record %s: %w: it is null", r.Key, ErrDamaged)}
	}
	if err = convert(ctx, kv, r); errors.Is(err, ErrDamaged) {
		err = unconvertibleError{fmt.Errorf("record %s: %w", r.Key, err)}
	}
	return r, !reflect.DeepEqual(r.Value, jsonTree(stored.Value)), err
}

// Exists reports whether a key exists, and returns the revision of the read.
func (kv *KV) Exists(ctx context.Context, key string) (exists bool, revision int64, err error) {
	ctx, cancel := context.WithTimeout(ctx, CallTimeout)
	defer cancel()
	resp, err := kv.Etcd.Get(ctx, key, clientv3.WithCountOnly())
	if err != nil {
		return false, 0, Unavailable(err)
	}
	return resp.Count > 0, resp.Header.Revision, nil
}
