package throttle

import (
	"maps"
	"math"
	"slices"
	"time"
)

// The ledger measures in seconds' worth of an image's limit, and in shares of it. So it need not know
// the limit, and does not notice a change.

const (
	// reportInterval is the time between a node's reports of a busy image.
	reportInterval = 125 * time.Millisecond
	// reportLimit bounds the wait for the answer.
	reportLimit = 500 * time.Millisecond
	// silentAfter is the age of a report from which its node is taken to use an even share.
	silentAfter = reportInterval + reportLimit
	// silentLimit is for how long that is assumed, unless the node leaves the cluster sooner.
	silentLimit = 30 * time.Second

	// settleTime is the time within which the shares would spend a balance, or pay a debt.
	settleTime = 750 * time.Millisecond
	// idleCredit is what an image saves up beyond its burst.
	idleCredit = 50 * time.Millisecond
	// waitingCredit replaces that for settleTime after commands have waited. What a node lacked after the
	// load had moved to it is so made up for.
	waitingCredit = 250 * time.Millisecond
	// maxDebt leaves the nodes a quarter of the limit, whatever one of them has used.
	maxDebt = settleTime * 3 / 4

	// maxAccounts bounds the images in a ledger. Further ones get even shares.
	maxAccounts = 1 << 16
)

// imageKey names an image on all nodes.
type imageKey struct {
	Volume string `json:"volume"` // its ID
	Path   string `json:"path"`
}

// usage is a node's report of one image.
type usage struct {
	imageKey
	Span  time.Duration `json:"span"`  // since the last report
	Used  amounts       `json:"used"`  // during Span
	Wants [2]bool       `json:"wants"` // the node has used up its share
	Burst time.Duration `json:"burst"`
}

func (u *usage) idle() bool { return u.Used == amounts{} && u.Wants == [2]bool{} }

// nodeDemand is what a node last reported.
type nodeDemand struct {
	at   time.Time
	rate amounts // infinite if it wants more than it has
}

// account is the state of one image on all nodes.
type account struct {
	balance amounts // the limit's worth that was not used; negative if more was
	at      time.Time
	wanted  time.Time // when a node last wanted more than it had
	burst   time.Duration
	nodes   map[string]nodeDemand // those that are not idle
}

// ledger divides limits among nodes. It is a pure state machine: it reads no clock and sends nothing.
type ledger struct {
	accounts map[imageKey]*account
	swept    time.Time
}

// settle books a node's report and returns its share. present lists the nodes of the cluster.
func (l *ledger) settle(now time.Time, node string, u *usage, present []string) amounts {
	l.sweep(now)
	even := 1 / float64(len(present))
	a := l.accounts[u.imageKey]
	if a == nil {
		if len(l.accounts) >= maxAccounts {
			return both(even)
		}
		a = &account{balance: both(max(0, u.Burst).Seconds()), at: now, nodes: map[string]nodeDemand{}}
		l.accounts[u.imageKey] = a
	}
	maps.DeleteFunc(a.nodes, func(name string, d nodeDemand) bool {
		return !slices.Contains(present, name) || now.Sub(d.at) > silentLimit
	})
	var share amounts
	demand := nodeDemand{at: now}
	a.burst = max(0, u.Burst)
	for i := range share {
		used := max(0, u.Used[i])
		others, reserved := a.demands(now, node, i, even)
		a.book(now, i, now.Sub(a.at).Seconds()*(1-reserved)-used)
		total := 1 + a.balance[i]/settleTime.Seconds()
		share[i] = fairLevel(total*max(1-reserved, even), others)
		if demand.rate[i] = used / max(u.Span, reportInterval).Seconds(); u.Wants[i] {
			demand.rate[i] = math.Inf(1)
		}
	}
	a.at, a.nodes[node] = now, demand
	if u.Wants != [2]bool{} {
		a.wanted = now
	}
	if u.idle() {
		delete(a.nodes, node)
	}
	return share
}

// demands returns the rates of the other nodes that report, and the share of those that are silent.
func (a *account) demands(now time.Time, except string, i int, even float64) (others []float64, reserved float64) {
	for name, d := range a.nodes {
		switch {
		case name == except:
		case now.Sub(d.at) > silentAfter:
			reserved += even
		default:
			others = append(others, d.rate[i])
		}
	}
	return others, reserved
}

// book changes the balance within its bounds.
func (a *account) book(now time.Time, i int, change float64) {
	credit := idleCredit
	if now.Sub(a.wanted) < settleTime {
		credit = waitingCredit
	}
	a.balance[i] = max(min(a.balance[i]+change, a.burst.Seconds()+credit.Seconds()), -maxDebt.Seconds())
}

// fairLevel returns the part of total for a node that wants all it can get: the others keep what they
// use, up to the same part. A node that uses less thus has room to grow, which costs the rest nothing.
func fairLevel(total float64, others []float64) float64 {
	slices.Sort(others)
	for len(others) > 0 && others[0] < total/float64(len(others)+1) {
		total, others = total-others[0], others[1:]
	}
	return total / float64(len(others)+1)
}

// sweep forgets the accounts that have been idle for so long that a new one is no different.
func (l *ledger) sweep(now time.Time) {
	if l.accounts == nil {
		l.accounts = map[imageKey]*account{}
	}
	if now.Sub(l.swept) < silentLimit {
		return
	}
	l.swept = now
	maps.DeleteFunc(l.accounts, func(_ imageKey, a *account) bool { return now.Sub(a.at)-silentLimit > a.burst })
}
