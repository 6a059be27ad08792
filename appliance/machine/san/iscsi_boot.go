package san

import (
	"context"
	"fmt"
	"strings"

	"lunar/appliance/internal/program"
)

// bootDriver serves the appliance's setting san. It logs in at every advertised portal, with the credentials and
// ifaces that the administrator has put into /etc/iscsi.
type bootDriver struct{ iscsiDriver }

func (d bootDriver) discover(ctx context.Context, _ Connection, portal string) (o discoveredTarget, err error) {
	if err := reach(ctx, portal); err != nil {
		return o, err
	}
	out, err := run(ctx, "iscsiadm", "--mode", "discovery", "--type", "sendtargets", "--portal", portal)
	if err != nil {
		return o, d.explain(err)
	}
	reachable := map[string]bool{}
	for line := range strings.Lines(out) { // PORTAL,TAG TARGET
		address, target, _ := strings.Cut(strings.TrimSpace(line), " ")
		advertised, _, _ := strings.Cut(address, ",")
		if _, known := reachable[advertised]; !known {
			reachable[advertised] = reach(ctx, advertised) == nil
			if !reachable[advertised] {
				o.others = append(o.others, advertised)
			}
		}
		if reachable[advertised] {
			o.endpoints = append(o.endpoints, endpoint{portal: advertised, target: target})
		}
	}
	if len(o.endpoints) == 0 {
		return o, fmt.Errorf("the array advertises only unreachable portals: %.200s", strings.Join(o.others, ", "))
	}
	return o, nil
}

func reach(ctx context.Context, portal string) error {
	conn, err := dial(ctx, portal, nil)
	if err != nil {
		return err
	}
	return conn.Close()
}

func (d bootDriver) logIn(ctx context.Context, _ Connection, e endpoint) error {
	_, err := run(ctx, "iscsiadm", "--mode", "node", "--targetname", e.target, "--portal", e.portal, "--login")
	return d.explain(err)
}

func (d bootDriver) explain(err error) error {
	switch program.ExitStatus(err) {
	case exitSessionExists:
		return nil
	case exitNothingFound:
		return fmt.Errorf("%w %s to any target", errNotAdmitted, d.m.initiator())
	case exitLoginRefused:
		return fmt.Errorf("%w %s, or requires other CHAP credentials", errNotAdmitted, d.m.initiator())
	}
	return err
}
