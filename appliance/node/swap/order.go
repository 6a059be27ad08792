package swap

import (
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/datapath/layout"
)

// Move says what is swapped.
type Move struct {
	ID   string             `json:"id"`
	From records.ImagePlace `json:"from"`
	To   records.ImagePlace `json:"to"`
	File uint64             `json:"file"` // the ID of the file at From
}

// Step is what an Order asks for.
type Step string

// The steps, in the order in which a swap takes them.
const (
	StepTrack   Step = "track"   // begin a session, and log the changes
	StepCollect Step = "collect" // tell them
	StepPrepare Step = "prepare" // open the copy
	StepHold    Step = "hold"    // hold the commands, wait for those that run, and tell the last changes
	StepResume  Step = "resume"  // the ballot has failed
	StepSwitch  Step = "switch"  // it has been committed
	StepEnd     Step = "end"
)

// Order is the Leader's message to a node. Orders may be lost, late or out of order.
type Order struct {
	Step    Step   `json:"step"`
	Move    Move   `json:"move"`
	Session string `json:"session,omitempty"` // as the Report to StepTrack has named it
	// Received is the Sequence of the last Report that has arrived. Until then a node repeats its changes.
	Received uint64 `json:"received,omitempty"`

	Leads   bool          `json:"leads,omitempty"`   // StepTrack: the Leader has the image open on this node
	Credit  int64         `json:"credit,omitempty"`  // StepCollect: if not 0, changes are slowed to this cost
	Arrival uint64        `json:"arrival,omitempty"` // StepPrepare: the ID of the copy's file
	Ballot  int64         `json:"ballot,omitempty"`  // StepHold, StepResume, StepSwitch; it rises
	Limit   time.Duration `json:"limitNs,omitempty"` // StepHold: the Leader gives up after this time
}

// Report is a node's answer.
type Report struct {
	Session  string         `json:"session,omitempty"`
	Sequence uint64         `json:"sequence,omitempty"`
	Changed  []layout.Range `json:"changed,omitempty"`
	Held     time.Duration  `json:"heldNs,omitempty"` // StepResume, StepSwitch: how long that ballot's hold took
	// Lost says why the node no longer knows all changes. The swap has to begin anew.
	Lost string `json:"lost,omitempty"`
}

const (
	// sessionIdle is how long a node logs changes for a Leader that is silent.
	sessionIdle = 10 * time.Second
	// creditLife is how long a node slows its hosts for one.
	creditLife = 250 * time.Millisecond
	// settleGrace is how long after an Order's Limit a node that holds asks the database.
	settleGrace = 60 * time.Millisecond
	// settlePause separates the questions to a database that does not answer.
	settlePause = 20 * time.Millisecond
	// callLimit bounds an order, and openLimit one that opens or closes an image.
	callLimit = 2 * time.Second
	openLimit = 5 * time.Second
	// maxHoldLimit is the longest Limit. It is below the time for which a host's write may wait.
	maxHoldLimit = 2 * time.Second
	// maxReportedRanges bounds a Report. More are merged with their neighbours.
	maxReportedRanges = 8192
)

var errStaleOrder = api.Errorf(api.Busy, "the request does not match the state of the move on this node")
