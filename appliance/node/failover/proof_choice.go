package failover

import (
	"time"

	"lunar/appliance/cluster/elections"
)

// A fence agent acts on a machine, not on an incarnation, and the machine stays off until somebody starts it. So the
// agent is the last resort. These times say how long a node gets to prove that fencing is not needed. They only delay
// the agent: no volume is mounted without a proof.
const (
	// aliveGrace applies from a node's sign of life; see lifeWatch.
	aliveGrace = 5 * time.Second
	// networkGrace applies from the end of a short outage. Switch ports do not all return at the same instant.
	networkGrace = 15 * time.Second
)

// proofFacts is what a node knows while it needs the proof that an incarnation cannot write to a volume.
type proofFacts struct {
	elections.Standing
	byAgent   bool          // the volume's fencing method is an agent
	isolated  bool          // this node's outage has not ended yet
	aliveFor  time.Duration // since the victim's latest new sign of life; elections.Never without one
	bootGrace time.Duration // fence.boot_grace
}

// proofStep names what to do next to get the proof.
type proofStep string

const (
	proofRetired  proofStep = "accept the node's own proof"
	proofRecorded proofStep = "accept the recorded proof"
	proofByMethod proofStep = "fence by the volume's method"
	proofBooting  proofStep = "wait for a node that may be booting"
	proofAlive    proofStep = "wait for a node that may be alive"
)

// chooseProofStep decides how to get the proof. It is called repeatedly, also while the method is at work. A
// wait then interrupts the method: an agent that cannot reach a BMC must not succeed just as the network returns.
func chooseProofStep(f proofFacts) proofStep {
	switch {
	case f.Retired:
		return proofRetired
	case f.Recorded != "":
		return proofRecorded
	case !f.byAgent || f.Urgent:
		return proofByMethod
	case f.Missing[elections.LongOutage] < f.bootGrace:
		return proofBooting
	case f.isolated || f.Missing[elections.ShortOutage] < networkGrace || f.aliveFor < aliveGrace:
		return proofAlive
	}
	return proofByMethod
}

// maxHeardGraces bounds how often a node whose heartbeats come and go gets aliveGrace during one fencing.
const maxHeardGraces = 3

// lifeSigns are the signs that a victim's machine is running.
type lifeSigns struct {
	heard    bool // its heartbeats arrive
	refuses  bool // it has refused a connection to lunard
	returned bool // it has a newer session
}

// lifeWatch follows the signs of life of one victim. Each new sign starts aliveGrace again: a node may be heard long
// before it reaches the database, and it needs a moment more to retire its old incarnation.
type lifeWatch struct {
	last        lifeSigns
	heardGraces int
	since       time.Time
}

// observe takes the current signs, and returns proofFacts.aliveFor.
func (w *lifeWatch) observe(signs lifeSigns, now time.Time) time.Duration {
	heard := signs.heard && !w.last.heard && w.heardGraces < maxHeardGraces
	if heard {
		w.heardGraces++
	}
	if heard || signs.refuses && !w.last.refuses || signs.returned && !w.last.returned {
		w.since = now
	}
	w.last = lifeSigns{signs.heard, signs.refuses || w.last.refuses, signs.returned || w.last.returned}
	if w.since.IsZero() {
		return elections.Never
	}
	return now.Sub(w.since)
}
