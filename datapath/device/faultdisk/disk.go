// Package faultdisk gives tests a disk that can fail one request, lose its volatile cache, and return to an earlier
// state. It is a loop device over a FUSE file in memory.
//
// A child process serves the file, so that a test that dies leaves no mount that waits for it. The child is the test's
// own program, whose TestMain must call Main first.
package faultdisk

import (
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"lunar/datapath/device/loopdev"
)

// Size is the size of every Disk, and enough for an XFS.
const Size = 400 << 20

// Request is a kind of I/O.
type Request string

// The kinds of I/O. The loop driver turns a write with FUA into a write and a flush.
const (
	Read  Request = "read"
	Write Request = "write"
	Flush Request = "flush"
)

// Faults says what the disk does from now on. The zero value is a healthy disk.
type Faults struct {
	// The FailAt-th request of the kind Fail fails. The first request has the number 1. With BadSector, later requests
	// of that kind at the same offset fail too.
	Fail      Request
	FailAt    int
	BadSector bool
	// Medium makes those requests, and the reads of Unreadable, fail with a medium error. Unlike EIO, that does not
	// suggest a failed path.
	Medium bool
	// Unless Unreadable is 0, reads of the sector at that offset fail until it is written.
	Unreadable int64
	// Unwritable makes writes of that sector fail too, with a medium error, as on a disk without spare sectors.
	Unwritable bool
	// The power fails at the CutAt-th write or flush. Each sector then has any content that it has had since the last
	// flush or Set, chosen by Seed, and all requests fail.
	CutAt int
	Seed  uint64
	// WholePages makes a power cut tear no write of an aligned 4 KiB. XFS cannot replay its log over a torn metadata
	// block, so a test needs this if the cut may follow a writeback of metadata.
	WholePages bool
	// ReadLatency delays each read. Reads wait side by side.
	ReadLatency time.Duration
	// Hold makes the reads of blocks that begin with these bytes wait until the next Heal or Set.
	Hold string
	// HoldWrites does the same for the writes whose data begins with these bytes. Other requests overtake them.
	HoldWrites string
	// KeepHeld lets the requests that wait now go on waiting until the next Heal or Set, and holds no others.
	KeepHeld bool
}

// Outcome says what the previous Faults have caused.
type Outcome struct {
	Failed      bool // the request of FailAt has come while the power was on
	LostSectors int
	Matched     int // requests that Hold or HoldWrites has matched, also after Heal
}

// controlMessage is a message to the child, which answers with an Outcome.
type controlMessage struct {
	Faults                                Faults
	Save, RollBack, CutPower, Query, Heal bool
}

// Disk is a faulty disk. Only one goroutine may call its methods.
type Disk struct {
	// Path names the block device.
	Path string
	// File names the same disk without the block layer, as another machine would reach it.
	File string

	messages *json.Encoder
	outcomes *json.Decoder
}

// New returns a healthy disk of zeroes, which lasts until the test ends.
func New(t testing.TB) *Disk {
	t.Helper()
	dir := t.TempDir()
	child := exec.Command("/proc/self/exe")
	child.Env = append(os.Environ(), folderEnv+"="+dir)
	child.Stderr = os.Stderr
	in, inErr := child.StdinPipe()
	out, outErr := child.StdoutPipe()
	if err := errors.Join(inErr, outErr, child.Start()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := errors.Join(in.Close(), child.Wait()); err != nil {
			t.Error(err)
		}
	})
	d := &Disk{File: filepath.Join(dir, fileName), messages: json.NewEncoder(in), outcomes: json.NewDecoder(out)}
	d.Set(t, Faults{}) // waits for the mount
	loop, err := loopdev.Attach(d.File, loopdev.Options{BlockSize: sectorSize})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := loop.Detach(); err != nil {
			t.Error(err)
		}
	})
	d.Path = loop.Path
	return d
}

// Set replaces the faults, flushes the cache, and turns the power on.
func (d *Disk) Set(t testing.TB, f Faults) Outcome {
	t.Helper()
	return d.send(t, controlMessage{Faults: f})
}

// Outcome returns what the present faults have caused so far.
func (d *Disk) Outcome(t testing.TB) Outcome {
	t.Helper()
	return d.send(t, controlMessage{Query: true})
}

// Heal ends the failing and holding of requests, and returns the outcome so far. Unlike Set, it does not flush
// the cache.
func (d *Disk) Heal(t testing.TB) Outcome {
	t.Helper()
	return d.send(t, controlMessage{Heal: true})
}

// CutPower cuts the power now, as CutAt would. It lasts until the next Set.
func (d *Disk) CutPower(t testing.TB) {
	t.Helper()
	d.send(t, controlMessage{CutPower: true})
}

// Save notes the disk's content for RollBack.
func (d *Disk) Save(t testing.TB) {
	t.Helper()
	d.send(t, controlMessage{Save: true})
}

// RollBack restores the content at the last Save. The disk must not be mounted.
func (d *Disk) RollBack(t testing.TB) {
	t.Helper()
	d.send(t, controlMessage{RollBack: true})
}

func (d *Disk) send(t testing.TB, c controlMessage) (o Outcome) {
	t.Helper()
	if err := errors.Join(d.messages.Encode(c), d.outcomes.Decode(&o)); err != nil {
		t.Fatalf("the faulty disk's process: %v", err)
	}
	return o
}
