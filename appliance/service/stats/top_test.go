package stats

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/export"
	"lunar/datapath/trace"
)

// manyLUNs returns the counts of one initiator on n LUNs. LUN i has i+1 reads of 4 KiB.
func manyLUNs(n int) (*trace.Report, export.LUNImages) {
	seen, all := &trace.Report{Counts: map[trace.Key]*trace.Counts{}}, export.LUNImages{}
	for i := range n {
		k := trace.Key{Initiator: fmt.Sprint("iqn.i", i%7), Target: fmt.Sprint("iqn.t", i/256), LUN: uint16(i % 256)}
		c := &trace.Counts{}
		c.Ops[trace.Read].Bytes = uint64(i+1) * 4096
		c.Ops[trace.Read].Times.Buckets[5] = uint64(i + 1)
		seen.Counts[k] = c
		all[export.LUNKey{Target: k.Target, LUN: k.LUN}] = export.LUNImage{Image: fmt.Sprintf("Volume1/%d", i), Volume: "Volume1"}
	}
	return seen, all
}

// TestTopOfManyLUNs checks that the result for 10,000 LUNs lists the busiest and sums all.
func TestTopOfManyLUNs(t *testing.T) {
	const n = 10000
	seen, exports := manyLUNs(n)
	q := api.TopQuery{Limit: 20}
	must(t, q.Fill())
	s := nodeLoad{Node: "n1", Window: time.Second, Volumes: map[string]*topVolume{"Volume1": {}}}
	s.fill(seen, exports, q)
	if len(s.Pairs) != 20*pairsPerRow || s.Omitted != n-20*pairsPerRow || !strings.Contains(strings.Join(s.Notes, ""), "--limit") {
		t.Fatalf("%d pairs, %d left, notes %q", len(s.Pairs), s.Omitted, s.Notes)
	}
	if s.Pairs[0].Image != fmt.Sprintf("Volume1/%d", n-1) {
		t.Errorf("the busiest is %+v", s.Pairs[0].Image)
	}
	const all = n * (n + 1) / 2
	if got := s.Ops.rates(time.Second).Read.IOPS; got != all || s.Volumes["Volume1"].Ops.count() != all {
		t.Errorf("%v IOPS, want %d", got, all)
	}
	luns := map[export.LUNKey]*topAggregate{}
	for _, node := range []string{"n1", "n2"} {
		for i := range s.Pairs {
			entryOf(luns, export.LUNKey{Target: s.Pairs[i].Target, LUN: s.Pairs[i].LUN}).add(&s.Pairs[i], node)
		}
	}
	first := busiest(luns, q)
	if len(first) != 20 || first[0].ops.count() != 2*n || !slices.Equal(first[0].nodes, []string{"n1", "n2"}) {
		t.Errorf("%d LUNs, the first has %d I/Os through %v", len(first), first[0].ops.count(), first[0].nodes)
	}
}

// TestEventsAround checks that a slow command gets the events near its time, except those about
// other volumes.
func TestEventsAround(t *testing.T) {
	at := time.Now()
	c := api.SlowCommand{Received: at, Took: time.Second}
	event := func(after time.Duration, volume, text string) records.Event {
		return records.Event{Time: at.Add(after), Volume: volume, Text: text}
	}
	events := []records.Event{
		event(-time.Hour, "Volume1", "long ago"), event(time.Second/2, "Volume1", "recall"), event(-time.Second/2, "", "node lost"),
		event(time.Second/2, "Volume2", "another volume"), event(time.Minute, "Volume1", "later"),
	}
	var got []string
	for _, e := range eventsAround(&c, events, "Volume1") {
		got = append(got, e.Text)
	}
	if !slices.Equal(got, []string{"node lost", "recall"}) {
		t.Errorf("events %q", got)
	}
}

// TestSlowStages checks that each stage of a slow command begins where the previous one ends.
func TestSlowStages(t *testing.T) {
	s := trace.SlowCommand{Key: trace.Key{Target: "t", LUN: 1}, Took: 30, CDB: [16]byte{0: 0x28, 5: 8}}
	s.Stages[trace.Decode], s.Passed[trace.Decode] = 10, true
	s.Stages[trace.Device], s.Passed[trace.Device] = 20, true
	c := slowCommand(&s, export.LUNImage{Image: "Volume1/a", Volume: "Volume1"})
	want := []api.SlowStage{{Name: "decode", At: 0, Took: 10}, {Name: "device", At: 10, Took: 20}}
	if c.Command != "READ(10)" || c.Offset != 4096 || !slices.Equal(c.Stages, want) {
		t.Errorf("%+v", c)
	}
	if name := commandName(&[16]byte{0xC1}); name != "command C1h" {
		t.Errorf("an unknown command is %q", name)
	}
}
