package san

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"lunar/internal/durable"
)

const (
	initiatorFile = "/etc/iscsi/initiatorname.iscsi"
	hostNQNFile   = "/etc/nvme/hostnqn"
	hostIDFile    = "/etc/nvme/hostid"
)

func (m *Machine) initiator() (name string) {
	for line := range strings.Lines(attribute(m.path(initiatorFile))) {
		if value, ok := strings.CutPrefix(strings.TrimSpace(line), "InitiatorName="); ok {
			name = value
		}
	}
	return name
}

func (m *Machine) hostNQN() string { return attribute(m.path(hostNQNFile)) }

// createIdentities generates the names that the machine lacks: the array's administrator needs them before the first
// login. It never changes a name.
func (m *Machine) createIdentities(ctx context.Context) (err error) {
	generate := func(file, prefix, program string, args ...string) error {
		out, err := run(ctx, program, args...)
		if err != nil {
			return err
		}
		return m.writeIdentity(file, prefix+strings.TrimSpace(out))
	}
	if m.initiator() == "" && strings.Contains(attribute(m.path(initiatorFile)), "GenerateName=yes") {
		err = generate(initiatorFile, "InitiatorName=", "iscsi-iname", "-p", "iqn.1993-08.org.debian:01")
	}
	if !installed("nvme") {
		return err
	}
	if m.hostNQN() == "" {
		err = errors.Join(err, generate(hostNQNFile, "", "nvme", "gen-hostnqn"))
	}
	if attribute(m.path(hostIDFile)) == "" {
		// Reservations tell nodes apart by this ID. It is random, since some mainboards share their firmware's UUID.
		var id [16]byte
		_, _ = rand.Read(id[:]) // never fails
		text := fmt.Sprintf("%x-%x-%x-%x-%x", id[:4], id[4:6], id[6:8], id[8:10], id[10:])
		err = errors.Join(err, m.writeIdentity(hostIDFile, text))
	}
	return err
}

func (m *Machine) writeIdentity(file, text string) error {
	if err := os.MkdirAll(filepath.Dir(m.path(file)), 0o755); err != nil {
		return err
	}
	return durable.ReplaceFile(m.path(file), []byte(text+"\n"), 0o644)
}
