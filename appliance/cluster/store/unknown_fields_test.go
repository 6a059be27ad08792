package store

import (
	"reflect"
	"testing"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

type sampleLUN struct {
	Number int `json:"number"`
}

type sampleTarget struct {
	Epoch uint64               `json:"epoch,omitempty"`
	Open  bool                 `json:"open,omitempty"`
	LUNs  []sampleLUN          `json:"luns,omitempty"`
	Hosts map[string]sampleLUN `json:"hosts,omitempty"`
}

func TestRewriteKeepsUnknownFields(t *testing.T) {
	for name, c := range map[string]struct {
		stored, want string
		change       func(*sampleTarget)
	}{
		"none": {`{"open":true}`, `{"epoch":1}`, func(s *sampleTarget) { *s = sampleTarget{Epoch: 1} }},
		"beside a field that is cleared": {
			`{"open":true,"limit":{"iops":18446744073709551615}}`, `{"limit":{"iops":18446744073709551615}}`,
			func(s *sampleTarget) { s.Open = false },
		},
		"beside a large number": {
			`{"epoch":18446744073709551614,"new":1}`, `{"epoch":18446744073709551615,"new":1}`,
			func(s *sampleTarget) { s.Epoch++ },
		},
		"in a list whose items move": {
			`{"luns":[{"number":1,"new":"a"},{"number":2,"new":"b"}]}`, `{"luns":[{"number":2,"new":"b"},{"number":3}]}`,
			func(s *sampleTarget) { s.LUNs = append(s.LUNs[1:], sampleLUN{3}) },
		},
		"in a map that loses an entry": {
			`{"hosts":{"a":{"number":1,"new":1},"b":{"number":2,"new":2}}}`, `{"hosts":{"b":{"number":5,"new":2}}}`,
			func(s *sampleTarget) { s.Hosts = map[string]sampleLUN{"b": {5}} },
		},
	} {
		r, err := Decode[sampleTarget](&mvccpb.KeyValue{Key: []byte("key"), Value: []byte(c.stored)})
		if err != nil {
			t.Fatal(err)
		}
		c.change(&r.Value)
		op, err := r.PutOp()
		if err != nil || !reflect.DeepEqual(jsonTree(op.ValueBytes()), jsonTree([]byte(c.want))) {
			t.Errorf("%s: %s, want %s: %v", name, op.ValueBytes(), c.want, err)
		}
	}
}
