package scale

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/load"
	"lunar/iscsi/scsi"
)

const (
	busyInitiator = lab.InitiatorPrefix + "busy"
	// guestTimeout is the default time that Linux gives a disk for a command.
	guestTimeout = 30 * time.Second
	// busySlots is the number of blocks that an image's writes cycle through. They lie a MiB apart, so each needs a
	// first write, and another after a snapshot.
	busySlots = 4
)

// busyImage is a guest's disk with a session through each node. Write number n goes to slot n modulo busySlots.
type busyImage struct {
	number       int
	name, target string
	sessions     []*load.Session // by node; nil once the node is dead
	victim       *atomic.Int32   // the index of the only node whose path may fail, or -1
	acknowledged atomic.Int64    // the number of the last write
	longest      time.Duration   // of all commands
}

// login opens new sessions. They answer no pings while they are idle, so the target would end them after a while.
func (b *busyImage) login(ctx context.Context, nodes []*lab.ClusterNode) error {
	b.logout()
	for i, n := range nodes {
		s, err := load.Login(ctx, n.Portal(), b.target, busyInitiator, uint32(i+1), guestTimeout)
		if err != nil {
			return err
		}
		b.sessions[i] = s
	}
	return nil
}

func (b *busyImage) logout() {
	for _, s := range b.sessions {
		if s != nil {
			s.Close()
		}
	}
	clear(b.sessions)
}

func (b *busyImage) content(write int64) []byte {
	word := binary.BigEndian.AppendUint64(nil, uint64(b.number)<<32|uint64(write))
	return bytes.Repeat(word, load.Block/len(word))
}

func slotOffset(write int64) int64 { return write % busySlots << 20 }

// run writes about once a second through the nodes in turn. Before it overwrites a slot, it verifies the slot through
// another node.
func (b *busyImage) run(ctx context.Context) error {
	for write := int64(1); ; write++ {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(rand.N(2 * time.Second)):
		}
		node := b.number + int(write)
		if write > busySlots {
			if err := b.verify(node+1, write-busySlots); err != nil {
				return err
			}
		}
		if _, err := b.do(node, load.Write(slotOffset(write), load.Block, false), b.content(write), 0); err != nil {
			return err
		}
		b.acknowledged.Store(write)
	}
}

func (b *busyImage) read(node int, write int64) ([]byte, error) {
	return b.do(node, load.Read(slotOffset(write), load.Block), nil, load.Block)
}

func (b *busyImage) verify(node int, write int64) error {
	data, err := b.read(node, write)
	if err == nil && !bytes.Equal(data, b.content(write)) {
		return fmt.Errorf("%s: write %d is lost, and its block begins with %.8x", b.name, write, data)
	}
	return err
}

// verifyUpTo checks that the slots hold the writes up to the given number, through all nodes in turn.
func (b *busyImage) verifyUpTo(last int64) error {
	for i := range busySlots {
		if err := b.verify(i, last-int64(i)); err != nil {
			return err
		}
	}
	return nil
}

// do runs a command as an initiator with multipath does, which repeats it after BUSY, a unit attention or a lost path.
func (b *busyImage) do(node int, cdb, out []byte, want int) ([]byte, error) {
	const unitAttention = 6
	for began := time.Now(); time.Since(began) < guestTimeout; {
		node %= len(b.sessions)
		if b.sessions[node] == nil {
			node++
			continue
		}
		result, err := b.sessions[node].Do(cdb, out, want)
		b.longest = max(b.longest, time.Since(began))
		switch {
		case errors.Is(err, load.ErrPath) && node == int(b.victim.Load()):
			b.sessions[node].Close()
			b.sessions[node] = nil
		case err == nil && result.Status == scsi.Good:
			return result.Data, nil
		case err == nil && result.Key() == unitAttention:
		case err == nil && result.Status == scsi.Busy:
			time.Sleep(100 * time.Millisecond)
		default:
			return nil, fmt.Errorf("%s: command %x through node %d: %w", b.name, cdb, node+1, errors.Join(err, result.Err()))
		}
	}
	return nil, fmt.Errorf("%s: command %x has not ended within %v", b.name, cdb, guestTimeout)
}
