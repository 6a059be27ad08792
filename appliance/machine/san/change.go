package san

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"lunar/appliance/api"
)

const (
	discoveryTimeout = time.Minute     // for all portals of a connection
	loginTimeout     = 2 * time.Minute // for all logins of a change
)

// Change is the argument of Connect and Disconnect. Disconnect reads only the connection's name.
type Change struct {
	Connection Connection        `json:"connection"`
	Volumes    map[string]string `json:"volumes,omitempty"` // the names of the node's volumes, by SANPath.WWID
	CheckOnly  bool              `json:"checkOnly,omitempty"`
}

// discoveryResult is the result of a driver's discover.
type discoveryResult struct {
	discoveredTarget
	portal string
	err    error
}

func (a discoveryResult) portalStatus() portalStatus {
	r := portalStatus{Targets: len(a.endpoints), Others: a.others}
	if a.err != nil {
		r.Failure = a.err.Error()
	}
	return r
}

func (m *Machine) discover(ctx context.Context, c Connection, portals []string) []discoveryResult {
	ctx, cancel := context.WithTimeout(ctx, discoveryTimeout)
	defer cancel()
	answers := make([]discoveryResult, len(portals))
	var all sync.WaitGroup
	for i, portal := range portals {
		answers[i].portal = portal
		all.Go(func() { answers[i].discoveredTarget, answers[i].err = m.driverOf(c).discover(ctx, c, portal) })
	}
	all.Wait()
	return answers
}

// connect creates or replaces a normalized connection. The caller holds the lock.
func (m *Machine) connect(ctx context.Context, r Change) error {
	c := r.Connection
	all, err := m.stored()
	if err != nil {
		return err
	}
	index := slices.IndexFunc(all, func(old Connection) bool { return old.Name == c.Name })
	if index < 0 {
		if len(all) >= maxConnections {
			return api.Errorf(api.Full, "a node has at most %d SAN connections", maxConnections)
		}
		index = len(all)
		all = append(all, Connection{})
	}
	before := m.sessions()
	dropped := filter(before, func(s session) bool { return s.owner == c.Name && !c.includes(s) })
	answers := m.discover(ctx, c, c.Portals)
	if err := checkAnswers(c, all[index], answers, before); err != nil {
		return err
	}
	if err := m.checkSpare(ctx, c, dropped, r.Volumes); err != nil || r.CheckOnly {
		return err
	}
	ctx = context.WithoutCancel(ctx)
	all[index] = c
	if err = m.logInAll(ctx, c, answers); err == nil {
		err = m.writeJSON(settingsFile, storedSettings{all})
	}
	if err != nil {
		return errors.Join(err, m.logOut(ctx, filter(m.sessions(), func(s session) bool {
			return s.owner == c.Name && !slices.ContainsFunc(before, func(old session) bool { return old.dir == s.dir })
		})))
	}
	latest := m.portalStatuses()
	for _, a := range answers {
		latest[resultKey(c, a.portal)] = a.portalStatus()
	}
	if err := errors.Join(m.writeJSON(resultsFile, latest), m.logOut(ctx, dropped)); err != nil {
		return fmt.Errorf("the connection is stored, but the cleanup has failed: %w", err)
	}
	return nil
}

// checkAnswers requires that every portal admits the machine. A portal of the old connection may be unreachable, so
// that a secret can be changed while a controller is down.
func checkAnswers(c, old Connection, answers []discoveryResult, sessions []session) error {
	anyWorks := slices.ContainsFunc(answers, func(a discoveryResult) bool { return a.err == nil })
	var causes []string
	portals := map[string][]string{} // by cause
	for _, a := range answers {
		for _, s := range sessions {
			// The setting san may be replaced by a connection while its sessions carry volumes.
			if s.owner != c.Name && s.owner != bootName && slices.ContainsFunc(a.endpoints, s.leadsTo) {
				a.err = takenError(s)
			}
		}
		if a.err == nil || anyWorks && errors.Is(a.err, errUnreachable) && slices.Contains(old.Portals, a.portal) {
			continue
		}
		cause := a.err.Error()
		if portals[cause] == nil {
			causes = append(causes, cause)
		}
		portals[cause] = append(portals[cause], a.portal)
	}
	if len(causes) == 0 {
		return nil
	}
	for i, cause := range causes {
		causes[i] = strings.Join(portals[cause], ", ") + ": " + cause
	}
	return api.Errorf(api.Failed, "%s", strings.Join(causes, "; "))
}

func (s session) leadsTo(e endpoint) bool { return s.portal == e.portal && s.target == e.target }

func takenError(s session) error {
	if s.owner != "" {
		return fmt.Errorf("the connection %s already uses target %s", s.owner, s.target)
	}
	return fmt.Errorf("the host has its own session to target %s, whose disks need no connection", s.target)
}

func (m *Machine) logInAll(ctx context.Context, c Connection, answers []discoveryResult) error {
	ctx, cancel := context.WithTimeout(ctx, loginTimeout)
	defer cancel()
	for _, a := range answers {
		if err := m.logIn(ctx, c, a.endpoints); err != nil {
			return fmt.Errorf("%s: %w", a.portal, err)
		}
	}
	return nil
}

// logIn creates the missing sessions. It continues after a failure, and returns the last error.
func (m *Machine) logIn(ctx context.Context, c Connection, endpoints []endpoint) (failure error) {
	own := filter(m.sessions(), func(s session) bool { return s.owner == c.Name })
	for _, e := range endpoints {
		if slices.ContainsFunc(own, func(s session) bool { return s.leadsTo(e) }) {
			continue
		}
		if err := m.driverOf(c).logIn(ctx, c, e); err != nil {
			failure = err
		}
	}
	return failure
}

func (m *Machine) logOut(ctx context.Context, sessions []session) (err error) {
	for _, s := range sessions {
		err = errors.Join(err, m.drivers[s.protocol].logOut(ctx, s))
	}
	return err
}

// disconnect removes a connection. The caller holds the lock.
func (m *Machine) disconnect(ctx context.Context, r Change) error {
	name := r.Connection.Name
	all, err := m.stored()
	if err != nil {
		return err
	}
	rest := filter(all, func(c Connection) bool { return c.Name != name })
	if len(rest) == len(all) {
		return api.Errorf(api.NotFound, "there is no SAN connection %q", name)
	}
	own := filter(m.sessions(), func(s session) bool { return s.owner == name })
	if use := m.firstUse(m.paths(own), r.Volumes); use != "" {
		return api.Errorf(api.Busy, "the connection %s carries %s", name, use).
			WithHint("stop using the disk first; eject a volume, or take it offline on the node")
	}
	if r.CheckOnly {
		return nil
	}
	if err := m.writeJSON(settingsFile, storedSettings{rest}); err != nil {
		return err
	}
	if err := m.logOut(context.WithoutCancel(ctx), own); err != nil {
		return fmt.Errorf("the connection is removed, but a logout has failed and will be repeated: %w", err)
	}
	return iscsiDriver{m}.removeRecords(ifacePrefix + name + ".*") // an earlier boot may have left records
}

// checkSpare refuses an edit that ends the last working path of a disk in use. New paths do not count: they may lead to
// other LUNs, and lack the node's reservation key.
func (m *Machine) checkSpare(ctx context.Context, c Connection, dropped []session, volumes map[string]string) error {
	if len(dropped) == 0 {
		return nil
	}
	kept := withMultipathStates(ctx, m.paths(filter(m.sessions(), c.includes)))
	last := filter(m.paths(dropped), func(p api.SANPath) bool {
		return p.State == api.SANConnected && !slices.ContainsFunc(kept, func(k api.SANPath) bool {
			return k.State == api.SANConnected && k.Multipath != "" && k.Multipath == p.Multipath && !m.passive(k)
		})
	})
	if use := m.firstUse(last, volumes); use != "" {
		return api.Errorf(api.Busy, "the change would remove the last working path to %s", use).
			WithHint("add the new portals first, and remove the old portals in a second step")
	}
	return nil
}
