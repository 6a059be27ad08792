package install

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cespare/xxhash/v2"
)

const (
	sectorSize   = 512
	bootCodeSize = 440             // of the MBR
	gptSize      = 34 * sectorSize // the MBR, the header and the entries
	chunkSize    = 4 << 20
	minStateSize = 1 << 30
	maxSectors   = 1 << 32 // of a partition in the manifest; keeps the arithmetic from overflowing

	espLabel   = "lunar-esp"
	slotLabel  = "lunar-a"
	stateLabel = "lunar-state"
)

// partition is an entry of `sfdisk --json`. Start and Size count sectors.
type partition struct {
	Start, Size int64
	Type, Name  string
}

func (p partition) offset() int64 { return p.Start * sectorSize }
func (p partition) end() int64    { return (p.Start + p.Size) * sectorSize }

// manifest describes the image on the medium. images/iso/build writes it.
type manifest struct {
	Version string
	Boot    string `json:"boot_sha256"` // of boot.img, the disk image up to the first slot
	Root    string `json:"root_sha256"` // of root.img, the content of a slot
	Disk    struct {
		PartitionTable struct{ Partitions layout }
	}
}

// layout lists the partitions in the order of their offsets. The state partition is the last.
type layout []partition

func (m manifest) layout() layout { return m.Disk.PartitionTable.Partitions }

func (l layout) index(name string) int {
	return slices.IndexFunc(l, func(p partition) bool { return p.Name == name })
}

func (l layout) state() partition { return l[len(l)-1] }
func (l layout) minSize() int64   { return l.state().offset() + minStateSize }

// grown returns the layout for a disk. The state partition ends at the last MiB boundary before the backup GPT.
func (l layout) grown(diskSize int64) layout {
	l = slices.Clone(l)
	l[len(l)-1].Size = (diskSize-gptSize)&^(1<<20-1)/sectorSize - l.state().Start
	return l
}

// script returns the input for sfdisk. It names no GUID, so sfdisk generates random GUIDs.
func (l layout) script() string {
	var text strings.Builder
	text.WriteString("label: gpt\n")
	for _, p := range l {
		fmt.Fprintf(&text, "start=%d, size=%d, type=%q, name=%q\n", p.Start, p.Size, p.Type, p.Name)
	}
	return text.String()
}

func parseManifest(text []byte) (manifest, error) {
	var m manifest
	if err := json.Unmarshal(text, &m); err != nil {
		return m, err
	}
	l := m.layout()
	if l.index(espLabel) < 0 || l.index(slotLabel) < 0 || l.state().Name != stateLabel {
		return m, errors.New("a partition is missing")
	}
	next := int64(headSize / sectorSize)
	for _, p := range l {
		if p.Start < next || p.Size <= 0 || max(p.Start, p.Size) > maxSectors {
			return m, fmt.Errorf("the partition %q has an invalid range", p.Name)
		}
		next = p.Start + p.Size
	}
	return m, nil
}

func damagedMedium(err error) error {
	return fmt.Errorf("the installation medium is damaged or disconnected: %w", err)
}

// extent is a range of the disk and the data that belongs there.
type extent struct {
	offset, size int64
	source       io.ReaderAt
	sum          uint64
}

// fileExtents checks a file against its SHA-256, and splits it into extents for the disk, from offset on. It leaves
// out the first skip bytes. The extents' checksums cover the very bytes that passed this check.
func fileExtents(ctx context.Context, file *os.File, sha string, offset, skip int64) ([]extent, error) {
	hash := sha256.New()
	if _, err := io.CopyN(hash, file, skip); err != nil {
		return nil, damagedMedium(err)
	}
	var extents []extent
	buffer := make([]byte, chunkSize)
	for at := skip; ; at += chunkSize {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		n, err := file.ReadAt(buffer, at)
		if err != nil && !errors.Is(err, io.EOF) {
			return nil, damagedMedium(err)
		}
		if n == 0 {
			break
		}
		hash.Write(buffer[:n])
		size := int64(n)
		extents = append(extents, extent{
			offset + at, size, io.NewSectionReader(file, at, size), xxhash.Sum64(buffer[:n]),
		})
	}
	if hex.EncodeToString(hash.Sum(nil)) != sha {
		return nil, damagedMedium(fmt.Errorf("%s has a wrong checksum", filepath.Base(file.Name())))
	}
	return extents, nil
}
