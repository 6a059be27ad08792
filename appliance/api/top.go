package api

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"time"
)

// The bounds and defaults of TopQuery.
const (
	MinTopWindow     = 100 * time.Millisecond
	MaxTopWindow     = time.Minute
	DefaultTopWindow = time.Second
	DefaultTopLimit  = 20
	MaxTopLimit      = 1000
)

// TopOrder is the sort order of LUNs and initiators.
type TopOrder string

// The orders of a Top.
const (
	ByIOPS      TopOrder = "iops"
	ByBandwidth TopOrder = "bandwidth"
	ByLatency   TopOrder = "latency" // the 99th percentile of all commands
)

// TopQuery asks for a Top. Zero values stand for the defaults.
type TopQuery struct {
	Window time.Duration // how long to measure; the call takes as long
	Limit  int           // maximum number of LUNs, and of initiators
	Order  TopOrder      // default ByIOPS
}

// Top is the cluster's I/O during a window that ends at Time. LUNs and initiators are sorted
// busiest first and cut at the query's limit. Nodes and volumes are complete and sorted by name.
type Top struct {
	Node       string         `json:"node"` // the responding node
	Time       time.Time      `json:"time"`
	Window     time.Duration  `json:"windowNs"`
	Nodes      []TopNode      `json:"nodes"`
	Volumes    []TopVolume    `json:"volumes"`
	LUNs       []TopLUN       `json:"luns"`
	Initiators []TopInitiator `json:"initiators"`

	LUNsActive       int `json:"lunsActive"`       // with I/O in the window, before the limit
	InitiatorsActive int `json:"initiatorsActive"` // likewise

	Silent []string `json:"silent,omitempty"` // nodes that are present but did not answer
	Notes  []string `json:"notes,omitempty"`  // what is not known, and why, in sentences
}

// Flow measures one kind of command during a window. Latencies run from a command's arrival to the
// sending of its response, and are 0 without commands. Percentiles are accurate to a factor of two.
type Flow struct {
	IOPS      float64       `json:"iops"`
	Bandwidth float64       `json:"bytesPerSecond"`
	P50       time.Duration `json:"p50Ns"`
	P99       time.Duration `json:"p99Ns"`
	Max       time.Duration `json:"maxNs"` // upper bound of the highest Histogram bucket in use
}

// Rates measures the initiators' commands. Other covers everything except reads and writes, such as
// flushes, unmaps and inquiries.
type Rates struct {
	Read  Flow `json:"read"`
	Write Flow `json:"write"`
	Other Flow `json:"other"`
	All   Flow `json:"all"`
}

// Split divides a volume's I/Os per second into direct and redirected ones. It includes I/O on
// files in /ClusterStorage.
type Split struct {
	DirectRead      float64 `json:"directRead"`
	DirectWrite     float64 `json:"directWrite"`
	RedirectedRead  float64 `json:"redirectedRead"`
	RedirectedWrite float64 `json:"redirectedWrite"`

	CachedRead float64 `json:"cachedRead"` // the part of DirectRead that the read cache has served
}

// TopNode is the I/O of one node.
type TopNode struct {
	Node     string `json:"node"`
	Sessions int    `json:"sessions"`
	Rates
	Split Split  `json:"split"`
	Trace string `json:"trace"` // how commands are timed: on, or off and why
}

// TopVolume is the I/O of one volume, summed over all nodes.
type TopVolume struct {
	Volume      string `json:"volume"`
	Coordinator string `json:"coordinator,omitempty"`
	Rates
	Split Split `json:"split"`
}

// TopLUN is the I/O of one LUN, summed over all nodes.
type TopLUN struct {
	Target string   `json:"target"`
	LUN    uint16   `json:"lun"`
	Image  string   `json:"image,omitempty"` // VOLUME/PATH; empty: it is not mapped any more
	Volume string   `json:"volume,omitempty"`
	Nodes  []string `json:"nodes"` // the nodes that served it
	Rates
	// LimitWait is the mean time that its commands waited for the image's limit. The latencies include it.
	LimitWait time.Duration `json:"limitWaitNs,omitempty"`
}

// TopInitiator is the I/O of one initiator, summed over all nodes.
type TopInitiator struct {
	Initiator string        `json:"initiator"`
	Nodes     []string      `json:"nodes"`
	RTT       time.Duration `json:"rttNs,omitempty"` // median TCP round trip; 0: unknown
	Rates
}

// Top measures the I/O of the whole cluster for q.Window.
func (c *monitorClient) Top(ctx context.Context, q TopQuery) (Top, error) {
	return call[Top](ctx, &c.requestSender, http.MethodGet, "/v1/top?"+q.Values().Encode(), nil)
}

// Values encodes q as URL query parameters.
func (q *TopQuery) Values() url.Values {
	v := url.Values{}
	if q.Window != 0 {
		v.Set("window", q.Window.String())
	}
	if q.Limit != 0 {
		v.Set("limit", fmt.Sprint(q.Limit))
	}
	if q.Order != "" {
		v.Set("order", string(q.Order))
	}
	return v
}

// Fill sets the defaults and checks the bounds.
func (q *TopQuery) Fill() error {
	if q.Window == 0 {
		q.Window = DefaultTopWindow
	}
	if q.Limit == 0 {
		q.Limit = DefaultTopLimit
	}
	if q.Order == "" {
		q.Order = ByIOPS
	}
	switch {
	case q.Window < MinTopWindow || q.Window > MaxTopWindow:
		return Errorf(Invalid, "a window of %v is not between %v and %v", q.Window, MinTopWindow, MaxTopWindow)
	case q.Limit < 1 || q.Limit > MaxTopLimit:
		return Errorf(Invalid, "a limit of %d is not between 1 and %d", q.Limit, MaxTopLimit)
	case q.Order != ByIOPS && q.Order != ByBandwidth && q.Order != ByLatency:
		return Errorf(Invalid, "%q is not a valid sort order: use %s, %s or %s",
			q.Order, ByIOPS, ByBandwidth, ByLatency)
	}
	return nil
}

// ParseTopQuery decodes the result of Values and calls Fill.
func ParseTopQuery(v url.Values) (q TopQuery, err error) {
	f := queryParser{values: v}
	q = TopQuery{Window: f.duration("window"), Limit: f.number("limit"), Order: TopOrder(v.Get("order"))}
	if f.err != nil {
		return q, f.err
	}
	err = q.Fill()
	return q, err
}
