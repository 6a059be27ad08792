package throttle

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/appliance/node/peers"
	"lunar/internal/clock"
)

// sharesCall answers a usageReport with a share for each image. It is a GET, because only
// those keep their connection. A report that the transport repeats is booked twice, which costs the
// image one interval's worth.
var sharesCall = peers.Route[usageReport, []amounts]{Method: http.MethodGet, Path: "/node/v1/limits/shares"}

const (
	// minReportGap is the least time between two reports, however many images become busy.
	minReportGap = 50 * time.Millisecond
	// imagesPerReport keeps a call within api.MaxBody, also with long paths.
	imagesPerReport = 200
)

// usageReport is what a node has used of its busy images.
type usageReport struct {
	Node   string  `json:"node"`
	Images []usage `json:"images"`
}

// sharingNodes are the present nodes that enforce limits.
type sharingNodes struct {
	names  []string
	keeper *records.Member // of the ledger, the first by name; nil: this node
}

func (s sharingNodes) even() float64 { return 1 / float64(len(s.names)) }

func (l *Limiter) sharers() sharingNodes {
	s, first := sharingNodes{names: []string{l.deps.Node}}, l.deps.Node
	for _, m := range l.deps.Peers.Present() {
		if s.names = append(s.names, m.Name); m.Name < first {
			s.keeper, first = &m, m.Name
		}
	}
	return s
}

// Run reports the busy images and applies their shares, until ctx ends. While none is busy it sleeps.
func (l *Limiter) Run(ctx context.Context) {
	var again <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-l.wake:
		case <-again:
		}
		again = nil
		if l.exchange(ctx) {
			again = time.After(reportInterval)
		}
		_ = clock.Sleep(ctx, minReportGap) // the select sees the end of ctx
	}
}

// exchange makes one round of reports, and returns false if no image is busy.
func (l *Limiter) exchange(ctx context.Context) (busy bool) {
	buckets := l.allBuckets()
	var all []usage
	for key, b := range buckets {
		if u, ok := b.report(); ok {
			u.imageKey = key
			all = append(all, u)
		}
	}
	nodes := l.sharers()
	ctx, cancel := context.WithTimeout(ctx, reportLimit)
	defer cancel()
	for images := range slices.Chunk(all, imagesPerReport) {
		shares, err := l.askShares(ctx, nodes, usageReport{Node: l.deps.Node, Images: images})
		if err != nil {
			l.deps.Log.Debug("this node takes even shares of the limits of images", "error", err)
			shares = slices.Repeat([]amounts{both(nodes.even())}, len(images))
		}
		for i := range images {
			buckets[images[i].imageKey].setShare(&images[i], shares[i], nodes.even())
		}
	}
	return len(all) > 0
}

func (l *Limiter) askShares(ctx context.Context, nodes sharingNodes, r usageReport) ([]amounts, error) {
	if nodes.keeper == nil {
		return l.settle(r, nodes.names), nil
	}
	shares, err := sharesCall.OnMember(ctx, l.deps.Peers, *nodes.keeper, r)
	if err == nil && (len(shares) != len(r.Images) || slices.ContainsFunc(shares, amounts.lacksOne)) {
		err = fmt.Errorf("node %s did not return a QoS share for each image", nodes.keeper.Name)
	}
	return shares, err
}

func (a amounts) lacksOne() bool { return min(a[0], a[1]) <= 0 }

// settle books a report in this node's ledger.
func (l *Limiter) settle(r usageReport, present []string) []amounts {
	if !slices.Contains(present, r.Node) { // it has returned, and this node has yet to learn that
		present = append(present, r.Node)
	}
	l.ledgerMu.Lock()
	defer l.ledgerMu.Unlock()
	shares, now := make([]amounts, len(r.Images)), time.Now()
	for i := range r.Images {
		shares[i] = l.ledger.settle(now, r.Node, &r.Images[i], present)
	}
	return shares
}

// RegisterPeerRoutes serves sharesCall.
func (l *Limiter) RegisterPeerRoutes(mux *http.ServeMux) {
	sharesCall.Serve(l.deps.Peers, mux, func(_ context.Context, in usageReport) ([]amounts, error) {
		return l.settle(in, l.sharers().names), nil
	})
}
