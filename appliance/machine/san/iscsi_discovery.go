package san

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"lunar/iscsi/pdu"
)

const (
	probeTimeout = 15 * time.Second
	maxRedirects = 4
)

var errTooManyTargets = fmt.Errorf("the portal offers more than %d targets; name one target", maxTargets)

func (d iscsiDriver) discover(ctx context.Context, c Connection, portal string) (o discoveredTarget, err error) {
	initiator := d.m.initiator()
	if initiator == "" || !installed("iscsiadm") {
		return o, errors.New("the node has no iSCSI initiator; install the package open-iscsi")
	}
	targets := []string{c.Target}
	if c.Target == "" {
		p := &loginProbe{initiator: initiator, chap: c.DiscoveryCHAP}
		err := p.visit(ctx, portal, func(address string) error {
			advertised, err := p.sendTargets()
			targets, o.others = targetsAt(advertised, address)
			return err
		})
		if err != nil {
			return o, err
		}
	}
	if len(targets) > maxTargets {
		return o, errTooManyTargets
	}
	refusal := fmt.Errorf("%w %s to any target", errNotAdmitted, initiator)
	var failure error
	for _, target := range targets {
		p := &loginProbe{initiator: initiator, target: target, chap: c.CHAP}
		switch err := p.visit(ctx, portal, func(string) error { return nil }); {
		case err == nil:
			o.endpoints = append(o.endpoints, endpoint{portal, target, p.portalGroup()})
		case errors.Is(err, errNotAdmitted): // some arrays advertise the targets of other hosts too
			refusal = fmt.Errorf("%w (target %s)", err, target)
		default:
			failure = fmt.Errorf("%w (target %s)", err, target)
		}
	}
	if failure == nil && len(o.endpoints) == 0 {
		return o, refusal
	}
	return o, failure
}

// targetsAt returns the targets that are advertised at an address, and the other portals. If the address is not
// advertised at all, as behind address translation, it returns all targets.
func targetsAt(advertised []endpoint, address string) (targets, others []string) {
	listed := slices.ContainsFunc(advertised, func(e endpoint) bool { return e.portal == address })
	for _, e := range advertised {
		here := e.portal == address || e.portal == ""
		if here || !listed {
			targets = append(targets, e.target)
		}
		if !here && len(others) < maxPortals && !slices.Contains(others, e.portal) {
			others = append(others, e.portal)
		}
	}
	slices.Sort(targets)
	return slices.Compact(targets), others
}

// visit authenticates at a portal, follows its redirections, and calls use with the address that has answered.
func (p *loginProbe) visit(ctx context.Context, portal string, use func(address string) error) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	for range maxRedirects {
		address, err := p.open(ctx, portal)
		if err != nil {
			return err
		}
		if err = p.authenticate(); err == nil {
			return use(address)
		}
		if errors.Is(err, errNotISCSI) && p.chap.User == "" && p.choosesCHAP(ctx, portal) {
			return p.refusal(pdu.LoginAuthFailure)
		}
		var next redirectError
		if !errors.As(err, &next) {
			return err
		}
		if portal, err = parseTargetAddress(string(next)); err != nil {
			return next
		}
	}
	return errors.New("the array redirects the login too often")
}

// choosesCHAP reports whether a portal answers an offer of CHAP. Linux's target closes the connection without a status
// if it requires CHAP and gets no such offer.
func (p *loginProbe) choosesCHAP(ctx context.Context, portal string) bool {
	if _, err := p.open(ctx, portal); err != nil {
		return false
	}
	_, err := p.login(0, append(p.begin(), "AuthMethod=CHAP")...)
	return err == nil && p.keys["AuthMethod"] == "CHAP"
}

// open gives the probe a new connection, which is closed when ctx ends. It returns the remote address.
func (p *loginProbe) open(ctx context.Context, portal string) (string, error) {
	conn, err := dial(ctx, portal, remoteOnly)
	if err != nil {
		return "", err
	}
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	p.conn = conn
	return conn.RemoteAddr().String(), nil
}
