package mirror

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/mirror/convert"
	"lunar/appliance/node/peers"
	"lunar/datapath/device"
)

// A mirror of release 0.8 is converted when it has no coordinator, no running node has that release, and no node with a
// copy is on trial, since a failed trial returns to 0.8. A node that is down does not hold the conversion up, because
// it may never return. Package convert says why its return is safe.

const (
	// conversionPause separates the attempts of a conversion that waits.
	conversionPause = time.Second
	// evidenceAge is how long a keeper trusts what it has read from its disk. Reading DRBD's bitmap can take seconds.
	evidenceAge = 30 * time.Second
	// absenceGrace lets a node finish its start, since its copy needs a full resync if the decision is made without it.
	absenceGrace = 15 * time.Second
	// reportLimit bounds the question for a copyReport.
	reportLimit = 5 * time.Second
)

const beingConverted = "the mirror is being converted from the format of release 0.8"

// copyReportCall asks a node for its part of the decision. The handler does not take the keeper's turn, because two
// keepers may ask each other while they hold theirs.
var copyReportCall = peers.Route[copyQuestion, copyReport]{Path: "/node/v1/mirror/conversion"}

type copyQuestion struct {
	VolumeID string `json:"volumeId"`
	Revision int64  `json:"revision"` // of the record
}

type copyReport struct {
	Evidence *convert.Evidence `json:"evidence,omitempty"` // read after that revision; nil if there is none yet
	OnTrial  *bool             `json:"onTrial,omitempty"`  // nil: unknown
}

// cachedEvidence is the evidence of this node's disk.
type cachedEvidence struct {
	convert.Evidence
	revision int64 // of the record that was read before the disk
	at       time.Time
}

// conversionState is a Keeper's state of the conversion. The keeper's turn guards all but latest.
type conversionState struct {
	latest atomic.Pointer[cachedEvidence]

	waiting     string    // the result of the last attempt
	revision    int64     // of the record at the last attempt
	next        time.Time // of the next attempt
	absentSince time.Time // since when only an incomplete copyReport has held up the decision
}

func (h *Host) registerConversionRoutes(mux *http.ServeMux) {
	copyReportCall.Serve(h.Peers, mux, h.reportCopy)
}

func (h *Host) reportCopy(ctx context.Context, q copyQuestion) (r copyReport, _ error) {
	if k := h.keeper(q.VolumeID); k != nil {
		if found := k.conversion.latest.Load(); found != nil && found.revision == q.Revision {
			r.Evidence = &found.Evidence
		}
	}
	if onTrial, err := h.OnTrial(ctx); err == nil {
		r.OnTrial = &onTrial
	}
	return r, nil
}

// convert takes the conversion of the mirror one step further. It returns what this node's copy waits for, or "".
func (k *Keeper) convert(ctx context.Context, m *records.Mirror) (waiting string, err error) {
	c := &k.conversion
	if m.Revision == c.revision && time.Now().Before(c.next) {
		return c.waiting, nil
	}
	if m.Format == "" {
		waiting, err = k.decideConversion(ctx, m)
	} else {
		waiting, err = k.convertCopy(ctx, m)
	}
	if errors.Is(err, store.ErrConflict) { // another node was first, or the last term has yet to end
		waiting, err = beingConverted, nil
	}
	if err == nil {
		c.waiting = waiting
		c.revision = m.Revision
		c.next = time.Now().Add(conversionPause)
	}
	return waiting, err
}

// inspectCopy returns the evidence of this node's disk, which is newer than m and at most maxAge old.
func (k *Keeper) inspectCopy(ctx context.Context, m *records.Mirror, maxAge time.Duration) (convert.Evidence, error) {
	if last := k.conversion.latest.Load(); last != nil && last.revision == m.Revision && time.Since(last.at) < maxAge {
		return last.Evidence, nil
	}
	found := cachedEvidence{revision: m.Revision, at: time.Now()}
	err := k.withDisk(ctx, m, func(d *device.Device) (err error) {
		found.Evidence, err = convert.Inspect(d, m, k.host.Node)
		return err
	})
	if err != nil {
		k.conversion.latest.Store(nil)
		return convert.Evidence{}, err
	}
	k.conversion.latest.Store(&found)
	return found.Evidence, nil
}

// hasLostFormat reports whether a record, for a copy that is being served, is one that convert.Repair restores.
func hasLostFormat(m *records.Mirror, node string) bool {
	return m.Format == "" && m.IsOnlyCurrent(node)
}

func (k *Keeper) decideConversion(ctx context.Context, m *records.Mirror) (waiting string, _ error) {
	if disk := k.servedCopy(m); disk != nil { // to read the disk would end the term's session
		if repaired, ok := convert.Repair(*m, k.host.Node, convert.Evidence{DiskID: disk.id.DiskID, InSync: true}); ok {
			return "", k.host.DB.ReplaceMirror(ctx, k.volumeID, repaired, records.AnyTerm)
		}
	}
	if err := k.host.checkCanServe(ctx); err != nil { // without evidence, no other node chooses this copy either
		return err.Error(), nil //nolint:nilerr // the volume waits for that
	}
	own, err := k.inspectCopy(ctx, m, evidenceAge)
	if err != nil {
		return "", err
	}
	if repaired, ok := convert.Repair(*m, k.host.Node, own); ok {
		return "", k.host.DB.ReplaceMirror(ctx, k.volumeID, repaired, records.AnyTerm)
	}
	absentSince := k.conversion.absentSince
	k.conversion.absentSince = time.Time{}
	if old := k.host.runningOldNodes(ctx); len(old) > 0 {
		return describeOldNodes(m, old), nil
	}
	found, onTrial, complete := k.gatherEvidence(ctx, m)
	if onTrial != "" {
		return fmt.Sprintf("the mirror is converted from the format of release 0.8 once node %s has passed the trial "+
			"of its update", onTrial), nil
	}
	next, err := convert.Decide(*m, found, time.Now())
	if err != nil {
		return k.adviseChoice(err), nil
	}
	if !complete {
		if absentSince.IsZero() {
			absentSince = time.Now()
		}
		k.conversion.absentSince = absentSince
		if time.Since(absentSince) < absenceGrace {
			return beingConverted, nil
		}
	}
	return beingConverted, k.beginConversion(ctx, next)
}

// checkCanServe keeps a copy in the format of 0.8, to which the node can still return, if md could not use it here.
func (h *Host) checkCanServe(ctx context.Context) error {
	if _, err := h.gateProcess(ctx); err != nil {
		return api.Errorf(api.Refused, "node %s cannot convert its copy of the mirror: %v", h.Node, err)
	}
	return nil
}

// runningOldNodes returns the nodes with a session that run release 0.8.
func (h *Host) runningOldNodes(ctx context.Context) (names []string) {
	for _, member := range h.Peers.Present() {
		if h.Peers.RequireOf(ctx, member, api.FeatureMDMirrors) != nil {
			names = append(names, member.Name)
		}
	}
	slices.Sort(names)
	return names
}

func describeOldNodes(m *records.Mirror, old []string) string {
	text := "this copy is used again once no node runs release 0.8; upgrade " + strings.Join(old, ", ")
	if i := slices.IndexFunc(old, m.IsOnlyCurrent); i >= 0 {
		text += fmt.Sprintf("; the volume is unavailable from the restart of %s until then, "+
			"so upgrade that node last, and drain it with --force", old[i])
	}
	return text
}

// gatherEvidence asks the nodes of all copies. It also returns a node that is on trial, and whether all have answered.
func (k *Keeper) gatherEvidence(
	ctx context.Context, m *records.Mirror,
) (found map[string]convert.Evidence, onTrial string, complete bool) {
	found, complete = map[string]convert.Evidence{}, true
	for _, c := range m.Copies {
		r, err := k.host.askForReport(ctx, c.Node, copyQuestion{k.volumeID, m.Revision})
		if err != nil || r.Evidence == nil || r.OnTrial == nil {
			complete = false
		}
		if r.Evidence != nil {
			found[c.Node] = *r.Evidence
		}
		if r.OnTrial != nil && *r.OnTrial {
			onTrial = c.Node
		}
	}
	return found, onTrial, complete
}

func (h *Host) askForReport(ctx context.Context, node string, q copyQuestion) (copyReport, error) {
	ctx, cancel := context.WithTimeout(ctx, reportLimit)
	defer cancel()
	return copyReportCall.On(ctx, h.Peers, node, q)
}

// adviseChoice adds the remedy to the reason for which no copy can become the source by itself.
func (k *Keeper) adviseChoice(cause error) string {
	use := fmt.Sprintf("choose a copy with `lunarctl volume mirror use %s NODE`", k.hooks.Name())
	if errors.Is(cause, convert.ErrCopyNeeded) {
		return fmt.Sprintf("%v; bring that node and its disk back, or if they are lost, %s", cause, use)
	}
	return fmt.Sprintf("%v; %s", cause, use)
}

// beginConversion stores a decision. It returns store.ErrConflict if the volume has a coordinator.
func (k *Keeper) beginConversion(ctx context.Context, m records.Mirror) error {
	if err := k.host.DB.ReplaceMirror(ctx, k.volumeID, m, 0); err != nil {
		return err
	}
	text := fmt.Sprintf("volume %s is being converted from the mirror format of release 0.8", k.hooks.Name())
	for _, c := range m.Copies {
		if c.FullResync && m.IsStale(c.Node) {
			text += fmt.Sprintf("; the copy on node %s needs a full resync", c.Node)
		}
	}
	k.host.Events.RecordAsync(ctx, records.Event{Kind: "volume.mirror", Volume: k.hooks.Name(), Text: text})
	return nil
}

// convertCopy converts this node's disk once that is due.
func (k *Keeper) convertCopy(ctx context.Context, m *records.Mirror) (waiting string, _ error) {
	if m.PendingCopy(k.host.Node) == nil {
		return "", nil
	}
	if !convert.Due(m, k.host.Node, k.workingCopies(m)) {
		current := strings.Join(m.Current, " or ")
		return k.adviseChoice(fmt.Errorf("%w: the current copy is on node %s", convert.ErrCopyNeeded, current)), nil
	}
	err := k.withDisk(ctx, m, func(d *device.Device) error {
		return convert.Copy(ctx, k.host.DB, k.volumeID, k.host.Node, d)
	})
	if errors.Is(err, convert.ErrUndecided) {
		return k.adviseChoice(err), nil
	}
	return "", err
}

// workingCopies returns the nodes that report a working disk.
func (k *Keeper) workingCopies(m *records.Mirror) (nodes []string) {
	view := k.host.view()
	for _, c := range m.Copies {
		if status, published := view.Copy(c.Node, k.volumeID); published && !status.Failed {
			nodes = append(nodes, c.Node)
		}
	}
	return nodes
}

// useUnconverted makes this node's copy the source of the conversion, whatever it lacks.
func (k *Keeper) useUnconverted(ctx context.Context, m *records.Mirror) error {
	if old := k.host.runningOldNodes(ctx); len(old) > 0 && m.Format == "" {
		return api.Errorf(api.Refused, "the copy on node %s cannot be used while a node runs release 0.8", k.host.Node).
			WithHint("upgrade or stop %s first", strings.Join(old, ", "))
	}
	if err := k.host.checkCanServe(ctx); err != nil {
		return err
	}
	own, err := k.inspectCopy(ctx, m, 0)
	if err != nil {
		return api.Errorf(api.Refused, "node %s has no working disk for the volume: %v", k.host.Node, err)
	}
	next, err := convert.Choose(*m, k.host.Node, own, time.Now())
	if err != nil {
		return api.Errorf(api.Refused, "%v", err).
			WithHint("bring the other copy back, or restore the images from a backup")
	}
	return k.beginConversion(ctx, next)
}
