package nbddev

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"lunar/datapath/device"
)

const (
	blockDevices        = "/sys/block"
	maxRequestAttribute = "queue/max_sectors_kb"
	maxDiscardAttribute = "queue/discard_max_bytes"
)

// maxName bounds the names in an identifier, which sysfs must show in one page.
const maxName = 255

// Leg is one nbd device. It does not stand for a later device with the same path.
type Leg struct {
	VolumeID, Copy string

	index  int
	serial string // names the creator, and tells this leg from earlier and later ones of the same copy
}

// Path returns the path of the device.
func (l Leg) Path() string { return fmt.Sprintf("/dev/nbd%d", l.index) }

// identifier returns the backend identifier, which the kernel keeps with the device.
func (l Leg) identifier() string {
	return device.MirrorLegPrefix + l.VolumeID + ":" + l.Copy + ":" + l.serial
}

func parseIdentifier(identifier string) (l Leg, isLeg bool) {
	rest, found := strings.CutPrefix(identifier, device.MirrorLegPrefix)
	names := strings.Split(rest, ":")
	if !found || len(names) != 3 || !validName(names[0]) || !validName(names[1]) || !validName(names[2]) {
		return Leg{}, false
	}
	return Leg{VolumeID: names[0], Copy: names[1], serial: names[2]}, true
}

func validName(name string) bool {
	forbidden := func(r rune) bool { return r < ' ' || r == ':' }
	return name != "" && len(name) <= maxName && !strings.ContainsFunc(name, forbidden)
}

// List returns the legs in this kernel, whichever process created them. A disconnected leg is listed until its last
// user has closed it. List reads only sysfs, and needs no module.
func List() ([]Leg, error) {
	entries, err := os.ReadDir(blockDevices)
	if err != nil {
		return nil, fmt.Errorf("list the nbd devices: %w", err)
	}
	var legs []Leg
	for _, e := range entries {
		digits, isNBD := strings.CutPrefix(e.Name(), "nbd")
		index, err := strconv.Atoi(digits)
		if !isNBD || err != nil {
			continue
		}
		if l, isLeg := parseIdentifier(Leg{index: index}.attribute("backend")); isLeg {
			l.index = index
			legs = append(legs, l)
		}
	}
	return legs, nil
}

// Disconnect fails the leg's waiting and future requests. The device vanishes when its last user has closed it. Any
// process may call Disconnect, and more than once.
//
// md may report the failed writes as done, so the rule FailClosed in package gate says when that is allowed.
//
// If the socket is full, Disconnect waits until it is read, closed or shut down, or for up to twice sendSeconds. A
// killed process closes its sockets only after its last thread has left the kernel, which a hung disk can prevent. A
// caller that cannot wait keeps a duplicate of the socket, and calls shutdown(2) on it first.
func (l Leg) Disconnect() error {
	if !l.exists() { // the kernel does not check the identifier
		return nil
	}
	if err := send(commandDisconnect, l.index); err != nil && l.exists() {
		return fmt.Errorf("disconnect %s: %w", l.Path(), err)
	}
	return nil
}

func (l Leg) setSize(size int64) error {
	maxDiscard := l.attribute(maxDiscardAttribute)
	if err := send(commandReconfigure, l.index, text(attrBackend, l.identifier()), number(attrSize, size)); err != nil {
		return err
	}
	if l.attribute(maxDiscardAttribute) == maxDiscard {
		return nil
	}
	return l.setAttribute(maxDiscardAttribute, maxDiscard) // Linux 6.1 has reset it
}

func (l Leg) exists() bool { return l.attribute("backend") == l.identifier() }

func (l Leg) attributePath(name string) string {
	return fmt.Sprintf("%s/nbd%d/%s", blockDevices, l.index, name)
}

// attribute returns the line of an attribute in sysfs, or "" if it cannot be read.
func (l Leg) attribute(name string) string {
	content, _ := os.ReadFile(l.attributePath(name))
	return strings.TrimSuffix(string(content), "\n")
}

func (l Leg) setAttribute(name, value string) error {
	return os.WriteFile(l.attributePath(name), []byte(value), 0)
}
