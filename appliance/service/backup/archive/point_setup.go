package archive

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"path"
	"regexp"
	"slices"
	"strings"

	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/qcow2"
)

// maxSetupFile bounds the file of a point's setup, in bytes.
const maxSetupFile = 65 << 20

// setupName matches the file with a point's setup. It is no part of the catalog, since an older release
// drops unknown fields there, and leaves unknown files alone.
var setupName = regexp.MustCompile(`^setup-(\d{8}-\d{6}-[0-9a-f]{4})\.json$`)

func setupFileOf(point string) string { return "setup-" + point + ".json" }

// setupFile is the stored form of a setup. The checksum covers the point's name too.
type setupFile struct {
	CRC   uint32          `json:"crc32"`
	Setup json.RawMessage `json:"setup"`
}

func setupChecksum(point string, setup []byte) uint32 {
	return crc32.Update(crc32.ChecksumIEEE([]byte(point)), crc32.IEEETable, setup)
}

func encodeSetup(point string, setup []byte) []byte {
	return fmt.Appendf(nil, `{"crc32":%d,"setup":%s}`, setupChecksum(point, setup), setup)
}

func decodeSetup(point string, data []byte) ([]byte, error) {
	var f setupFile
	if json.Unmarshal(data, &f) != nil || len(f.Setup) == 0 || f.CRC != setupChecksum(point, f.Setup) {
		return nil, fmt.Errorf("%s %w: its checksum is wrong", setupFileOf(point), qcow2.ErrDamaged)
	}
	return f.Setup, nil
}

// AddSetup writes and verifies the setup of a pending point, which is the JSON that capture returns. It
// keeps what an interrupted run wrote. After an error the point can be completed without one.
func (w *Writer) AddSetup(ctx context.Context, p *Point, capture func() ([]byte, error)) error {
	if old, err := w.readSetup(ctx, w.store, p); err == nil && old != nil {
		p.HasSetup = true
		return nil
	}
	setup, err := capture()
	if err != nil {
		return err
	}
	_, err = destination.PutBytes(ctx, w.store, w.pathOf(setupFileOf(p.Name)), encodeSetup(p.Name, setup))
	p.HasSetup = err == nil
	return err
}

// readSetup returns a point's setup, or nil if it never had one. Damage is qcow2.ErrDamaged.
func (c *Catalog) readSetup(ctx context.Context, s destination.Store, p *Point) (setup []byte, err error) {
	err = c.knownSetupDamage(p)                       // a file that was put back whole is still read
	for _, e := range c.byName[setupFileOf(p.Name)] { // an interrupted Put may have left a torn version
		if setup, err = readSetupVersion(ctx, s, e, p.Name); err == nil {
			break
		}
	}
	return setup, err
}

// knownSetupDamage tells by the listing alone whether a point's setup is missing, or was found damaged.
func (c *Catalog) knownSetupDamage(p *Point) error {
	switch name := setupFileOf(p.Name); {
	case p.HasSetup && len(c.byName[name]) == 0:
		return &missingError{name}
	case len(c.byName[name+markSuffix]) > 0:
		return fmt.Errorf("%s %w: the damage was detected earlier", name, qcow2.ErrDamaged)
	}
	return nil
}

// rememberSetup leaves a mark beside a setup if err is news of its damage. It returns err.
func (c *Catalog) rememberSetup(ctx context.Context, s destination.Store, p *Point, err error) error {
	if errors.Is(err, qcow2.ErrDamaged) && c.knownSetupDamage(p) == nil {
		if refused := c.putMark(ctx, s, setupFileOf(p.Name)); refused != nil {
			return fmt.Errorf("%w; the damage cannot be recorded at the destination", err)
		}
	}
	return err
}

func readSetupVersion(ctx context.Context, s destination.Store, e destination.Entry, point string) ([]byte, error) {
	r, err := s.Open(ctx, e.Name, e.Version)
	if err != nil {
		return nil, err
	}
	defer func() { _ = r.Close() }()
	data, err := io.ReadAll(io.LimitReader(r, maxSetupFile))
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", e.Name, err)
	}
	return decodeSetup(point, data)
}

// isStaleSetup reports whether an entry is the setup of a point that is gone, or the rest of an unfinished
// one. None is while merges are under way, since their failure brings expired points back.
func (w *Writer) isStaleSetup(e destination.Entry) bool {
	m := setupName.FindStringSubmatch(strings.TrimSuffix(path.Base(e.Name), markSuffix))
	return m != nil && w.Merging == "" &&
		!slices.ContainsFunc(w.Points, func(p *Point) bool { return p.Name == m[1] && (p.Pending || !e.Partial()) })
}
