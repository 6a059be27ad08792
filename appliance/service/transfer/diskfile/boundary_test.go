package diskfile

import (
	"bytes"
	"fmt"
	"io"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/internal/limittest"
)

// importDisk imports a file, and compares the image with want if that succeeds.
func importDisk(t *testing.T, name string, files fileSet, want []byte) error {
	t.Helper()
	n := newNode(t)
	_, err := n.run(saved(t, name, files))
	if err == nil && !bytes.Equal(n.images[imageName], want) {
		t.Errorf("the image of %s differs", name)
	}
	return err
}

func TestLimitOfParts(t *testing.T) {
	limittest.Long(t)
	split := func(count int, name func(int) string) (fileSet, []byte) {
		disk, files := make([]byte, count*sector), fileSet{}
		copy(disk, sampleDisk(1))
		for i := range count {
			files[name(i)] = disk[i*sector:][:sector]
		}
		return files, disk
	}
	limittest.Max(t, maxParts, "more than 4096 chunks", func(n int) error {
		files, disk := split(n, func(i int) string { return chunkName("d.img", i) })
		return importDisk(t, chunkName("d.img", 0), files, disk)
	})
	limittest.Max(t, maxParts, "more than 4096 extents", func(n int) error {
		files, disk := split(n, func(i int) string { return fmt.Sprintf("d-f%04d.vmdk", i+1) })
		var extents []string
		for _, name := range files.names() {
			extents = append(extents, fmt.Sprintf("RW 1 FLAT %q 0", name))
		}
		return importDisk(t, "d.vmdk", files.with("d.vmdk", descriptorText("twoGbMaxExtentFlat", extents...)), disk)
	})
	limittest.Max(t, maxParts, "more than 4096 members", func(n int) error {
		files := ovfExport(wholeDisk())
		for _, name := range limittest.Names("extra", n-len(files), unix.NAME_MAX) {
			files[name] = []byte("x")
		}
		return importDisk(t, "vm.ova", fileSet{"vm.ova": files.archive(t)}, wholeDisk())
	})
}

func TestLimitOfTrailer(t *testing.T) {
	packed := piped(t, "gzip", tinyDisk())
	limittest.Max(t, maxTrailer, "up to 1MiB", func(n int) error {
		return importDisk(t, "d.gz", fileSet{"d.gz": slices.Concat(packed, make([]byte, n))}, tinyDisk())
	})
}

func TestLimitOfTextSize(t *testing.T) {
	limittest.Long(t)
	disk := wholeDisk()
	for _, c := range []struct {
		main, padded string
		files        fileSet
	}{
		{"d.vmdk", "d.vmdk", esxiVMDK(disk, "d")},
		{"vm.ovf", "vm.ovf", ovfExport(disk)},
		{"vm.ovf", "vm.mf", ovfExport(disk).withManifest()},
	} {
		text := c.files[c.padded]
		limittest.Max(t, maxText, c.padded+" is larger than 8MiB", func(n int) error {
			padded := slices.Concat(text, bytes.Repeat([]byte(" "), n-len(text)-1), []byte("\n"))
			return importDisk(t, c.main, c.files.with(c.padded, padded), disk)
		})
	}
}

func TestLimitOfWindow(t *testing.T) {
	limittest.Long(t)
	disk := sampleDisk(1)
	unpack := func(command string) error {
		return importDisk(t, "d.img", fileSet{"d.img": piped(t, command, disk)}, disk)
	}
	const message = "window of more than 256MiB"
	limittest.Max(t, maxWindow, message, func(n int) error { return unpack(fmt.Sprintf("xz --lzma2=dict=%d,mf=hc3", n)) })
	limittest.Max(t, 28, message, func(bits int) error { return unpack(fmt.Sprint("zstd --long=", bits)) })
}

// Unpacking 64 TiB would take hours, so the count starts just below the limit.
func TestLimitOfUnpackedSize(t *testing.T) {
	limittest.Max(t, sector, "more than 64TiB", func(n int) error {
		_, err := io.Copy(io.Discard, &meteredReader{
			in: bytes.NewReader(make([]byte, n)), to: &fileContent{size: maxUnpacked - sector}, stop: t.Context().Err,
		})
		return err
	})
}
