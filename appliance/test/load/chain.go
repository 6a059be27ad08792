package load

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/test/lab"
)

// ChainRegion is the number of bytes that one chain uses in each image. Chain 0 starts at offset 0.
const ChainRegion = chainSlots * Block * 4

const (
	chainSlots        = 64               // per chain and image; older records are overwritten
	chainCommandLimit = 30 * time.Second // of one command
)

// ChainWriters write chains of numbered records across several images. Each record is durable (FUA)
// before its successor is written to the next image. So a point-in-time copy of all images holds no
// record without its predecessor.
type ChainWriters struct {
	all     []*chainWriter
	end     chan struct{}
	running sync.WaitGroup
	finish  func() error
}

// chainWriter writes one chain.
type chainWriter struct {
	id       int
	sessions []*Session   // one per image
	last     atomic.Int64 // record that was acknowledged
	slowest  time.Duration
	err      error
}

// StartChains starts n chains on LUN 0 of each target, spread over the nodes. If it succeeds, the
// caller must call Finish.
func StartChains(ctx context.Context, n int, targets []string, on ...*lab.ClusterNode) (*ChainWriters, error) {
	c := &ChainWriters{end: make(chan struct{})}
	c.finish = sync.OnceValue(c.stop)
	for id := range n {
		one := &chainWriter{id: id}
		c.all = append(c.all, one)
		if err := one.login(ctx, targets, on[id%len(on)]); err != nil {
			return nil, errors.Join(err, c.Finish())
		}
	}
	for _, one := range c.all {
		c.running.Go(func() { one.err = one.run(c.end) })
	}
	return c, nil
}

func (c *chainWriter) login(ctx context.Context, targets []string, n *lab.ClusterNode) error {
	for i, target := range targets {
		s, err := TryLogin(ctx, n.Portal(), target, fmt.Sprintf("iqn.2026-01.lunar.test:chain-%d", c.id),
			uint32(c.id*1000+i+1), chainCommandLimit)
		if err != nil {
			return err
		}
		c.sessions = append(c.sessions, s)
	}
	return nil
}

// Finish stops all chains and returns their errors. It may be called more than once.
func (c *ChainWriters) Finish() error { return c.finish() }

func (c *ChainWriters) stop() error {
	close(c.end)
	c.running.Wait()
	var errs []error
	for _, one := range c.all {
		errs = append(errs, one.err)
		for _, s := range one.sessions {
			s.Close()
		}
	}
	return errors.Join(errs...)
}

// AwaitProgress waits up to a minute until each chain has written more further records.
func (c *ChainWriters) AwaitProgress(more int64) error {
	var from []int64
	for _, one := range c.all {
		from = append(from, one.last.Load())
	}
	return lab.Poll(time.Minute, func() error {
		for i, one := range c.all {
			if got := one.last.Load() - from[i]; got < more {
				return fmt.Errorf("chain %d has written %d records of %d", i, got, more)
			}
		}
		return nil
	})
}

// String summarizes the chains. Call it after Finish.
func (c *ChainWriters) String() string {
	var out strings.Builder
	for _, one := range c.all {
		fmt.Fprintf(&out, "chain %d: %d records, the slowest took %v\n", one.id, one.last.Load(), one.slowest)
	}
	return out.String()
}

// VerifyCopies checks point-in-time copies of all images. Each chain must have a record, and no
// record may lack its predecessor.
func (c *ChainWriters) VerifyCopies(copies [][]byte) error {
	var errs []error
	for id := range c.all {
		errs = append(errs, verifyChain(id, copies))
	}
	return errors.Join(errs...)
}

func verifyChain(id int, copies [][]byte) error {
	images := int64(len(copies))
	at := func(n int64) int64 {
		return int64(binary.LittleEndian.Uint64(copies[n%images][recordOffset(id, n, images)+16:]))
	}
	all, last := images*chainSlots, int64(0)
	for n := range all {
		last = max(last, at(n))
	}
	if last == 0 {
		return fmt.Errorf("there is no record of chain %d", id)
	}
	for n := last; n > max(0, last-all); n-- {
		if got := at(n); got != n {
			return fmt.Errorf("chain %d: record %d is there, and its predecessor %d is not: %d", id, last, n, got)
		}
	}
	return nil
}

// recordOffset returns the offset of record n in its image.
func recordOffset(id int, n, images int64) int64 {
	return int64(id)*ChainRegion + n/images%chainSlots*Block*4
}

func (c *chainWriter) run(end <-chan struct{}) error {
	images := int64(len(c.sessions))
	for n := int64(1); ; n++ {
		select {
		case <-end:
			return nil
		default:
		}
		p := make([]byte, Block)
		binary.LittleEndian.PutUint64(p[8:], uint64(c.id))
		binary.LittleEndian.PutUint64(p[16:], uint64(n))
		began := time.Now()
		if err := writeFUA(c.sessions[n%images], recordOffset(c.id, n, images), p); err != nil {
			return fmt.Errorf("chain %d, record %d: %w", c.id, n, err)
		}
		c.slowest = max(c.slowest, time.Since(began))
		c.last.Store(n)
	}
}

// writeFUA writes durably, and resends what a host would: a move that takes over 3 s gives BUSY.
func writeFUA(s *Session, off int64, p []byte) error {
	for try := 0; ; try++ {
		a, err := s.Do(Write(off, int64(len(p)), true), p, 0)
		if err != nil {
			return err
		}
		if err := a.Err(); err == nil || !shouldRetry(&a) || try > 8 {
			return err
		}
	}
}
