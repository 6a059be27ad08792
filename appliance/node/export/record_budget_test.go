package export

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/etcdtest"
	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/internal/pace"
	"lunar/iscsi/scsi"
)

// largestRecord is a full record in which each of 4,096 registrations has then got its own key and a unit attention.
const largestRecord = maxRecordSize + 4096*11

// measureAcknowledgement returns the bytes that etcd uses for an acknowledgement of a node with the longest name.
func measureAcknowledgement(t *testing.T) int {
	const count = 100 * elections.MaxAcknowledgements
	kv, used := etcdtest.StartWithSize(t)
	n := newDatabaseNode(t, kv, strings.Repeat("n", 63))
	before := used()
	acks := make([]elections.Acknowledgement, elections.MaxAcknowledgements)
	for first := 0; first < count; first += len(acks) {
		for i := range acks {
			acks[i] = elections.Acknowledgement{NAA: fmt.Sprintf("%032x", first+i), Applied: 1 << 40, Settled: 1 << 40}
		}
		must(t, n.acknowledge(t.Context(), acks...))
	}
	return int(used()-before) / count
}

// At the limits of nodes and images, the live data stays below the size at which backpressure begins. What hosts
// can write until the backpressure takes effect stays below the quota, even if no compaction frees anything.
func TestDatabaseBudget(t *testing.T) {
	const (
		nodes, units = members.MaxNodes, records.MaxMappedImages
		page         = 4 << 10
		exemptGrowth = 8 << 10         // a preemption can fill a plain record, whatever the total is
		otherRecords = 64 << 20        // an allowance for events, alerts, the audit log and the configuration
		reaction     = 2 * time.Second // etcd updates its size each second, and voters check twice a second
	)
	encoded := func(bytes int) int { return bytes * 4 / 3 }
	acks := nodes * units * measureAcknowledgement(t)
	live := acks + encoded(maxRecordSpace+units*exemptGrowth) + units*page + otherRecords
	if live > store.BackpressureSize {
		t.Errorf("%d MiB of live data would keep the backpressure on", live>>20)
	}

	// There are three pacers. Two accept a debt, and each writer can pass its pacer with one more record.
	paced := 3*(reaction+pace.Slack) + 2*maxRecordDebt
	burst := int(paced.Seconds()*max(recordRate, nodes*minRecordRate)) + nodes*(2*maxRecordWrites+resetWorkers)*largestRecord
	// Acknowledgements are not paced. Rewriting all of them takes half a million transactions, far more than etcd commits
	// in the reaction time. They are coalesced, so about one more for each node and unit can follow the last record.
	peak := store.BackpressureSize + encoded(burst) + 2*acks
	t.Logf("acknowledgements %d MiB, live data %d MiB, peak %d MiB", acks>>20, live>>20, peak>>20)
	if peak > store.Quota {
		t.Errorf("hosts can raise the database to %d MiB", peak>>20)
	}
}

// largestCluster has the most nodes, and counts the bytes of the records that it stores.
type largestCluster struct {
	*fakeCluster
	written atomic.Int64
}

func (*largestCluster) count() int                                      { return members.MaxNodes }
func (*largestCluster) awaitReset(context.Context, string, int64) error { return nil }

func (c *largestCluster) SwapReservations(ctx context.Context, _ string, old int64, record []byte) (int64, error) {
	if err := ctx.Err(); err != nil {
		return 0, err
	}
	c.written.Add(int64(len(record)))
	return old + 1, nil
}

// Resets that reach a worker just before their deadline keep to the rate too.
func TestQueuedResetsArePaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newStoreRig(t)
		cluster := &largestCluster{fakeCluster: r.cluster}
		r.db, r.nodes = cluster, cluster
		record := make([]byte, largestRecord)
		const flood = 3 * resetLimit
		for began := time.Now(); time.Since(began) < flood; time.Sleep(50 * time.Millisecond) {
			r.SaveReset("flooded", func(scsi.Saved) ([]byte, error) { return record, nil }, func(error) {})
		}
		paced := int64((flood + pace.Slack).Seconds() * minRecordRate)
		if got := cluster.written.Load(); got < paced || got > paced+resetWorkers*largestRecord {
			t.Errorf("%d MiB were written, and the rate allows %d MiB", got>>20, paced>>20)
		}
	})
}
