package netconfig

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"lunar/appliance/api"
)

// activate puts the current settings into effect, if they may not be, and stores the outcome.
func (m *Manager) activate(ctx context.Context, s *state) error {
	if len(s.Reload) == 0 {
		return nil
	}
	if err := m.reload(ctx, s); err != nil {
		s.Problem = strings.ReplaceAll(err.Error(), "\n", "; ")
		s.ActivateAt = m.system.uptime() + retryDelay
		return errors.Join(errors.New(s.Problem), m.store(s))
	}
	s.Reload = nil
	s.Problem = ""
	s.Owned = union(interfaceList(s.Confirmed.Interfaces).names(), interfaceList(s.current().Interfaces).names()...)
	return m.store(s)
}

// reload continues after the error of a link or service, so that a rollback restores as much as possible.
func (m *Manager) reload(ctx context.Context, s *state) error {
	err := m.writeFiles(s.files())
	if err != nil {
		return err
	}
	if slices.Contains(s.Reload, networkd) {
		err = errors.Join(m.dismantle(ctx, s), m.setMTUs(s))
	}
	for _, service := range s.Reload {
		// A missing service fails a trial, but has nothing to roll back.
		if failure := m.system.reload(ctx, service); s.Trial != nil || !errors.Is(failure, errNotInstalled) {
			err = errors.Join(err, failure)
		}
	}
	return err
}

// writeFiles makes files the only generated files.
func (m *Manager) writeFiles(files map[string]string) (err error) {
	wanted := map[string]bool{}
	for _, name := range slices.Sorted(maps.Keys(files)) {
		path := filepath.Join(m.dirs.Systemd, name)
		wanted[path] = true
		err = errors.Join(err, m.writeIfChanged(path, []byte(files[name])))
	}
	for _, pattern := range generatedFiles {
		for _, path := range m.files.glob(filepath.Join(m.dirs.Systemd, pattern)) {
			if !wanted[path] {
				err = errors.Join(err, m.files.remove(path))
			}
		}
	}
	return err
}

// obsoletes reports whether a bond or VLAN has to be deleted, because it is unwanted or cannot be changed in place.
func (o overrides) obsoletes(l link, links linkSet) bool {
	wanted := interfaceList(o.Interfaces).get(l.Name)
	switch {
	case l.Bond != nil:
		return wanted.Bond == nil || wanted.Bond.Mode != l.Bond.Mode || cmp.Or(o.MACs[l.Name], l.MAC) != l.MAC
	case l.VLAN != nil:
		parent := links[l.VLAN.Parent]
		return wanted.VLAN == nil || *wanted.VLAN != *l.VLAN || parent.Bond != nil && o.obsoletes(parent, links)
	}
	return false
}

// dismantle deletes obsolete bonds and VLANs, and releases former bond members. networkd does neither.
func (m *Manager) dismantle(ctx context.Context, s *state) error {
	links, err := m.system.links()
	wanted := s.current()
	for _, kind := range []string{api.InterfaceVLAN, api.InterfaceEthernet, api.InterfaceBond} {
		for _, name := range s.Owned {
			l := links[name]
			leavesBond := slices.Contains(s.Owned, l.MemberOf) &&
				l.MemberOf != interfaceList(wanted.Interfaces).bondOf(name)
			if l.Kind == kind && (leavesBond || wanted.obsoletes(l, links)) {
				err = errors.Join(err, m.detach(ctx, s, l))
			}
		}
	}
	return err
}

// detach first rewrites the files that name the link. networkd rereads only modified files, and would otherwise keep
// their references to the deleted device and never attach its successor.
func (m *Manager) detach(ctx context.Context, s *state, l link) error {
	files := s.files()
	for _, name := range slices.Sorted(maps.Keys(files)) {
		if strings.Contains(files[name], "="+l.Name+"\n") {
			if err := m.files.write(filepath.Join(m.dirs.Systemd, name), []byte(files[name])); err != nil {
				return err
			}
		}
	}
	if l.Kind == api.InterfaceEthernet {
		return m.system.leaveBond(l)
	}
	return m.system.deleteLink(ctx, l)
}

// setMTUs sets the MTUs of existing links, parents first. networkd keeps an MTU whose setting was removed, and only
// logs the refusal of a driver.
func (m *Manager) setMTUs(s *state) error {
	var failures error
	for _, kind := range []string{api.InterfaceEthernet, api.InterfaceBond, api.InterfaceVLAN} {
		links, err := m.system.links() // the MTU of a parent changes those of its VLANs
		if err != nil {
			return err
		}
		wanted := interfaceList(s.current().effective(s.Boot, links).Interfaces)
		for _, name := range s.Owned {
			l, fallback := links[name], s.DefaultMTU[name]
			if l.VLAN != nil {
				fallback = links[l.VLAN.Parent].MTU
			}
			mtu := cmp.Or(wanted.mtuOf(name), fallback, l.MTU)
			if l.Kind == kind && l.MemberOf == "" && l.MTU != mtu {
				failures = errors.Join(failures, m.system.setMTU(l, mtu))
			}
		}
	}
	return failures
}

// verify returns how the links that the trial affects differ from its settings.
func (s *state) verify(links linkSet) error {
	before := interfaceList(s.Confirmed.effective(s.Boot, links).Interfaces)
	after := interfaceList(s.current().effective(s.Boot, links).Interfaces)
	for _, name := range union(before.names(), after.names()...) {
		if !affected(name, before, after) {
			continue
		}
		l, exists := links[name]
		switch bond, mtu := after.bondOf(name), after.mtuOf(name); {
		case !exists && kindOf(after.get(name)) == api.InterfaceEthernet:
			continue
		case !exists:
			return fmt.Errorf("%s was not created", name)
		case s.current().obsoletes(l, links): // systemd 252 remembers the first ID of each VLAN name
			return fmt.Errorf("systemd-networkd recreated %s with its old settings; give the interface a new name",
				name)
		case l.failed:
			return fmt.Errorf("systemd-networkd could not configure %s", name)
		case bond != "" && l.MemberOf != bond:
			return fmt.Errorf("%s did not join %s", name, bond)
		case mtu != 0 && l.MTU != mtu:
			return fmt.Errorf("%s has the MTU %d instead of %d", name, l.MTU, mtu)
		}
		if err := verifyAddresses(l, before.get(name), after.get(name)); err != nil {
			return err
		}
	}
	return nil
}

// affected reports whether the settings of an interface, its bond or its parent differ.
func affected(name string, before, after interfaceList) bool {
	related := []string{name, before.bondOf(name), after.bondOf(name)}
	if vlan := after.get(name).VLAN; vlan != nil {
		related = append(related, vlan.Parent)
	}
	return slices.ContainsFunc(related, func(name string) bool { return !same(before.get(name), after.get(name)) })
}

func verifyAddresses(l link, before, after api.InterfaceSettings) error {
	for _, address := range after.Addresses {
		stillLeased := !after.DHCP && slices.Contains(l.dynamic, address) && !strings.Contains(address, ":")
		if stillLeased || l.Carrier && !slices.Contains(l.Addresses, address) { // networkd waits for the carrier
			return fmt.Errorf("%s did not get the address %s", l.Name, address)
		}
	}
	for _, address := range l.Addresses {
		if removesAddress(l, address, before, after) {
			return fmt.Errorf("%s still has the address %s", l.Name, address)
		}
	}
	return nil
}

// removesAddress reports whether a change of settings takes a current address from a link.
func removesAddress(l link, address string, before, after api.InterfaceSettings) bool {
	switch {
	case slices.Contains(after.Addresses, address):
		return false
	case !slices.Contains(l.dynamic, address):
		return slices.Contains(before.Addresses, address)
	case strings.Contains(address, ":") && !strings.HasSuffix(address, "/128"): // from a router advertisement
		return !hasAddresses(after)
	}
	return !after.DHCP
}
