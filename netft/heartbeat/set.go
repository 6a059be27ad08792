package heartbeat

import (
	"errors"
	"fmt"

	kernel "lunar/bpf/heartbeat"
	"lunar/netft/detector"
)

// Set replaces the interfaces and the paths. Paths that stay keep their state. The error names
// those that cannot be used; the others take effect.
func (h *Service) Set(interfaces []Interface, targets []PathTarget) error {
	h.setMu.Lock()
	defer h.setMu.Unlock()
	if h.closing.Load() {
		return errors.New("heartbeat: closed")
	}
	var errs []error
	if len(targets) > MaxPaths {
		errs = append(errs, fmt.Errorf("heartbeat: %d paths exceed the limit of %d: the excess paths are not monitored",
			len(targets), MaxPaths))
		targets = targets[:MaxPaths]
	}
	errs = append(errs, h.ns.Do(func() error { return errors.Join(h.openSockets(interfaces), h.attach(interfaces)) }))
	h.setPaths(interfaces, targets)
	errs = append(errs, h.setKernelPaths(targets))
	return errors.Join(errs...)
}

// openSockets opens the missing sockets and closes those that are no longer needed.
func (h *Service) openSockets(interfaces []Interface) error {
	wanted := map[socketKey]Interface{}
	for _, i := range interfaces {
		if i.IPv4 {
			wanted[socketKey{i.Index, detector.IPv4}] = i
		}
		if i.IPv6 {
			wanted[socketKey{i.Index, detector.IPv6}] = i
		}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	for at, s := range h.sockets {
		if i, ok := wanted[at]; !ok || i.Name != s.name {
			_ = s.close() // nothing is written that could be lost
			delete(h.sockets, at)
		}
	}
	var errs []error
	for at, i := range wanted {
		if s := h.sockets[at]; s != nil {
			s.network, s.addresses = i.Network, i.Addresses
			continue
		}
		s, err := openSocket(at, i.Name, h.o.Port)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		s.network, s.addresses = i.Network, i.Addresses
		h.sockets[at] = s
	}
	return errors.Join(errs...)
}

// attach attaches the BPF programs to exactly these interfaces. An interface on which that fails
// falls back to the sockets.
func (h *Service) attach(interfaces []Interface) error {
	if h.o.Kernel == nil {
		return nil
	}
	var errs []error
	wanted := map[int]bool{}
	for _, i := range interfaces {
		wanted[i.Index] = true
		if network, there := h.attached[i.Index]; there && network == i.Network {
			continue
		}
		if err := h.o.Kernel.Attach(i.Index, i.Network); err != nil {
			errs = append(errs, err)
			delete(h.attached, i.Index)
			continue
		}
		h.attached[i.Index] = i.Network
	}
	for index := range h.attached {
		if !wanted[index] {
			errs = append(errs, h.o.Kernel.Detach(index))
			delete(h.attached, index)
		}
	}
	return errors.Join(errs...)
}

func (h *Service) setPaths(interfaces []Interface, targets []PathTarget) {
	names := map[int]Interface{}
	for _, i := range interfaces {
		names[i.Index] = i
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	before := h.byPath
	h.paths, h.byPath = nil, make(map[detector.Path]*pathState, len(targets))
	for _, t := range targets {
		if h.byPath[t.Path] != nil {
			continue
		}
		p := before[t.Path]
		if p == nil {
			p = &pathState{stamp: kernel.Stamp{Path: kernelPath(t.Path)}, sequence: h.retired[t.Path]}
			delete(h.retired, t.Path)
		}
		p.setTarget(t, names[t.Interface].Index)
		p.setMTU(t.MTU, h.o.Interval)
		h.paths = append(h.paths, p)
		h.byPath[t.Path] = p
	}
	h.retire(before)
}

// retire saves the sequence numbers of removed paths. A path that returns, for example after an
// address change, continues from there, since its peer would treat lower numbers as a replay.
func (h *Service) retire(before map[detector.Path]*pathState) {
	for at, p := range before {
		if h.byPath[at] != nil {
			continue
		}
		if len(h.retired) >= maxRetired {
			clear(h.retired) // peers catch up after as many heartbeats
		}
		h.retired[at] = p.sequence
	}
}

// setKernelPaths gives the kernel the paths of the attached interfaces.
func (h *Service) setKernelPaths(targets []PathTarget) error {
	if h.o.Kernel == nil {
		return nil
	}
	kept := map[kernel.Path]bool{}
	var paths []kernel.Path
	for _, t := range targets {
		p := kernelPath(t.Path)
		if _, attached := h.attached[t.Interface]; attached && !kept[p] {
			kept[p] = true
			paths = append(paths, p)
		}
	}
	if err := h.o.Kernel.SetPaths(paths); err != nil {
		return err
	}
	h.mu.Lock()
	h.inKernel = kept
	h.mu.Unlock()
	return nil
}
