package throttle

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/internal/seeds"
	"lunar/iscsi/scsi"
)

const (
	simStep    = 10 * time.Millisecond
	simWindow  = 10 * time.Second
	simGreedy  = 30.0 // the demand of a host that wants all it can get, in limits
	simSettled = 2 * time.Second
)

// simNode is a node with its real bucket, and a host that sends one command after the other.
type simNode struct {
	name   string
	bucket *bucket
	demand float64 // in limits

	ready  float64 // commands that the host would send
	turn   *scsi.Turn
	served float64 // in seconds' worth of the limit

	reportAt time.Time // zero while the bucket is idle
	answer   func()    // applies the answer that is on its way
	answerAt time.Time
	cut      bool // its reports are lost
}

// simCluster has the nodes of one image. Its ledger gets their reports as Limiter.Run sends them.
type simCluster struct {
	rnd    *rand.Rand
	now    time.Time
	ledger ledger
	nodes  []*simNode
	names  []string
	size   int64   // of a command
	worth  float64 // of a command, in seconds of the limit
}

func newSimCluster(seed uint64, burst time.Duration) *simCluster {
	c := &simCluster{rnd: rand.New(rand.NewPCG(seed, 34)), now: time.Unix(1, 0)}
	c.size = 4096 << c.rnd.IntN(9)
	rate := 100 + c.rnd.Int64N(900)
	limit := []records.IOLimit{
		{IOPS: rate}, {Bandwidth: rate * c.size},
		{IOPS: rate, Bandwidth: 3 * rate * c.size}, {IOPS: 2 * rate, Bandwidth: rate * c.size},
	}[c.rnd.IntN(4)]
	limit.Burst, c.worth = burst, 1/float64(rate)
	count := 2 + c.rnd.IntN(4)
	for i := range count {
		n := &simNode{name: fmt.Sprint("n", i)}
		n.bucket = newBucket(limit, 1/float64(count), func() time.Time { return c.now }, func() {
			n.reportAt = c.now.Add(c.upTo(minReportGap))
		})
		c.nodes, c.names = append(c.nodes, n), append(c.names, n.name)
	}
	return c
}

func (c *simCluster) upTo(d time.Duration) time.Duration {
	return time.Duration(c.rnd.Int64N(int64(d)))
}

func (c *simCluster) even() float64 { return 1 / float64(len(c.names)) }

// run returns what each node and all have served, in limits.
func (c *simCluster) run(d time.Duration) (each []float64, sum float64) {
	for _, n := range c.nodes {
		n.served = 0
	}
	for range d / simStep {
		c.now = c.now.Add(simStep)
		for _, n := range c.nodes {
			c.serve(n)
			c.exchange(n)
		}
	}
	for _, n := range c.nodes {
		each, sum = append(each, n.served/d.Seconds()), sum+n.served/d.Seconds()
	}
	return each, sum
}

func (c *simCluster) serve(n *simNode) {
	perStep := n.demand * simStep.Seconds() / c.worth
	n.ready = min(n.ready+perStep, 2*perStep+1)
	for n.turn != nil || n.ready >= 1 && n.demand > 0 {
		if n.turn == nil {
			turn := n.bucket.Charge(c.size)
			n.turn, n.ready = &turn, n.ready-1
		}
		if n.bucket.Delay(*n.turn) > 0 {
			return
		}
		n.turn, n.served = nil, n.served+c.worth
	}
}

func (c *simCluster) exchange(n *simNode) {
	switch {
	case n.answer != nil && !c.now.Before(n.answerAt):
		n.answer()
		n.answer, n.reportAt = nil, c.now.Add(reportInterval)
	case n.answer == nil && !n.reportAt.IsZero() && !c.now.Before(n.reportAt):
		u, busy := n.bucket.report()
		if n.reportAt = (time.Time{}); !busy {
			return
		}
		share, took := both(c.even()), reportLimit
		if !n.cut {
			share, took = c.ledger.settle(c.now, n.name, &u, c.names), c.upTo(3*simStep)
		}
		n.answer, n.answerAt = func() { n.bucket.setShare(&u, share, c.even()) }, c.now.Add(took)
	}
}

// moveLoad makes some nodes greedy, at least one. The others are idle or use a little.
func (c *simCluster) moveLoad() {
	for _, n := range c.nodes {
		n.demand = []float64{0, 0, 0.1, simGreedy}[c.rnd.IntN(4)]
	}
	c.nodes[c.rnd.IntN(len(c.nodes))].demand = simGreedy
}

func (c *simCluster) setDemands(demand float64) {
	for _, n := range c.nodes {
		n.demand = demand
	}
}

// boundsCheck ends the test unless got is from low to high.
type boundsCheck func(what string, got, low, high float64)

func eachSeed(t *testing.T, burst time.Duration, run func(c *simCluster, within boundsCheck)) {
	for _, seed := range seeds.List(t, 50) {
		run(newSimCluster(seed, burst), func(what string, got, low, high float64) {
			if got < low || got > high || math.IsNaN(got) {
				t.Fatalf("%s: %.3f of the limit, want %.3f to %.3f\nreplay with LUNAR_SEED=%d",
					what, got, low, high, seed)
			}
		})
	}
}

func TestSimulatedLoadMoves(t *testing.T) {
	eachSeed(t, 0, func(c *simCluster, within boundsCheck) {
		for range 3 {
			var sum float64
			moves := []int{1, 2, 5, 10}[c.rnd.IntN(4)]
			for range moves {
				c.moveLoad()
				_, part := c.run(simWindow / time.Duration(moves))
				sum += part / float64(moves)
			}
			within(fmt.Sprint("the sum with ", moves, " moves"), sum, 0.95, 1.05)
		}
	})
}

// A load that leaves one node for another loses the most, since both have to report it.
func TestSimulatedLoadJumps(t *testing.T) {
	eachSeed(t, 0, func(c *simCluster, within boundsCheck) {
		var sum float64
		for second := range int(simWindow / time.Second) {
			c.setDemands(0)
			c.nodes[second%len(c.nodes)].demand = 5
			_, part := c.run(time.Second)
			sum += part / simWindow.Seconds()
		}
		within("the sum", sum, 0.95, 1.05)
	})
}

func TestSimulatedFairness(t *testing.T) {
	eachSeed(t, 0, func(c *simCluster, within boundsCheck) {
		c.moveLoad()
		c.run(simSettled)
		each, _ := c.run(simWindow)
		var greedy []float64
		for i, n := range c.nodes {
			if n.demand == simGreedy {
				greedy = append(greedy, each[i])
			} else {
				within("a modest node", each[i], n.demand*0.95, n.demand*1.05)
			}
		}
		within("the gap between greedy nodes", slices.Max(greedy)-slices.Min(greedy), 0, 0.05)
	})
}

func TestSimulatedBurst(t *testing.T) {
	const burst = 20 * time.Second
	eachSeed(t, burst, func(c *simCluster, within boundsCheck) {
		for _, idle := range []time.Duration{burst, burst / 2, 2 * burst, 3 * burst} {
			c.setDemands(0)
			c.run(idle)
			c.moveLoad()
			_, sum := c.run(simWindow)
			want := 1 + min(idle, burst).Seconds()/simWindow.Seconds()
			within(fmt.Sprint("after a pause of ", idle), sum, want-0.1, want+0.1)
		}
		_, sum := c.run(simWindow)
		within("after the burst", sum, 0.95, 1.05)
	})
}

func TestSimulatedFaults(t *testing.T) {
	eachSeed(t, 0, func(c *simCluster, within boundsCheck) {
		check := func(what string, low float64) {
			c.run(simSettled)
			_, sum := c.run(simWindow)
			within(what, sum, low, 1.05)
		}
		c.setDemands(simGreedy)
		check("at first", 0.95)
		victim := c.nodes[c.rnd.IntN(len(c.nodes))]
		victim.cut = true
		check("with a node cut off", 0.95)
		victim.demand = 0
		check("with a dead node that has its session", 0.95-c.even())
		c.names = slices.DeleteFunc(c.names, func(name string) bool { return name == victim.name })
		check("without that node", 0.95)
		c.ledger = ledger{}
		check("with a new ledger", 0.95)
		for _, n := range c.nodes {
			n.cut = true
		}
		check("without a ledger", 0.95)
	})
}
