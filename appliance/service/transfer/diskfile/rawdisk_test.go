package diskfile

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"lunar/appliance/api"
)

// partitioned returns a disk of 2 MiB that fdisk has partitioned with such sectors: label is g for a GPT, o for an MBR.
func partitioned(t *testing.T, label string, sectorSize int) []byte {
	t.Helper()
	path := file(t, "d.raw", make([]byte, 2<<20))
	piped(t, fmt.Sprintf("fdisk -b %d %s", sectorSize, path), []byte(label+"\nn\n\n\n\n\nw\n"))
	disk := readFile(t, path)
	if label == "o" {
		copy(disk[int(binary.LittleEndian.Uint32(disk[446+8:]))*sectorSize:], "XFSB")
	}
	return disk
}

// streamed imports a raw disk as it comes through a pipe.
func streamed(t *testing.T, disk []byte, as Format) (warnings []string, err error) {
	t.Helper()
	s, err := OpenStream(t.Context(), "x", bytes.NewReader(disk), as)
	must(t, err)
	size := int64(len(disk))
	_, err = newNode(t).transfer(t.Context(), api.Transfer{Image: imageName, Size: size},
		func(ctx context.Context, p api.TransferPoint) error {
			return s.Import(ctx, size, p.Size, Endpoint{p.Socket, p.Name})
		})
	return s.Warnings(), err
}

const largeSectorWarning = "sectors of 4096 bytes, and a LUN has sectors of 512: a host finds no partitions"

func TestLargeSectorsAreNamed(t *testing.T) {
	for _, label := range []string{"g", "o"} {
		for _, size := range []int{sector, largeSector} {
			disk := partitioned(t, label, size)
			ofStream, err := streamed(t, disk, Raw)
			must(t, err)
			for way, said := range map[string]string{
				"qcow2": expectDisk(t, saved(t, "d", encoded(t, disk, "d", "qcow2")), disk),
				"pipe":  strings.Join(ofStream, ""),
			} {
				if size == sector && said != "" || size == largeSector && !strings.Contains(said, largeSectorWarning) {
					t.Errorf("label %s, sectors of %d, by %s: %q", label, size, way, said)
				}
			}
		}
	}
	disk := sampleDisk(1)
	if said := expectDisk(t, saved(t, "d", fileSet{"d": largeSectorVHDX(t, disk)}), disk); !strings.Contains(said,
		largeSectorWarning) {
		t.Errorf("VHDX: %q", said)
	}
}

// TestLargeSectorVHDXBeyondOneChunk checks that the entry of a sector bitmap, which follows 32 GiB, is no block.
func TestLargeSectorVHDXBeyondOneChunk(t *testing.T) {
	find(t)
	const chunk = 32 << 30
	disk := sampleDisk(1)
	p := largeSectorVHDX(t, disk)
	binary.LittleEndian.PutUint64(vhdxItem(p, vhdxDiskSize), chunk+1<<20)
	bat := p[binary.LittleEndian.Uint64(p[bytes.Index(p, []byte(vhdxBAT))+16:]):]
	copy(bat[(chunk>>20+1)*8:], bat[:8])
	s, err := inspect(memoryContent(p), "")
	must(t, err)
	if got, err := s.content.read(chunk, 1<<20); err != nil || !bytes.Equal(got, disk[:1<<20]) {
		t.Errorf("the block at 32 GiB differs: %v", err)
	}
}

// TestRawTellsItsSize cuts disks that real programs have laid out.
func TestRawTellsItsSize(t *testing.T) {
	find(t)
	for command, size := range map[string]int64{
		"mkfs.xfs -q": 300 << 20, "mkfs.ext4 -q -b 4096": 8 << 20, "mkfs.ntfs -qFQ": 8 << 20,
		"printf 'g\\nw\\n' | fdisk": 2 << 20, "printf 'g\\nw\\n' | fdisk -b 4096": 2 << 20,
	} {
		path := file(t, "d.img", nil)
		must(t, os.Truncate(path, size))
		if out, err := exec.Command("sh", "-c", command+` "$0"`, path).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", command, err, out)
		}
		if s, err := inspected(t, path, ""); err != nil || s.warnings != nil {
			t.Errorf("%s: %q, %v", command, s.warnings, err)
		}
		for _, length := range []int64{size - largeSector, largeSector} {
			must(t, os.Truncate(path, length))
			expectRefusal(t, ImportRequest{Path: path}, api.Invalid, "may be truncated")
		}
	}
	half := sampleDisk(1)[:1<<20]
	if _, err := streamed(t, half, ""); !strings.Contains(fmt.Sprint(err), "may be truncated") {
		t.Errorf("through a pipe: %v", err)
	}
	if said, err := streamed(t, half, Raw); err != nil || !strings.Contains(fmt.Sprint(said), "may be truncated") {
		t.Errorf("through a pipe, as raw: %q, %v", said, err)
	}
}
