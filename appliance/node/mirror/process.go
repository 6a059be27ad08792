package mirror

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"strconv"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/appliance/node/mirror/raid"
	"lunar/datapath/gate/gateproc"
	"lunar/datapath/gate/link"
)

const (
	// pingInterval is how often the gate process gets the node's credentials, which it has to confirm.
	pingInterval = time.Second
	// maxSilentTicks is the number of those intervals without an answer after which the gate process is killed. They are
	// counted, because a clock would also blame the process for a stall of lunard.
	maxSilentTicks = 8
	// exitLimit bounds the wait for a killed gate process, which a hung disk can keep from exiting.
	exitLimit = 2 * time.Second
)

// gateProcess returns the node's gate process, and starts one if there is none.
func (h *Host) gateProcess(ctx context.Context) (*gateproc.Process, error) {
	h.processMu.Lock()
	defer h.processMu.Unlock()
	if h.process != nil && h.process.Err() == nil {
		return h.process, nil
	}
	if err := h.prepareKernel(ctx); err != nil {
		return nil, err
	}
	p, err := gateproc.Start(ctx, gateproc.Options{Node: h.Node, Confirm: h.confirm})
	if err != nil {
		return nil, err
	}
	if err := h.serve(ctx, p); err != nil {
		h.closeProcess(ctx, p)
		return nil, fmt.Errorf("accept connections to this node's copies: %w", err)
	}
	for _, note := range p.Report().Notes {
		h.Log.Warn("a mirror can stall when memory is exhausted", "cause", note)
	}
	h.process = p
	go h.supervise(context.WithoutCancel(ctx), p)
	return p, nil
}

// supervise keeps a process's credentials current until the process is lost, and kills one that does not answer.
func (h *Host) supervise(ctx context.Context, p *gateproc.Process) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer h.closeProcess(ctx, p)
	tick := time.NewTicker(h.scaled(pingInterval))
	defer tick.Stop()
	if !answersPings(p.Done(), tick.C, func() { _ = h.serve(ctx, p) }) {
		h.Log.Error("killing the gate process, because it does not answer")
	}
}

// answersPings starts a ping at each tick at which the last one has returned. It returns true once done is closed, and
// false if one ping lasts for maxSilentTicks.
func answersPings(done <-chan struct{}, ticks <-chan time.Time, ping func()) bool {
	idle := make(chan struct{}, 1)
	idle <- struct{}{}
	for silent := 0; silent < maxSilentTicks; {
		select {
		case <-done:
			return true
		case <-ticks:
		}
		select {
		case <-idle:
			silent = 0
			go func() {
				ping()
				idle <- struct{}{}
			}()
		default:
			silent++
		}
	}
	return false
}

func (h *Host) closeProcess(ctx context.Context, p *gateproc.Process) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), exitLimit)
	defer cancel()
	if err := p.Close(ctx); err != nil {
		h.Log.Warn("the gate process waits for a disk", "error", err)
	}
}

func (h *Host) serve(ctx context.Context, p *gateproc.Process) error {
	c, err := h.DB.Credentials()
	if err != nil {
		return err
	}
	address, err := gateAddress(h.Node, h.DB.Address())
	if err != nil {
		return err
	}
	return p.Serve(ctx, gateproc.Network{Addresses: []netip.AddrPort{address}, Credentials: gateproc.Credentials(c)})
}

func gateAddress(node, clusterAddress string) (netip.AddrPort, error) {
	address, err := netip.ParseAddr(clusterAddress)
	if err != nil {
		return netip.AddrPort{}, fmt.Errorf("a mirror needs an IP address as cluster.address of node %s: %w", node, err)
	}
	return netip.AddrPortFrom(address, gateproc.Port), nil
}

// copyName is the name under which a disk is served.
func copyName(diskID uint64) string { return strconv.FormatUint(diskID, 10) }

// gateNameFormat has a copy's DiskID and its node.
const gateNameFormat = "%d@%s"

func gateName(id records.CopyID) string { return fmt.Sprintf(gateNameFormat, id.DiskID, id.Node) }

// copyOfGate is the reverse of gateName.
func copyOfGate(name string) (id records.CopyID, err error) {
	_, err = fmt.Sscanf(name, gateNameFormat, &id.DiskID, &id.Node)
	return id, err
}

// termNumber stands for a term on the link.
func termNumber(t raid.Term) uint64 {
	sum := sha256.Sum256(fmt.Appendf(nil, "%d %s", t.Key, t.Nonce))
	return binary.BigEndian.Uint64(sum[:])
}

// confirm asks the database whether a copy server may admit a session (rule 6).
func (h *Host) confirm(ctx context.Context, hello link.Hello, caller string) error {
	diskID, err := strconv.ParseUint(hello.Copy, 10, 64)
	if err != nil {
		return link.Refuse(link.UnknownCopy, "%q is not the name of a copy", hello.Copy)
	}
	view, err := h.Membership.View(ctx)
	if err != nil {
		return err
	}
	assigned := view.Assignments[hello.Volume]
	term := raid.Term{Key: assigned.Term, Nonce: view.Mirrors[hello.Volume].LinkNonce}
	switch {
	case assigned.Coordinator == nil || termNumber(term) != hello.Term:
		return link.Refuse(link.StaleTerm, "%v", raid.ErrTermOver)
	case assigned.Coordinator.Node != caller:
		return link.Refuse(link.WrongCaller, "node %s does not coordinate the volume", caller)
	}
	id := records.CopyID{Node: h.Node, DiskID: diskID}
	err = raid.Record{Store: h.DB, VolumeID: hello.Volume, Term: term}.Confirm(ctx, id)
	if errors.Is(err, raid.ErrTermOver) {
		return link.Refuse(link.StaleTerm, "%v", err)
	}
	return err
}
