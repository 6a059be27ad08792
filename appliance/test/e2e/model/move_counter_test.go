package model

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"lunar/appliance/test/load"
)

const countPause = 20 * time.Millisecond

// sharedCounter is the first sector of a reserved image, in which a registered host on each node counts by
// COMPARE AND WRITE. If two nodes ever judged different files, two hosts would win the same step, or one be lost.
type sharedCounter struct {
	*image
	hosts []*worker

	mu       sync.Mutex
	won      map[uint64]bool // the values from which a step was acknowledged
	doubtful map[uint64]bool // or tried without a clear answer
	reached  uint64          // by the acknowledged steps
}

// reserve registers a host on each node, and reserves the image for them.
func (c *sharedCounter) reserve(r *modelRun) error {
	const registerAnyway = 6
	c.won, c.doubtful = map[uint64]bool{}, map[uint64]bool{}
	order := func(w *worker, action byte, key, serviceKey uint64) error {
		cdb, list := load.ReserveOut(action, load.WriteExclusiveRO, key, serviceKey)
		return w.insist("reserve the counter", func() error {
			_, err := w.send(w.home, c.lun, command{cdb: cdb, out: list})
			return err
		})
	}
	for _, n := range r.nodes {
		w := r.newWorker(n)
		w.target, c.hosts = steadyTarget, append(c.hosts, w)
		if err := order(w, registerAnyway, 0, uint64(w.id)); err != nil {
			return err
		}
	}
	return order(c.hosts[0], load.PRReserve, uint64(c.hosts[0].id), 0)
}

func counterSector(value uint64) []byte {
	sector := make([]byte, sectorSize)
	be.PutUint64(sector, value)
	return sector
}

// value reads the counter, which must have reached least and all acknowledged steps.
func (c *sharedCounter) value(w *worker, least uint64) (uint64, error) {
	c.mu.Lock()
	least = max(least, c.reached)
	c.mu.Unlock()
	data, err := w.send(w.home, c.lun, readCommand(sector0))
	if err != nil {
		return 0, err
	}
	value := be.Uint64(data)
	if value < least {
		return 0, fmt.Errorf("the counter is %d through %s, and has been %d", value, w.home.Name, least)
	}
	return value, nil
}

func (c *sharedCounter) step(w *worker) error {
	w.sleep(w.between(0, 2*countPause))
	from, err := c.value(w, 0)
	if err != nil {
		return err
	}
	_, err = w.send(w.home, c.lun, compareAndWriteCommand(sector0, counterSector(from), counterSector(from+1)))
	if errors.Is(err, errMiscompare) { // so another host was first
		_, err = c.value(w, from+1)
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case err != nil:
		c.doubtful[from] = true
	case c.won[from]:
		return fmt.Errorf("two hosts have counted from %d, the second through %s", from, w.home.Name)
	default:
		c.won[from], c.reached = true, max(c.reached, from+1)
	}
	return err
}

// settle accounts for each step, once the hosts have stopped, and enters the last value into the image's model.
func (c *sharedCounter) settle() error {
	w := c.hosts[0]
	var last uint64
	if err := w.insist("read the counter", func() (err error) { last, err = c.value(w, 0); return err }); err != nil {
		return err
	}
	for from := range last {
		if !c.won[from] && !c.doubtful[from] {
			return fmt.Errorf("the counter is %d, but no host has counted from %d", last, from)
		}
	}
	if len(c.won) == 0 {
		return errors.New("no host has counted")
	}
	c.begin("counting", 0, sectorsOf(counterSector(last))).finish(nil)
	return nil
}

// everyImage returns the images that move.
func (m *movingRun) everyImage() []*image { return append(m.allImages(), m.counter.image) }
