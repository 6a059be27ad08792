package operator

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"lunar/appliance/test/load"
)

// identity maps an image for a moment, and returns the NAA and the serial number that a host reads.
func (s *shell) identity(image string) string {
	s.t.Helper()
	s.run("lunarctl target map $T --lun 0 --reuse " + image)
	host := s.login()
	names, err := host.Do(load.Inquiry(0x83), nil, 255)
	check(s.t, err)
	serial, err := host.Do(load.Inquiry(0x80), nil, 255)
	check(s.t, err)
	host.Close()
	s.run("lunarctl target unmap $T 0 --force")
	return fmt.Sprintf("%x %s", names.Data[8:][:names.Data[7]], serial.Data[4:])
}

func TestIdentityBelongsToTheImage(t *testing.T) {
	s := newShell(t, "xfs")
	s.run("lunarctl snapshot create V/a --name s; lunarctl backup begin V --wait 0")
	own, ofSnapshot := s.identity("V/a"), s.identity("V/a@s")
	for _, step := range []struct{ line, image string }{
		{"lunarctl backup end V", "V/a"},
		{"lunarctl snapshot revert V/a@s --force", "V/a"},
		{"lunarctl image resize V/a --size 4M", "V/a"},
		{"lunarctl image rename V/a V/d/b", "V/d/b"},
		{"mv files/V/d files/V/e", "V/e/b"},
		{"lunarctl volume eject V; lunarctl volume add $DISK --name W", "W/e/b"},
	} {
		s.run(step.line)
		if got, snapshot := s.identity(step.image), s.identity(step.image+"@s"); got != own || snapshot != ofSnapshot {
			t.Errorf("after %s: %s and %s, were %s and %s", step.line, got, snapshot, own, ofSnapshot)
		}
	}
	s.run(`lunarctl image clone W/e/b W/clone; lunarctl image clone W/e/b@s W/old; lunarctl volume eject W
		mkdir mnt; unshare -m sh -ec "mount $DISK mnt; cp -a mnt/e/b mnt/copy; umount mnt"
		cp --sparse=always disk twin; xfs_admin -U generate twin; lunarctl volume add $DISK --name W
		lunarctl image export W/clone - | lunarctl image import - W/e/b --size 4M --force`)
	twin, err := s.lab.Loop("twin", diskSize)
	check(t, err)
	s.run("lunarctl volume add " + twin.Path + " --name Twin")
	seen := own + ofSnapshot
	for _, image := range []string{"W/clone", "W/old", "W/copy", "W/e/b", "Twin/e/b", "Twin/e/b@s"} {
		for part := range strings.FieldsSeq(s.identity(image)) {
			if strings.Contains(seen, part) {
				t.Errorf("%s has another disk's %s", image, part)
			}
			seen += part
		}
	}
	s.refused("lunarctl snapshot revert W/e/b@s --force", "earlier image")
	s.refused("lunarctl image export W/e/b@none -", "nor a snapshot")
	s.run("lunarctl volume eject Twin")
}

func TestIdentityIsSet(t *testing.T) {
	const naa = "6001405a1b2c3d4e5f60718293a4b5c6"
	s := newShell(t, "ext4")
	for _, image := range []string{"V/a --naa naa." + naa + " --serial 'old 1'", "V/a"} {
		if got := s.identity(image); got != naa+" old 1" {
			t.Errorf("%s: %s", image, got)
		}
	}
	s.run("lunarctl image create V/b --size 8M; for i in 1 2; do lunarctl target map $T V/b --lun 1 --naa " + naa + "; done")
	s.refused("lunarctl target map $T V/b --serial other", "cannot change")
	s.refused("lunarctl target map $T V/a", "--naa new")
	s.refused("lunarctl target map $T V/a --naa 123", "32 hex digits")
	if got := s.identity("V/a --naa new"); strings.Contains(got, naa) || strings.Contains(got, "old") {
		t.Errorf("--naa new: %s", got)
	}
	s.run("lunarctl image delete V/a") // an identity does not count as data
}

func TestLUNNumberUsedAgain(t *testing.T) {
	const unitAttention, notSupported = 6, 0x052500
	s := newShell(t, "xfs")
	s.run("lunarctl image create V/new --size 8M; lunarctl target map $T V/a")
	host := s.login()
	write := func(want uint32) {
		t.Helper()
		for {
			a, err := host.Do(load.Write(0, 4096, true), bytes.Repeat([]byte{0xBB}, 4096), 0)
			if check(t, err); a.Sense == want {
				return
			} else if a.Key() != unitAttention {
				t.Fatalf("sense %06x, want %06x", a.Sense, want)
			}
		}
	}
	write(0)
	s.refused("lunarctl target unmap $T 0", "logged in")
	s.run("lunarctl target unmap $T 0 --force; lunarctl target map $T V/a")
	write(0)
	s.run("lunarctl target unmap $T 0 --force; lunarctl target map $T V/new --lun 0 --reuse")
	write(notSupported)
	s.run("lunarctl image export V/new - | cmp -n 8M - /dev/zero")
	_, err := host.Do([]byte{0xA0, 0, 0, 0, 0, 0, 0, 0, 0, 255, 0, 0}, nil, 255) // REPORT LUNS
	check(t, err)
	write(0)
}

// A disk whose discards zero nothing keeps what mkfs does not overwrite. A loop device zeroes
// everything, so mkfs is told not to discard.
func TestFormatLeavesOneSignature(t *testing.T) {
	withoutDiscard(t)
	s := newShell(t, "xfs", "wipefs", "sfdisk")
	s.run("lunarctl volume eject V; mkdir mnt")
	for _, fs := range []string{"xfs", "ext4"} {
		s.run(`echo 'label: gpt' | sfdisk -q --no-reread --no-tell-kernel $DISK
			mark() { printf "$1" | dd of=$DISK bs=1 seek=$2 conv=fsync status=none; }
			mark '\015\320\001\300' 1M; mark '\136\361\253\057' 2M # VMFS
			test $(wipefs -i -O TYPE $DISK | grep -c VMFS) = 2
			lunarctl volume add $DISK --name V --force --format ` + fs + "; lunarctl volume eject V")
		if found := s.run("wipefs -i -O TYPE $DISK"); found != fs {
			t.Errorf("signatures: %q, want %s", found, fs)
		}
		s.run(`unshare -m sh -ec "mount $DISK mnt; umount mnt"`)
	}
}

func withoutDiscard(t *testing.T) {
	t.Helper()
	dir, path := t.TempDir(), os.Getenv("PATH")
	for name, flags := range map[string]string{"mkfs.xfs": "-K", "mkfs.ext4": "-E nodiscard"} {
		script := fmt.Sprintf("#!/bin/sh\nPATH=%q\nexec %s %s \"$@\"\n", path, name, flags)
		check(t, os.WriteFile(dir+"/"+name, []byte(script), 0o700))
	}
	t.Setenv("PATH", dir+":"+path)
}

func TestExportToNTFS(t *testing.T) {
	s := newShell(t, "xfs", "ntfs-3g", "qemu-img")
	s.run(`truncate -s 64M stick; mkfs.ntfs -F -Q stick; mkdir usb; ntfs-3g stick usb; trap 'umount usb' EXIT
		head -c 4M /dev/urandom >data.raw; lunarctl image import data.raw V/data --format raw
		lunarctl image export V/data usb/a.qcow2; qemu-img compare -f raw data.raw usb/a.qcow2
		test "$(ls -A usb)" = a.qcow2`)
}

func TestCommandsRunTwice(t *testing.T) {
	s := newShell(t, "xfs")
	s.run("lunarctl snapshot create V/a --name s; echo data | lunarctl image import - V/data --size 5 --format raw")
	for line, words := range map[string]string{
		"image create V/data --size 512": "exists", "image create V/a --size 9M": "exists", "snapshot create V/a --name s": "exists",
		"image delete W/a": "no volume", "target unmap ${T}2 0": "no target",
		"target allow $T $T:h --remove": "not on the access list",
	} {
		s.refused("lunarctl "+line, words)
	}
	for _, line := range []string{
		"volume add $DISK --name V --format xfs", "target create --allow all $T",
		"image create V/b --size 8M", "image resize V/b --size 9M",
		"target map $T V/b", "target allow $T $T:h", "target allow $T $T:h --remove", "target chap $T --user u <<<twelve-letters",
		"target chap $T --remove", "image hook V/b --clear", "volume redirect V on", "volume redirect V off", "volume offline V",
		"volume online V", "target unmap $T 0", "target delete $T", "image delete V/b", "snapshot revert V/a@s --force",
		"snapshot delete V@s", "web user remove nobody",
	} {
		if out := s.run("lunarctl " + line + " >/dev/null; lunarctl --json " + line); !json.Valid([]byte(out)) {
			t.Errorf("%s: %q is no JSON", line, out)
		}
	}
}

func TestSingleNodeSaysNothingMisleading(t *testing.T) {
	s := newShell(t, "xfs")
	out := s.run("lunarctl cluster validate || true") // the machine's own networks may have faults
	if !strings.Contains(out, "not applicable") || regexp.MustCompile(`any two nodes|is fenced by|\b1 (nodes|volumes|warnings)`).MatchString(out) {
		t.Error(out)
	}
	if log := s.node.Log(); strings.Contains(log, "storage version") {
		t.Error(log)
	}
}
