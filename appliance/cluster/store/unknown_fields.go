package store

import (
	"bytes"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// PutOp returns the operation that stores the record's changed Value. Fields that a later release has
// written and this one does not know stay, also in nested objects and in the unchanged items of lists.
func (r *Record[T]) PutOp() (clientv3.Op, error) {
	if r.stored == nil {
		return PutOp(r.Key, &r.Value)
	}
	value, err := withUnknownFields(&r.Value, r.stored)
	if err != nil {
		return clientv3.Op{}, fmt.Errorf("record %s: %w", r.Key, err)
	}
	return PutOp(r.Key, value)
}

// withUnknownFields returns what to encode in place of changed, which was decoded from stored.
func withUnknownFields[T any](changed *T, stored []byte) (any, error) {
	var original T
	if err := json.Unmarshal(stored, &original); err != nil {
		return nil, err
	}
	known, err := json.Marshal(&original)
	if err != nil || bytes.Equal(known, stored) {
		return changed, err
	}
	wanted, err := json.Marshal(changed)
	if err != nil {
		return nil, err
	}
	return mergeUnknown(jsonTree(stored), jsonTree(known), jsonTree(wanted)), nil
}

// jsonTree decodes valid JSON without rounding its numbers.
func jsonTree(text []byte) (tree any) {
	dec := json.NewDecoder(bytes.NewReader(text))
	dec.UseNumber()
	_ = dec.Decode(&tree)
	return tree
}

// mergeUnknown adds to wanted what stored has and known lacks. known is stored as this release
// understands it.
func mergeUnknown(stored, known, wanted any) any {
	switch wanted := wanted.(type) {
	case map[string]any:
		stored, _ := stored.(map[string]any)
		known, _ := known.(map[string]any)
		for name, value := range stored {
			knownValue, isKnown := known[name]
			if wantedValue, isWanted := wanted[name]; isWanted {
				wanted[name] = mergeUnknown(value, knownValue, wantedValue)
			} else if !isKnown {
				wanted[name] = value
			}
		}
	case []any:
		stored, _ := stored.([]any)
		known, _ := known.([]any)
		for i := range wanted {
			at := slices.IndexFunc(known, func(item any) bool { return reflect.DeepEqual(item, wanted[i]) })
			if at >= 0 && at < len(stored) {
				wanted[i] = stored[at]
			}
		}
	}
	return wanted
}
