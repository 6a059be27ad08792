package san

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"

	"lunar/appliance/api"
)

type nvmeDriver struct{ m *Machine }

// nvmeMark says for which connection a controller was created. The kernel has no place for it, so it is kept in /run.
type nvmeMark struct {
	Owner  string `json:"owner"`
	Portal string `json:"portal"`
}

// marks maps "ADDRESS NQN" to a controller's mark.
func (d nvmeDriver) marks() map[string]nvmeMark {
	var all map[string]nvmeMark
	if d.m.readJSON(marksFile, &all) != nil || all == nil {
		return map[string]nvmeMark{} // without a mark, a controller is left alone
	}
	return all
}

// dropStaleMarks forgets the controllers that are gone, so that a later controller of the host does not inherit a mark.
func (d nvmeDriver) dropStaleMarks() error { return d.keepMarks(d.sessions()) }

// keepMarks is dropStaleMarks for a caller that has read the sessions.
func (d nvmeDriver) keepMarks(sessions []session) error {
	marks := map[string]nvmeMark{}
	for _, s := range sessions {
		if s.protocol == api.SANNVMeTCP && s.owner != "" {
			marks[controllerAddress(s.dir)+" "+s.target] = nvmeMark{s.owner, s.portal}
		}
	}
	return d.m.writeJSON(marksFile, marks)
}

func (d nvmeDriver) sessions() (all []session) {
	marks := d.marks()
	for _, dir := range glob(d.m.path("/sys/class/nvme/nvme*")) {
		if attribute(dir+"/transport") != "tcp" || attribute(dir+"/cntrltype") == "discovery" {
			continue
		}
		s := session{
			protocol: api.SANNVMeTCP, dir: dir, portal: controllerAddress(dir), target: attribute(dir + "/subsysnqn"),
			up: attribute(dir+"/state") == "live",
		}
		if mark, ok := marks[s.portal+" "+s.target]; ok && attribute(dir+"/hostnqn") == d.m.hostNQN() &&
			!strings.Contains(attribute(dir+"/address"), "host_") { // Lunar binds no controller to an interface
			s.owner, s.portal = mark.Owner, mark.Portal
		}
		all = append(all, s)
	}
	return all
}

func controllerAddress(dir string) string {
	values := map[string]string{}
	for pair := range strings.SplitSeq(attribute(dir+"/address"), ",") {
		key, value, _ := strings.Cut(pair, "=")
		values[key] = value
	}
	return net.JoinHostPort(values["traddr"], values["trsvcid"])
}

func runNVMe(ctx context.Context, verb, address, option string) (string, error) {
	host, port, _ := net.SplitHostPort(address)
	return run(ctx, "nvme", verb, "--transport=tcp", "--traddr="+host, "--trsvcid="+port, option)
}

func (d nvmeDriver) discover(ctx context.Context, c Connection, portal string) (discoveredTarget, error) {
	if !installed("nvme") {
		return discoveredTarget{}, errors.New("the node has no NVMe tools; install the package nvme-cli")
	}
	if !exists(d.m.path("/sys/module/nvme_tcp")) {
		if _, err := run(ctx, "modprobe", "nvme_tcp"); err != nil {
			return discoveredTarget{}, fmt.Errorf("the node's kernel lacks NVMe/TCP: %w", err)
		}
	}
	conn, err := dial(ctx, portal, remoteOnly)
	if err != nil {
		return discoveredTarget{}, err
	}
	address := conn.RemoteAddr().String()
	_ = conn.Close()
	log, err := runNVMe(ctx, "discover", address, "--output-format=json")
	if err != nil {
		return discoveredTarget{},
			fmt.Errorf("the portal is not an NVMe discovery service, which many arrays have on port 8009: %w", err)
	}
	o, err := parseDiscoveryLog(log, portal, address, c.Target)
	if err == nil && len(o.endpoints) == 0 {
		err = fmt.Errorf("%w %s to a matching subsystem at this address", errNotAdmitted, d.m.hostNQN())
	}
	return o, err
}

// parseDiscoveryLog selects the subsystems at the address of a portal: those on its own port, or else on any port.
func parseDiscoveryLog(text, portal, address, target string) (o discoveredTarget, err error) {
	var log struct {
		Records []struct{ Trtype, Subtype, Traddr, Trsvcid, Subnqn string }
	}
	if strings.HasPrefix(strings.TrimSpace(text), "{") { // an empty log is reported in prose
		if err := json.Unmarshal([]byte(text), &log); err != nil {
			return o, fmt.Errorf("the discovery log cannot be read: %w", err)
		}
	}
	host, port, _ := net.SplitHostPort(address)
	for _, r := range log.Records {
		route, err := parsePortal(strings.TrimSpace(r.Traddr), strings.TrimSpace(r.Trsvcid))
		if err != nil || r.Trtype != "tcp" || r.Subtype != "nvme subsystem" || !targetForm.MatchString(r.Subnqn) ||
			target != "" && target != r.Subnqn {
			continue
		}
		if at, _, _ := net.SplitHostPort(route); at == host {
			o.endpoints = append(o.endpoints, endpoint{portal, r.Subnqn, route})
		} else if other := net.JoinHostPort(at, port); len(o.others) < maxPortals && !slices.Contains(o.others, other) {
			o.others = append(o.others, other)
		}
	}
	if exact := filter(o.endpoints, func(e endpoint) bool { return e.route == address }); len(exact) > 0 {
		o.endpoints = exact
	}
	slices.SortStableFunc(o.endpoints, func(a, b endpoint) int { return strings.Compare(a.target, b.target) })
	o.endpoints = slices.CompactFunc(o.endpoints, func(a, b endpoint) bool { return a.target == b.target })
	if len(o.endpoints) > maxTargets {
		return discoveredTarget{}, errTooManyTargets
	}
	return o, nil
}

func (d nvmeDriver) logIn(ctx context.Context, c Connection, e endpoint) error {
	for _, s := range d.sessions() {
		if s.target == e.target && controllerAddress(s.dir) == e.route {
			return takenError(s)
		}
	}
	key, marks := e.route+" "+e.target, d.marks()
	marks[key] = nvmeMark{c.Name, e.portal}
	if err := d.m.writeJSON(marksFile, marks); err != nil {
		return err
	}
	if _, err := runNVMe(ctx, "connect", e.route, "--nqn="+e.target); err != nil {
		return errors.Join(fmt.Errorf("subsystem %s refused the host %s: %w", e.target, d.m.hostNQN(), err),
			d.dropStaleMarks())
	}
	return nil
}

func (d nvmeDriver) logOut(_ context.Context, s session) error {
	if err := os.WriteFile(s.dir+"/delete_controller", []byte("1"), 0o200); err != nil {
		return err
	}
	return d.dropStaleMarks()
}
