package validate

import (
	"context"
	"slices"
	"time"

	"lunar/internal/clock"
	"lunar/netft"
	"lunar/netft/detector"
	"lunar/netft/pathmtu"
)

// A node waits up to probeLimit for the first verdicts on new paths, as after a join.
const (
	probeLimit = 3 * time.Second
	probePoll  = 50 * time.Millisecond
)

// probeResult says whether full-size packets reach one peer over one network.
type probeResult struct {
	Peer    string `json:"peer"`
	Network string `json:"network"`
	Size    int    `json:"size"`              // of a full-size packet with headers
	Large   bool   `json:"large"`             // such a packet passed
	Largest int    `json:"largest,omitempty"` // else the largest size that does, if known
	Err     string `json:"err,omitempty"`     // why there is no verdict
}

func (r probeResult) dropped() bool { return !r.Large && r.Err == "" }

// settledPaths returns the paths once each has a verdict, or after probeLimit.
func settledPaths(ctx context.Context, running *netft.Fabric) []netft.PathStats {
	ctx, cancel := context.WithTimeout(ctx, probeLimit)
	defer cancel()
	pending := func(p netft.PathStats) bool {
		return !p.HeartbeatsOnly && p.MTU.State == pathmtu.Unknown && p.State != detector.Lost
	}
	for {
		paths := running.Paths()
		if !slices.ContainsFunc(paths, pending) || clock.Sleep(ctx, probePoll) != nil {
			return paths
		}
	}
}

// probeResults returns the verdict of netft's probes for each path that can carry cluster traffic.
func probeResults(paths []netft.PathStats) (out []probeResult) {
	for i := range paths {
		p := &paths[i]
		r := probeResult{Peer: p.Peer, Network: p.Network, Size: p.MTU.Size}
		switch {
		case p.HeartbeatsOnly || p.Down != "":
			continue
		case p.State < detector.Suspect:
			r.Err = "no heartbeats pass over " + p.Family.String()
		case p.MTU.State == pathmtu.Unknown:
			r.Err = "no probe is answered"
		default:
			r.Large = p.MTU.State == pathmtu.Passes
			r.Largest = p.MTU.Largest
		}
		out = append(out, r)
	}
	return out
}
